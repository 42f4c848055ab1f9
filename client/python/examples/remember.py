"""An agent that stores what it is told and recalls it by semantic search.

    pip install ./client/python/server './client/python[langgraph,server]' langgraph
    pip install onnxruntime 'tokenizers>=1' huggingface_hub
    python remember.py "I am allergic to peanuts." "My sister lives in Lisbon."
    python remember.py "Which food should I avoid?"

The first run downloads a 90 MB model.
"""

import sys
from collections.abc import Sequence
from typing import TypedDict

import onnxruntime
from huggingface_hub import hf_hub_download
from langgraph.graph import START, StateGraph
from langgraph.store.base import BaseStore
from tokenizers import Tokenizer

import cairn_kv
from cairn_kv.langgraph import CairnStore

MODEL = "Xenova/all-MiniLM-L6-v2"
tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json")).compile()
network = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))


def embed(texts: Sequence[str]) -> list[list[float]]:
    """Embed each text in 384 dimensions, with mean pooling over its tokens."""
    vectors = []
    for tokens in map(tokenizer.encode, texts):
        ids = tokens.ids[: sum(tokens.attention_mask)]
        inputs = {"input_ids": [ids], "attention_mask": [[1] * len(ids)]}
        states = network.run(None, {**inputs, "token_type_ids": [[0] * len(ids)]})[0]
        vectors.append(states[0].mean(axis=0).tolist())
    return vectors


class Turn(TypedDict):
    user: str
    said: str
    answer: str


def respond(turn: Turn, store: BaseStore) -> dict[str, str]:
    """A real agent would put the memories into the prompt of its language model."""
    memories = (turn["user"], "memories")
    if not turn["said"].endswith("?"):
        store.put(memories, turn["said"], {"text": turn["said"]})
        return {"answer": "I will remember that."}
    found = store.search(memories, query=turn["said"], limit=1)
    return {"answer": f"You told me: {found[0].value['text']}" if found else "I do not know."}


if __name__ == "__main__":
    builder = StateGraph(Turn).add_node(respond).add_edge(START, "respond")
    index = {"dims": 384, "embed": embed, "fields": ["text"]}
    with cairn_kv.server("./memory") as url, CairnStore.from_conn_string(url, index=index) as store:
        agent = builder.compile(store=store)
        for said in sys.argv[1:]:
            print(agent.invoke({"user": "ada", "said": said})["answer"])
