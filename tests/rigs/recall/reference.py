"""Prints reference.json: the start of some embeddings, computed by onnxruntime and tokenizers."""

import json

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 8
TEXTS = [
    "Do I have any allergies?",
    "Siobhán O'Rourke flew from ZÜRICH to İzmir—“Straße” №5, $3.50…",
    "她喜欢绿茶。 서울에서 ガラス ΟΔΟΣ नमस्ते",
    "tab\tnul\0 soft\xadhyphen zero\u200bwidth 🦀 a+b=c",
    "levothyroxine " + "x" * 101,
]

tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
tokenizer.no_padding()
session = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
vectors = {}
for text in TEXTS:
    ids = np.array([tokenizer.encode(text).ids])
    inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": ids * 0}
    mean = session.run(None, inputs)[0][0].mean(axis=0)
    vectors[text] = [round(float(x), 5) for x in mean[:DIMENSIONS] / np.linalg.norm(mean)]
print(json.dumps(vectors, indent=1))
