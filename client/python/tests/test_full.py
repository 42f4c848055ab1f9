"""Out of memory: writes are atomic, and reads and deletes keep working."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from typing import Any

import pytest
import redis
from langchain_core.messages import HumanMessage
from langgraph.store.base import PutOp

import cairn_kv
from cairn_kv.langgraph import CairnSaver, CairnStore

from .conftest import NOT_IN_REDIS, redis_server
from .test_graphs import CHANNELS, graph_with
from .test_meaning import INDEX

THREAD: Any = {"configurable": {"thread_id": "t", "checkpoint_ns": ""}}
DAY: Any = {"default_ttl": 60 * 24}


class Server:
    """A server with adjustable free memory, at node or database level."""

    def __init__(self, kind: str, url: str) -> None:
        self.kind, self.url = kind, url + ("/100" if kind == "database" else "")
        self.client = cairn_kv.connect(self.url)

    def leave(self, room_bytes: int) -> None:
        """Leave about `room_bytes` of free space."""
        if self.kind == "redis":
            used = self.client.info("memory")["used_memory"]
            self.client.config_set("maxmemory", used + room_bytes)
        elif self.kind == "database":
            self.client.set_rules(max_bytes=self.client.describe()["bytes"] + room_bytes)
        else:
            self.client.set("room", bytes(room_bytes))
            self._fill()
            self.client.delete("room")

    def fill(self) -> None:
        """Leave no free space."""
        if self.kind == "redis":
            self.client.config_set("maxmemory", 1)
        elif self.kind == "database":
            self.client.set_rules(max_bytes=1)
        else:
            self._fill()

    def free(self) -> None:
        if self.kind == "redis":
            self.client.config_set("maxmemory", 0)
        elif self.kind == "database":
            self.client.set_rules(max_bytes=0)
        elif ballast := self.client.keys("ballast:*"):
            self.client.delete(*ballast)

    def _fill(self) -> None:
        numbers = count(self.client.dbsize())
        for size in (1 << 18, 1 << 14, 1 << 10, 1 << 6, 0):
            with suppress(redis.exceptions.OutOfMemoryError):
                for number in numbers:
                    self.client.set(f"ballast:{number}", bytes(size))


@pytest.fixture(scope="module", params=["node", "database", "redis"])
def started(request: pytest.FixtureRequest, tmp_path_factory: Any) -> Iterator[Server]:
    directory = tmp_path_factory.mktemp("full")
    if request.param == "redis":
        running = redis_server(directory)
    else:
        running = cairn_kv.server(directory, options=["--memory", "16mb"])
    with running as url:
        yield Server(request.param, url)


@pytest.fixture
def server(started: Server) -> Iterator[Server]:
    yield started
    started.free()
    started.client.flushdb()


def contents(client: redis.Redis, prefix: str) -> dict[bytes, Any]:
    """All keys with their values, and whether they expire."""
    readers: dict[bytes, Callable[[bytes], Any]] = {
        b"string": client.get,
        b"hash": client.hgetall,
        b"zset": lambda key: client.zrange(key, 0, -1, withscores=True),
        b"ReJSON-RL": lambda key: client.execute_command("JSON.GET", key),
    }
    keys = client.keys(f"{prefix}:*")
    return {key: (readers[client.type(key)](key), client.pttl(key) > 0) for key in keys}


def say(graph: Any, turn: int, size: int = 500) -> None:
    message = HumanMessage(f"{turn} " * size, id=f"human-{turn}")
    graph.invoke({"messages": [message]}, THREAD, durability="sync")


def said(graph: Any) -> list[str]:
    messages = graph.get_state(THREAD).values.get("messages", [])
    return [message.id for message in messages if message.type == "human"]


@pytest.mark.parametrize("trial", range(8))
def test_a_conversation_that_meets_the_limit_keeps_its_turns(server: Server, trial: int) -> None:
    channel = list(CHANNELS)[trial % len(CHANNELS)]
    graph = graph_with(channel, CairnSaver(server.client))
    say(graph, 0)
    server.leave(3000 + 1700 * trial)
    turns = 1
    with suppress(redis.exceptions.OutOfMemoryError):
        while turns < 200:
            say(graph, turns, 500 + 300 * trial)
            turns += 1
    assert turns < 200, "the server never became full"
    # Another process reads it. The refused turn may have stored its question.
    graph = graph_with(channel, CairnSaver(server.client, ttl=DAY))
    possible = [[f"human-{turn}" for turn in range(end)] for end in (turns, turns + 1)]
    assert said(graph) in possible
    server.free()
    graph.invoke(None, THREAD)
    say(graph, 1000)
    assert said(graph) in ([*turns_so_far, "human-1000"] for turns_so_far in possible)


def test_a_full_server_is_read_and_pruned(server: Server) -> None:
    saver = CairnSaver(server.client, ttl=DAY)
    store = CairnStore(server.client, ttl=DAY, index=None if server.kind == "redis" else INDEX)
    graph = graph_with("add_messages", saver)
    for turn in range(2):
        say(graph, turn)
    store.put(("a",), "k", {"text": "tea"})
    [item] = server.client.keys("cairn:store:{a}:item:*")
    server.client.pexpire(item, 60_000)
    server.fill()
    assert said(graph) == ["human-0", "human-1"]
    assert store.get(("a",), "k").value == {"text": "tea"}
    assert [found.key for found in store.search(("a",))] == ["k"]
    if server.kind == "redis":
        assert server.client.pttl(item) > 60_000
    else:
        fresh = CairnStore(server.client, ttl=DAY, index=INDEX)
        assert fresh.search(("a",), query="tea")[0].score == pytest.approx(1)
    saver.prune(["t"])
    assert len(list(saver.list(THREAD))) == 1
    assert said(graph) == ["human-0", "human-1"]
    store.delete(("a",), "k")
    saver.delete_thread("t")
    assert (store.search(("a",)), said(graph)) == ([], [])


def test_a_full_server_does_not_grow(server: Server) -> None:
    saver, store = CairnSaver(server.client), CairnStore(server.client)
    say(graph := graph_with("add_messages", saver), 0)
    store.put(("a",), "old", {})
    server.fill()
    before = contents(server.client, "cairn")
    for write in (
        lambda: store.put(("a",), "new", {"text": "x" * 1000}),
        lambda: store.batch([PutOp(("a",), "old", None), PutOp(("a",), "new", {"v": "x" * 1000})]),
        lambda: saver.copy_thread("t", "copy"),
        lambda: say(graph, 1),
    ):
        with pytest.raises(redis.exceptions.OutOfMemoryError):
            write()
    store.delete(("a",), "never there")
    saver.delete_thread("never there")
    assert contents(server.client, "cairn") == before


def test_a_version_of_a_model_is_dropped_to_make_room(server: Server) -> None:
    if server.kind == "redis":
        pytest.skip(NOT_IN_REDIS)
    model = server.client.model("m")
    for version in ("v1", "v2"):
        model.load(version, {"weights": b"x"})
    server.leave(0)
    model.drop("v1")
    assert [version.name for version in model.versions()] == ["v2"]


@pytest.mark.parametrize("refused", ["zadd", "hsetnx", "hset", "pexpire"])
def test_a_write_that_is_refused_in_its_middle_leaves_nothing(
    url: str, prefix: str, refused: str
) -> None:
    """A missing ACL permission simulates OOM at a specific command."""
    owner = redis.Redis.from_url(url)
    index = INDEX if "cairn_version" in owner.info() else None
    say(graph_with("transcript", CairnSaver(owner, prefix=prefix)), 0)
    for key in ("changed", "deleted"):
        CairnStore(owner, prefix=prefix, index=index).put(("a",), key, {"text": key})
    owner.execute_command("ACL", "SETUSER", prefix, "on", ">secret", "~*", "+@all", f"-{refused}")
    user = redis.Redis.from_url(url, username=prefix, password="secret")
    ttl = {**DAY, "refresh_on_read": False}
    graph = graph_with("transcript", CairnSaver(user, prefix=prefix, ttl=ttl))
    store = CairnStore(user, prefix=prefix, index=index)
    ops = [PutOp(("a",), key, {"text": "tea"}) for key in ("new", "changed")]
    ops.append(PutOp(("a",), "mortal", {"text": "tea"}, ttl=10))
    before = contents(owner, prefix)
    with pytest.raises(redis.ResponseError, match=r"(?i)permission|can't run"):
        say(graph, 1)
    if refused in ("zadd", "pexpire"):
        with pytest.raises(redis.ResponseError, match=r"(?i)permission|can't run"):
            store.batch([PutOp(("a",), "deleted", None), *ops])
    assert contents(owner, prefix) == before
