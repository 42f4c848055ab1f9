"""Test memories and embeddings shared by all libraries."""

from __future__ import annotations

import json
import os
from urllib.request import Request, urlopen

DIMS = 384
# A question shares only stop words with its memory.
MEMORIES = {
    "I am allergic to peanuts.": "Which food should be avoided?",
    "My sister lives in Lisbon.": "Are there relatives in Portugal?",
    "The laptop runs Debian.": "Which operating system does the computer have?",
    "We go hiking every Sunday.": "What about weekend sports?",
}


def embed(texts: list[str]) -> list[list[float]]:
    """Fetch embeddings from `model.py`."""
    body = json.dumps({"model": "any", "input": list(texts)}).encode()
    with urlopen(Request(os.environ["OPENAI_BASE_URL"] + "/embeddings", body)) as reply:
        return [one["embedding"] for one in json.load(reply)["data"]]
