"""Measures `put` in chats that already have 10, 100, 1,000 and 10,000 messages of 1 KB.

Each turn is one run of a graph over `MessagesState`, and makes three puts. With the default
durability, a put overlaps the next step and waits for the GIL or the event loop, so this uses
`durability="sync"`. Prints the median time of a put, and the mean CPU time of its thread.

    python bench/puts.py URL [MESSAGES ...]
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import mean, median
from typing import Any
from uuid import uuid4

from langchain_core.messages import AIMessage, HumanMessage
from langgraph.graph import START, MessagesState, StateGraph
from savers import text

from cairn_kv.langgraph import AsyncCairnSaver, CairnSaver

TURNS = 5
CHATS = 4
USAGE = {"input_tokens": 900, "output_tokens": 250, "total_tokens": 1150}

times: list[tuple[float, float]] = []


@contextmanager
def timed() -> Iterator[None]:
    begin, cpu = time.perf_counter(), time.thread_time()
    yield
    times.append((time.perf_counter() - begin, time.thread_time() - cpu))


class Blocking(CairnSaver):
    def put(self, *args: Any) -> Any:
        with timed():
            return super().put(*args)


class Asyncio(AsyncCairnSaver):
    async def aput(self, *args: Any) -> Any:
        with timed():
            return await super().aput(*args)


def answer() -> AIMessage:
    about = {"model_name": "some-model", "finish_reason": "stop", "token_usage": USAGE}
    return AIMessage(text(), response_metadata=about, usage_metadata=USAGE)


async def measure(saver: Blocking | Asyncio, messages: int) -> None:
    builder = StateGraph(MessagesState).add_node("model", lambda _: {"messages": [answer()]})
    graph = builder.add_edge(START, "model").compile(checkpointer=saver)
    measured = []
    for _ in range(CHATS):
        config: Any = {"configurable": {"thread_id": uuid4().hex}}
        history = [answer() if at % 2 else HumanMessage(text()) for at in range(messages - 1)]
        for turn in range(TURNS + 1):
            times.clear()
            given: Any = {"messages": [HumanMessage(text())] if turn else history}
            if isinstance(saver, Asyncio):
                await graph.ainvoke(given, config, durability="sync")
            else:
                graph.invoke(given, config, durability="sync")
            measured += times if turn else []
        await saver.adelete_thread(config["configurable"]["thread_id"])
    wall, cpu = zip(*measured, strict=True)
    print(
        f"{type(saver).__name__:8} {messages:6} messages: {median(wall) * 1e3:6.2f} ms, "
        f"{mean(cpu) * 1e3:6.2f} ms of CPU"
    )


async def main(url: str, *sizes: str) -> None:
    with Blocking.from_conn_string(url) as blocking:
        async with Asyncio.from_conn_string(url) as awaiting:
            for messages in map(int, sizes or (10, 100, 1000, 10_000)):
                await measure(blocking, messages)
                await measure(awaiting, messages)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
