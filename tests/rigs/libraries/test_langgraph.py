"""langgraph-checkpoint-redis, and our own example of an agent that remembers."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import redis
import remember
from langgraph.checkpoint.redis import AsyncRedisSaver, RedisSaver, ShallowRedisSaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt

from conftest import Nodes
from memories import DIMS, MEMORIES, embed

THREAD: Any = {"configurable": {"thread_id": "4f1c2a9e-thread.1@example"}}


def _agent(saver: Any) -> Any:
    def ask(state: MessagesState) -> dict[str, Any]:
        return {"messages": [("ai", f"{len(state['messages'])} so far, {interrupt('Go on?')}")]}

    return StateGraph(MessagesState).add_node(ask).add_edge(START, "ask").compile(saver)


def _client(nodes: Nodes, way: str) -> Any:
    """Return a client of an unsharded database, or a cluster client."""
    if way == "database":
        return redis.Redis.from_url(f"{nodes.url}/1")
    # With a cluster client, redisvl parses FT.INFO as a list, which requires RESP2.
    return redis.RedisCluster("127.0.0.1", nodes.direct_port, protocol=2)


@pytest.mark.parametrize("way", ["database", "slots"])
@pytest.mark.parametrize("kind", [RedisSaver, ShallowRedisSaver])
def test_a_thread_goes_on_after_a_crash(nodes: Nodes, kind: Any, way: str) -> None:
    with _client(nodes, way) as client:
        saver = kind(redis_client=client, ttl={"default_ttl": 60})
        saver.setup()
        for turn in range(3):
            _agent(saver).invoke({"messages": [("user", "x" * 50_000)]}, THREAD)
            if turn < 2:
                _agent(saver).invoke(Command(resume="yes"), THREAD)
    nodes.crash()
    with _client(nodes, way) as client:
        saver = kind(redis_client=client)
        saver.setup()
        state = _agent(saver).invoke(Command(resume="again"), THREAD)
        assert state["messages"][-1].content == "5 so far, again"
        steps = [one.metadata["step"] for one in saver.list(THREAD)]
        assert steps == (list(range(7, -2, -1)) if kind is RedisSaver else [7])
        saver.delete_thread(THREAD["configurable"]["thread_id"])
        assert saver.get_tuple(THREAD) is None
        assert not list(saver.list(THREAD))


def test_history_is_filtered_and_pruned_with_asyncio(nodes: Nodes) -> None:
    async def run() -> None:
        async with AsyncRedisSaver.from_conn_string(f"{nodes.url}/1") as saver:
            for _ in range(3):
                await _agent(saver).ainvoke({"messages": [("user", "Hello")]}, THREAD)
                await _agent(saver).ainvoke(Command(resume="yes"), THREAD)
            inputs = [one async for one in saver.alist(THREAD, filter={"source": "input"}, limit=2)]
            assert [one.metadata["step"] for one in inputs] == [5, 2]
            await saver.aprune([THREAD["configurable"]["thread_id"]])
            assert [one.metadata["step"] async for one in saver.alist(THREAD)] == [7]

    asyncio.run(run())


def test_the_store_finds_by_key_by_filter_and_by_meaning(nodes: Nodes) -> None:
    index: Any = {"dims": DIMS, "embed": embed, "fields": ["text"]}
    with RedisStore.from_conn_string(nodes.url, index=index) as store:
        store.setup()
        for number, text in enumerate(MEMORIES):
            store.put(("users", "ada"), f"k-{number}", {"text": text, "number": number})
        store.put(("pets",), "k-0", {"text": "The cat must not eat chocolate."})
    nodes.crash()
    with RedisStore.from_conn_string(nodes.url, index=index) as store:
        for text, question in MEMORIES.items():
            assert store.search(("users",), query=question, limit=1)[0].value["text"] == text
        assert [item.key for item in store.search(("users",), filter={"number": 2})] == ["k-2"]
        assert sorted(store.list_namespaces()) == [("pets",), ("users", "ada")]
        store.delete(("pets",), "k-0")
        assert store.get(("pets",), "k-0") is None
        assert store.get(("users", "ada"), "k-0")


def test_our_agent_remembers_in_its_next_process(tmp_path: Path) -> None:
    def say(*said: str) -> list[str]:
        words = [sys.executable, remember.__file__, *said]
        return subprocess.check_output(words, cwd=tmp_path, text=True).splitlines()

    say(*MEMORIES)
    assert say(*MEMORIES.values()) == [f"You told me: {text}" for text in MEMORIES]
