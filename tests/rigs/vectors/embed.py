"""Embeds WordNet's definitions (Debian's wordnet-base) with all-MiniLM-L6-v2, into a .npy file."""

import argparse
import random
import time
from pathlib import Path

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
BATCH = 64


def definitions(folder: Path) -> list[str]:
    texts = set()
    for path in folder.glob("data.*"):
        for line in path.read_text().splitlines():
            if "|" in line:
                texts.add(line.split("|")[1].split(";")[0].strip())
    return sorted(texts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path)
    parser.add_argument("--wordnet", type=Path, default=Path("/usr/share/wordnet"))
    parser.add_argument("--cpu-seconds", type=float, default=3600, help="the shortest come first")
    args = parser.parse_args()
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.no_padding()
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    path = hf_hub_download(MODEL, "onnx/model_quantized.onnx")
    model = onnxruntime.InferenceSession(path, options)
    texts = sorted((tokenizer.encode(text).ids for text in definitions(args.wordnet)), key=len)
    vectors = []
    for at in range(0, len(texts), BATCH):
        if time.process_time() > args.cpu_seconds:
            break
        batch = texts[at : at + BATCH]
        ids = np.array([text + [0] * (len(batch[-1]) - len(text)) for text in batch])
        mask = (ids > 0).astype(np.int64)
        inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": 0 * ids}
        sums = (model.run(None, inputs)[0] * mask[:, :, None]).sum(axis=1)
        vectors.extend(sums / np.linalg.norm(sums, axis=1, keepdims=True))
    random.Random(1).shuffle(vectors)
    np.save(args.out, np.array(vectors, dtype=np.float16))
    print(f"{len(vectors)} of {len(texts)} texts")


if __name__ == "__main__":
    main()
