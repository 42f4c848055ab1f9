"""Threads: storage size, pruning, copying and expiry."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, TypedDict

import pytest
import redis
from langchain_core.messages import AIMessage, HumanMessage
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.graph import START, StateGraph

from cairn_kv.langgraph import CairnSaver

from .conftest import Overtaken, until
from .test_graphs import CHANNELS, graph_with

ODD_IDS = [
    "",
    "a}b{c",
    "%7D",
    "nul\0",
    "line\nbreak",
    "Zoë 日本 🪨",
    "\ud800",
    "*",
    "a:index",
    "{}",
]


@pytest.fixture
def client(url: str) -> Iterator[redis.Redis]:
    with redis.Redis.from_url(url) as made:
        yield made


@pytest.fixture
def saver(client: redis.Redis, prefix: str) -> CairnSaver:
    return CairnSaver(client, prefix=prefix)


def _config(thread: str) -> Any:
    return {"configurable": {"thread_id": thread, "checkpoint_ns": ""}}


def _bytes(client: redis.Redis, prefix: str, thread: str) -> int:
    """Return a thread's size in bytes, excluding server overhead."""
    data = client.hgetall(f"{prefix}:thread:{{{thread}}}")
    index = client.zrange(f"{prefix}:thread:{{{thread}}}:index", 0, -1)
    return sum(len(name) + len(value) for name, value in data.items()) + sum(map(len, index))


def _talk(graph: Any, thread: str, turns: range) -> None:
    for turn in turns:
        text = f"{turn} " * 250
        graph.invoke({"messages": [HumanMessage(text, id=f"{thread}-{turn}")]}, _config(thread))


@pytest.mark.parametrize("channel", CHANNELS)
def test_twice_the_turns_cost_twice_the_bytes(
    client: redis.Redis, saver: CairnSaver, prefix: str, channel: str
) -> None:
    graph = graph_with(channel, saver, lambda count: AIMessage(f"{count} " * 250, id=f"ai-{count}"))
    sizes = []
    for turns in (range(15), range(15, 30)):
        _talk(graph, "t", turns)
        sizes.append(_bytes(client, prefix, "t"))
    text = 30 * 1500
    assert sizes[1] < 2.1 * sizes[0]
    assert sizes[1] < 4 * text


@pytest.mark.parametrize("channel", CHANNELS)
def test_a_pruned_thread_goes_on(
    client: redis.Redis, saver: CairnSaver, prefix: str, channel: str
) -> None:
    graph = graph_with(channel, saver)
    # This leaves a delta channel's last snapshot a few steps behind.
    _talk(graph, "t", range(14))
    before, size = graph.get_state(_config("t")).values, _bytes(client, prefix, "t")
    saver.prune(["t"])
    assert graph.get_state(_config("t")).values == before
    assert _bytes(client, prefix, "t") < 0.8 * size
    for checkpointer in (saver, CairnSaver(client, prefix=prefix)):
        _talk(graph_with(channel, checkpointer), "t", range(14, 16))
    after = graph.get_state(_config("t")).values["messages"]
    assert after[: len(before["messages"])] == before["messages"]
    assert len(after) == len(before["messages"]) + 6


def _put(saver: CairnSaver, parent: Any, id: str, **values: Any) -> Any:
    checkpoint = empty_checkpoint() | {"channel_values": values, "id": id}
    checkpoint["channel_versions"] = {channel: f"{id} {channel}" for channel in values}
    return saver.put(parent, checkpoint, {}, checkpoint["channel_versions"])


def _texts(saver: CairnSaver) -> list[str]:
    return [found.checkpoint["channel_values"]["text"] for found in saver.list(_config("t"))]


def test_what_was_pruned_is_sent_again(client: redis.Redis, saver: CairnSaver, prefix: str) -> None:
    first = _put(saver, _config("t"), "1", text="first " * 100)
    second = _put(saver, first, "2", text="second " * 100)
    CairnSaver(client, prefix=prefix).prune(["t"])
    # This client has stored the first text before, and does not know that it is gone.
    _put(saver, second, "3", text="first " * 100)
    assert _texts(saver) == ["first " * 100, "second " * 100]


def test_pruning_leaves_what_is_written_meanwhile(url: str, saver: CairnSaver, prefix: str) -> None:
    first = _put(saver, _config("t"), "1", text="first " * 100)
    second = _put(saver, first, "2", text="second " * 100)
    with Overtaken.from_url(url) as client:
        # A concurrent write reuses the first text just as it is being pruned.
        client.meanwhile = lambda: _put(saver, second, "3", text="first " * 100)
        CairnSaver(client, prefix=prefix).prune(["t"])
    assert _texts(saver) == ["first " * 100]


