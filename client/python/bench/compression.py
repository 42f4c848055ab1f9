"""Measures the size of a thread with and without `compress=True`.

    python bench/compression.py redis://127.0.0.1:6379

Messages are consecutive pieces of Python's reference manual or of the `asyncio` sources. Sizes are
the bytes of the thread's hash, including all checkpoints. Deletes the threads that it writes.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from pydoc_data.topics import topics
from typing import Any
from uuid import uuid4

import redis
from langgraph.graph import START, MessagesState, StateGraph

from cairn_kv.langgraph import CairnSaver

TURNS = 10
PROSE = "".join(dict.fromkeys(topics.values()))
CODE = "".join(file.read_text() for file in sorted(Path(asyncio.__file__).parent.glob("*.py")))


def thread_bytes(client: Any, text: str, message_chars: int, *, compress: bool) -> int:
    pieces = (text[at : at + message_chars] for at in range(0, len(text), message_chars))
    builder = StateGraph(MessagesState)
    builder.add_node("model", lambda state: {"messages": [("ai", next(pieces))]})
    saver, thread_id = CairnSaver(client, compress=compress), uuid4().hex
    graph = builder.add_edge(START, "model").compile(checkpointer=saver)
    for _ in range(TURNS):
        config = {"configurable": {"thread_id": thread_id}}
        graph.invoke({"messages": [("user", next(pieces))]}, config, durability="sync")
    fields = client.hgetall(f"cairn:thread:{{{thread_id}}}")
    saver.delete_thread(thread_id)
    return sum(len(name) + len(value) for name, value in fields.items())


def main() -> None:
    print("| Messages | Plain, KB | Compressed, KB | Ratio |\n|---|--:|--:|--:|")
    with redis.Redis.from_url(sys.argv[1]) as client:
        for kind, text, chars in (
            ("prose", PROSE, 1000),
            ("prose", PROSE, 4000),
            ("code", CODE, 16000),
        ):
            plain, small = (thread_bytes(client, text, chars, compress=on) for on in (False, True))
            sizes = f"{plain / 1000:.0f} | {small / 1000:.0f} | {plain / small:.1f}"
            print(f"| {kind}, {chars // 1000} KB | {sizes} |")


if __name__ == "__main__":
    main()
