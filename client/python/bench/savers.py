"""Measures storage size and put latency of a chat in LangGraph checkpointers.

Each turn is a 1 KB question and a 1 KB answer, in a single-node graph over `MessagesState`.
`one-run` executes all turns in one run, with the messages in a transcript. Use an empty server.

    python bench/savers.py cairn URL [TURNS]
    python bench/savers.py cairn URL 2000 one-run
    python bench/savers.py redis URL        # langgraph-checkpoint-redis
    python bench/savers.py postgres URL     # langgraph-checkpoint-postgres
    python bench/savers.py sqlite FILE      # langgraph-checkpoint-sqlite
    python bench/savers.py memory -
"""

from __future__ import annotations

import random
import string
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Annotated, Any, TypedDict

from langchain_core.messages import AIMessage, AnyMessage, HumanMessage
from langgraph.channels.transcript import TranscriptChannel
from langgraph.graph import END, START, MessagesState, StateGraph

CHOOSE = random.Random(1)
WORDS = ["".join(CHOOSE.choices(string.ascii_lowercase, k=n % 8 + 2)) for n in range(5000)]


def text() -> str:
    """1 KB that compresses as prose does."""
    return " ".join(CHOOSE.choices(WORDS, k=200))[:1024]


@contextmanager
def saver(kind: str, target: str) -> Iterator[tuple[Any, Callable[[], int]]]:
    """Yield a checkpointer and a function that returns its storage size in bytes."""
    if kind == "cairn":
        import redis

        from cairn_kv.langgraph import CairnSaver

        with redis.Redis.from_url(target) as client:
            empty = client.info("memory")["used_memory"]
            with CairnSaver.from_conn_string(target) as made:
                yield made, lambda: client.info("memory")["used_memory"] - empty
    elif kind == "redis":
        import redis
        from langgraph.checkpoint.redis import RedisSaver

        with redis.Redis.from_url(target) as client, RedisSaver.from_conn_string(target) as made:
            made.setup()
            empty = client.info("memory")["used_memory"]
            yield made, lambda: client.info("memory")["used_memory"] - empty
    elif kind == "postgres":
        import psycopg
        from langgraph.checkpoint.postgres import PostgresSaver

        tables = "checkpoints", "checkpoint_blobs", "checkpoint_writes"
        sizes = " + ".join(f"pg_total_relation_size('{table}')" for table in tables)
        with PostgresSaver.from_conn_string(target) as made:
            made.setup()
            with psycopg.connect(target, autocommit=True) as connection:

                def size() -> int:
                    return connection.execute(f"SELECT {sizes}").fetchone()[0]

                empty = size()
                yield made, lambda: size() - empty
    elif kind == "sqlite":
        from langgraph.checkpoint.sqlite import SqliteSaver

        with SqliteSaver.from_conn_string(target) as made:
            yield made, lambda: sum(one.stat().st_size for one in Path(target).parent.iterdir())
    else:
        from langgraph.checkpoint.memory import InMemorySaver

        made = InMemorySaver()
        yield made, lambda: sum(len(data) for _, data in made.blobs.values())


class TranscriptState(TypedDict):
    messages: Annotated[list[AnyMessage], TranscriptChannel]


def main(kind: str, target: str, turns: str = "200", how: str = "") -> None:
    left = int(turns)
    per_run = left if how == "one-run" else 1
    answered = 0

    def model(_: Any) -> dict[str, Any]:
        nonlocal answered
        answered += 1
        question = [HumanMessage(text())] if per_run > 1 else []
        return {"messages": [*question, AIMessage(text())]}

    builder = StateGraph(TranscriptState if how == "one-run" else MessagesState)
    builder.add_node("model", model)
    builder.add_edge(START, "model")
    builder.add_conditional_edges(
        "model", lambda _: "model" if answered % per_run else END, ["model", END]
    )
    with saver(kind, target) as (checkpointer, size):
        puts: list[float] = []
        put = checkpointer.put

        def timed(*args: Any) -> Any:
            begin = time.perf_counter()
            try:
                return put(*args)
            finally:
                puts.append(time.perf_counter() - begin)

        checkpointer.put = timed
        graph = builder.compile(checkpointer=checkpointer)
        config: Any = {"configurable": {"thread_id": "chat"}, "recursion_limit": left + 5}
        begin = time.perf_counter()
        while answered < left:
            graph.invoke({"messages": [] if per_run > 1 else [HumanMessage(text())]}, config)
        seconds = time.perf_counter() - begin
        tenth = len(puts) // 10
        times = [median(part) * 1e3 for part in (puts[:tenth], puts, puts[-tenth:])]
        print(
            f"{kind}: {turns} turns, {size() / 1e6:.2f} MB stored, {seconds / left * 1e3:.1f} ms a "
            "turn; a put took {:.1f} ms in the beginning, {:.1f} ms as a rule, {:.1f} ms in the "
            "end".format(*times)
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