def test_a_restored_backup_is_no_trap(client: redis.Redis, saver: CairnSaver, prefix: str) -> None:
    """A client with a stale cache keeps working after the server is restored from a backup."""
    keys = [f"{prefix}:thread:{{t}}", f"{prefix}:thread:{{t}}:index"]
    first = _put(saver, _config("t"), "1", text="first")
    dumps = [client.dump(key) for key in keys]
    second = _put(saver, first, "2", text="second", list=["b" * 100] * 9)
    versions = saver.get(_config("t"))["channel_versions"]
    for key, dump in zip(keys, dumps, strict=True):
        client.restore(key, 0, dump, replace=True)
    checkpoint = empty_checkpoint() | {"id": "3", "channel_versions": {**versions, "text": "3"}}
    checkpoint["channel_values"] = {"text": "third", "list": ["b" * 100] * 9}
    saver.put(second, checkpoint, {}, {"text": "3"})
    assert _texts(saver) == ["third", "first"]
    assert saver.get(_config("t"))["channel_values"] == checkpoint["channel_values"]


def test_pruning_everything_leaves_nothing(
    client: redis.Redis, saver: CairnSaver, prefix: str
) -> None:
    graph = graph_with("add_messages", saver)
    _talk(graph, "t", range(3))
    run = {"configurable": {"thread_id": "run"}, "metadata": {"run_id": "r1"}}
    graph.invoke({"messages": [HumanMessage("hello")]}, run)
    saver.delete_for_runs(["r1"])
    assert graph.get_state(_config("run")).values == {}
    assert len(list(saver.list(_config("t")))) == 9
    saver.prune(["t"], strategy="delete")
    left = [key for key in client.scan_iter(f"{prefix}:*") if b":write:" not in key]
    assert left == []
    with pytest.raises(ValueError, match="keep_latest"):
        saver.prune(["t"], strategy="newest")


def test_a_copy_goes_its_own_way(saver: CairnSaver) -> None:
    graph = graph_with("add_messages", saver)
    _talk(graph, "t", range(3))
    saver.copy_thread("t", "copy")
    _talk(graph, "copy", range(3, 5))
    assert len(graph.get_state(_config("t")).values["messages"]) == 6
    assert len(graph.get_state(_config("copy")).values["messages"]) == 10
    with pytest.raises(ValueError, match="'copy' already"):
        saver.copy_thread("t", "copy")


def test_any_text_is_a_thread_id(saver: CairnSaver) -> None:
    for thread in ODD_IDS:
        checkpoint = empty_checkpoint() | {
            "channel_values": {"id": thread.encode("utf-8", "replace")}
        }
        checkpoint["channel_versions"] = {"id": 1}
        saver.put(_config(thread), checkpoint, {}, {"id": 1})
    for thread in ODD_IDS:
        found = saver.get(_config(thread))
        assert found
        assert found["channel_values"] == {"id": thread.encode("utf-8", "replace")}
    everywhere = {found.config["configurable"]["thread_id"] for found in saver.list(None)}
    assert everywhere == set(ODD_IDS)


def test_a_thread_has_one_deadline(client: redis.Redis, prefix: str) -> None:
    saver = CairnSaver(client, prefix=prefix, ttl={"default_ttl": 1})
    _talk(graph_with("transcript", saver), "t", range(2))
    keys = [key for key in client.scan_iter(f"{prefix}:*") if b":write:" not in key]
    assert len(keys) == 2
    for key in keys:
        client.pexpire(key, 30_000)
    assert saver.get(_config("t"))
    assert all(30_000 < client.pttl(key) <= 60_000 for key in keys)
    for key in keys:
        client.pexpire(key, 50)
    until(lambda: list(saver.list(_config("t"))) == [])


def test_a_config_without_a_thread_says_what_to_pass(saver: CairnSaver) -> None:
    with pytest.raises(ValueError, match="thread_id"):
        saver.get_tuple({"configurable": {}})


@pytest.mark.parametrize("turns", [1, 2, 3])
def test_pruning_keeps_a_delta_channel_that_the_last_graph_lacks(
    saver: CairnSaver, turns: int
) -> None:
    graph = graph_with("delta", saver)
    _talk(graph, "t", range(turns))
    other = StateGraph(TypedDict("Other", {"notes": dict}))
    other.add_node("note", lambda _: {"notes": {}}).add_edge(START, "note")
    other.compile(checkpointer=saver).invoke({"notes": {}}, _config("t"))
    before = graph.get_state(_config("t")).values
    assert len(before["messages"]) == 2 * turns
    for _ in range(2):
        saver.prune(["t"])
        assert graph.get_state(_config("t")).values == before


def test_deleting_a_run_keeps_what_later_runs_replay(saver: CairnSaver) -> None:
    graph = graph_with("delta", saver)
    for run in ("r1", "r2"):
        graph.invoke(
            {"messages": [HumanMessage(run)]}, {**_config("t"), "metadata": {"run_id": run}}
        )
    first = next(saver.list(_config("t"), filter={"run_id": "r2", "source": "input"})).config
    before = graph.get_state(first).values
    saver.delete_for_runs(["r1"])
    assert graph.get_state(first).values == before != {}
