"""Multi-host URLs. The first host is a faulty proxy, and the second is healthy."""

from __future__ import annotations

import inspect
import select
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from typing import Any

import pytest

import cairn_kv
from cairn_kv import OutcomeUnknownError
from cairn_kv._commands import Batch, Idempotent
from cairn_kv.langgraph import AsyncCairnStore, CairnStore

from .cut import Proxy


class Faulty(Proxy):
    """A host that starts failing at the first request that contains a given word."""

    word, fault, held = None, "", b""

    def fail(self, word: bytes, fault: str) -> None:
        self.word, self.fault = word, fault

    def wake(self) -> None:
        """Deliver the request at which the host failed."""
        with socket.create_connection(self._server) as server:
            server.sendall(self.held)
            assert server.recv(100).startswith(b":")

    def _serve(self, client: socket.socket) -> None:
        with suppress(OSError), client, socket.create_connection(self._server) as server:
            while True:
                source = select.select([client, server], [], [])[0][0]
                if not (data := source.recv(1 << 20)):
                    return
                if source is server:
                    client.sendall(data)
                elif not (self.held or (self.word and self.word in data)):
                    server.sendall(data)
                elif not self._misbehave(data, client, server):
                    return

    def _misbehave(self, request: bytes, client: socket.socket, server: socket.socket) -> bool:
        is_first, self.held = not self.held, self.held or request
        if self.fault == "executes and dies" and is_first:
            server.sendall(request + b"QUIT\r\n")
            while server.recv(1 << 20):
                pass
        if self.fault == "refuses":
            client.sendall(b"-CLUSTERDOWN no leader is known\r\n")
        return self.fault in ("refuses", "is silent")


@pytest.fixture
def first(far_url: str) -> Iterator[Faulty]:
    with Faulty(far_url) as host:
        yield host
        assert host.held, "the host never failed"


@pytest.fixture(params=[cairn_kv.connect, cairn_kv.aconnect])
async def cairn(request: pytest.FixtureRequest, first: Faulty, far_url: str) -> AsyncIterator[Any]:
    client = request.param(f"{first.url},{far_url.removeprefix('redis://')}?socket_timeout=60")
    yield client
    await done(getattr(client, "aclose", client.close)())


async def done(result: Any) -> Any:
    """The result of a call to either kind of client."""
    return await result if inspect.isawaitable(result) else result


def test_a_url_names_its_hosts() -> None:
    options = cairn_kv.connect("rediss://ada:a,b%40@a:1,[::1]:2,c/3").get_connection_kwargs()
    assert options["hosts"].addresses == [("a", 1), ("::1", 2), ("c", 6379)]
    assert (options["username"], options["password"], options["db"]) == ("ada", "a,b@", 3)


@pytest.mark.parametrize(
    ("commands", "is_harmless", "is_refused_whole"),
    [
        ([(b"get", "k")], True, True),
        ([("CONFIG GET", "k")], True, True),
        ([(Idempotent("EVAL"), "")], True, False),
        ([("MULTI",), ("GET", "k"), ("EXEC",)], True, False),
        ([("EVAL", "")], False, False),
        ([("CAIRN.DB", "BRANCH")], False, True),
        ([("DEL", "a", "b")], False, False),
        ([("INCR", "k"), ("GET", "k")], False, False),
    ],
)
def test_the_kinds_of_batch(commands: list[Any], is_harmless: bool, is_refused_whole: bool) -> None:
    batch = Batch(commands)
    assert (batch.is_harmless, batch.is_refused_whole) == (is_harmless, is_refused_whole)


@pytest.mark.parametrize(("word", "fault"), [(b"SETINFO", "dies"), (b"INCR", "refuses")])
async def test_an_unexecuted_write_goes_to_the_next_host(
    cairn: Any, first: Faulty, prefix: str, word: bytes, fault: str
) -> None:
    first.fail(word, fault)
    assert await done(cairn.incr(prefix)) == 1


@pytest.mark.parametrize("way", ["alone", "pipeline", "transaction", "watched"])
async def test_the_next_host_has_the_reply(
    cairn: Any, first: Faulty, prefix: str, way: str
) -> None:
    def write() -> Any:
        if way == "alone":
            return cairn.incr(prefix)
        if way == "watched":
            return cairn.transaction(lambda pipe: (pipe.multi(), pipe.incr(prefix)), prefix)
        return cairn.pipeline(way == "transaction").incr(prefix).execute()

    first.fail(b"INCR", "executes and dies")
    assert await done(write()) == (1 if way == "alone" else [1])
    assert await done(cairn.get(prefix)) == b"1"


async def test_reads_are_sent_again(cairn: Any, first: Faulty, prefix: str) -> None:
    first.fail(b"EXISTS", "dies")
    assert await done(cairn.pipeline().exists(prefix).get(prefix).execute()) == [0, None]


async def test_a_store_leaves_a_silent_host(cairn: Any, first: Faulty, prefix: str) -> None:
    kind = CairnStore if isinstance(cairn, cairn_kv.Client) else AsyncCairnStore
    store = kind(cairn, prefix=prefix)
    cairn.get_connection_kwargs()["socket_timeout"] = 1
    first.fail(b"\r\n", "is silent")
    await store.aput(("n",), "k", {"n": 1})
    assert (await store.aget(("n",), "k")).value == {"n": 1}


async def test_idle_connections_leave_too(cairn: Any, first: Faulty, prefix: str) -> None:
    idle = await done(cairn.connection_pool.get_connection())
    first.fail(b"EXISTS", "dies")
    await done(cairn.exists(prefix))
    await done(cairn.connection_pool.release(idle))
    assert await done(cairn.incr(prefix)) == 1


async def test_a_subscriber_follows_its_client(cairn: Any, first: Faulty, prefix: str) -> None:
    subscriber = cairn.pubsub()
    await done(subscriber.subscribe(prefix))
    confirmation = await done(subscriber.get_message(timeout=30))
    first.fail(b"EXISTS", "dies")
    await done(cairn.exists(prefix))
    assert await done(subscriber.get_message(timeout=30)) == confirmation


@pytest.mark.parametrize("word", [b"CAIRN.WRITE", b"CAIRN.READ"])
async def test_a_transfer_begins_anew(cairn: Any, first: Faulty, prefix: str, word: bytes) -> None:
    first.fail(word, "dies")
    assert await done(cairn.put_artifact(prefix, b"abc", nx=True))
    assert (await done(cairn.array(prefix))).tobytes() == b"abc"


async def test_an_artifact_is_not_sealed_twice(cairn: Any, first: Faulty, prefix: str) -> None:
    first.fail(b"CAIRN.SEAL", "executes and dies")
    with pytest.raises(OutcomeUnknownError):
        await done(cairn.put_artifact(prefix, b"abc", nx=True))
    assert (await done(cairn.stat_artifact(prefix)))["bytes"] == 3


async def test_a_late_switch_undoes_no_rollback(cairn: Any, first: Faulty, prefix: str) -> None:
    model = cairn.model(prefix)
    for version in ("v1", "v2"):
        await done(model.load(version, {"file": b"x"}))
    await done(model.switch("v1"))
    first.fail(b"EVALSHA", "dies")
    await done(model.switch("v2"))
    await done(model.rollback())
    first.wake()
    assert await done(model.current()) == "v1"
