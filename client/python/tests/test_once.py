"""Writes whose reply is lost, through a URL with one host."""

from __future__ import annotations

import asyncio
import os
import select
import signal
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from random import randrange
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff

import cairn_kv
from cairn_kv import OutcomeUnknownError
from cairn_kv._commands import Batch, Command
from cairn_kv._once import Stamp

from .conftest import free_port, redis_server
from .cut import Proxy
from .test_hosts import done

LOSE_REPLY, LOSE_REQUEST = "lose the reply", "lose the request"
END = b"the end of the replies"


class Lossy(Proxy):
    """Injects planned faults into requests that contain a word. A bytes fault is a fake reply."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.plan(END)

    def plan(self, word: bytes, *fates: str | bytes, then: Callable[[], object] = int) -> None:
        self.word, self.fates, self._then = word, list(fates), then
        self.seen: list[bytes] = []

    def deliver(self, server: socket.socket, request: bytes) -> None:
        server.sendall(request + b'RESET\r\nECHO "%b"\r\n' % END)
        with server.makefile("rb") as replies:
            assert any(END in line for line in replies)

    def _serve(self, client: socket.socket) -> None:
        with suppress(OSError), client, socket.create_connection(self._server) as server:
            while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 20):
                if is_meant := source is client and self.word in data:
                    self.seen.append(data)
                if not (is_meant and self.fates):
                    (server if source is client else client).sendall(data)
                elif isinstance(fate := self.fates.pop(0), bytes):
                    client.sendall(fate + b"\r\n")
                else:
                    if fate == LOSE_REPLY:
                        self.deliver(server, data)
                    self._then()
                    return


@pytest.fixture
def proxy(far_url: str) -> Iterator[Lossy]:
    with Lossy(far_url) as made:
        yield made
        assert not made.fates, "a request never came"


@pytest.fixture(params=[cairn_kv.connect, cairn_kv.aconnect])
async def connect(request: pytest.FixtureRequest) -> AsyncIterator[Callable[[str], Any]]:
    clients = []

    def connect(url: str) -> Any:
        clients.append(client := request.param(url))
        client.set_retry(type(client.get_retry())(NoBackoff(), 4))
        return client

    yield connect
    for client in clients:
        await done(getattr(client, "aclose", client.close)())


@pytest.fixture
def cairn(connect: Any, proxy: Lossy) -> Any:
    return connect(f"{proxy.url}/{randrange(1000, 2**31)}")


async def watched_incr(cairn: Any) -> Any:
    pipeline = cairn.pipeline()
    await done(pipeline.watch("n"))
    pipeline.multi()
    return await done(pipeline.incr("n").execute())


WAYS = {
    "alone": (lambda cairn: cairn.incr("n"), 1),
    "script": (lambda cairn: cairn.eval("return redis.call('INCR', KEYS[1])", 1, "n"), 1),
    "pipeline": (
        lambda cairn: cairn.pipeline(False).get("n").ping().incr("n").get("n").execute(),
        [None, True, 1, b"1"],
    ),
    "transaction": (lambda cairn: cairn.pipeline().get("n").incr("n").execute(), [None, 1]),
    "watched": (watched_incr, [1]),
}


@pytest.mark.parametrize(
    ("commands", "places"),
    [
        ("get k", []),
        ("SET GET v", [0]),
        ("CAIRN.DB INFO", []),
        ("CAIRN.DB BRANCH", [0]),
        ("CAIRN.IN 5 AT s GET k", []),
        ("CAIRN.IN 5 INCR k", [0]),
        ("GET k, PING, INCR k, GET k", [0, 2]),
        ("INCR k, PUBLISH c m", []),
        pytest.param(",".join(["INCR k"] * 4097), [], id="too long"),
        ("MULTI, GET k, EXEC", []),
        ("MULTI, INCR k, EXEC", [2]),
        ("XREADGROUP GROUP g c STREAMS s >", [0]),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", []),
    ],
)
def test_the_commands_that_get_the_prefix(commands: str, places: list[int]) -> None:
    assert Batch([one.split() for one in commands.split(",")]).places_of_prefix() == places


def test_the_lists_agree_with_the_servers_table(far_url: str) -> None:
    with redis.Redis.from_url(far_url, decode_responses=True) as client:
        names = client.command_list()
        writes, reads, blocking = (
            set(client.command_list(category=one)) for one in ("write", "read", "blocking")
        )
    containers = {name.partition("|")[0] for name in names if "|" in name}
    plain = {name for name in names if name not in containers and not name.endswith("|help")}
    prefixed = {name for name in plain if Batch([name.split("|")]).places_of_prefix()}
    assert not any(Command(name.split("|")).is_harmless for name in writes)
    assert prefixed & blocking == {"xreadgroup"}
    assert prefixed - writes - reads == {"eval", "evalsha", "fcall", "cairn.in"}
    left = {name.partition("|")[0] for name in writes - blocking - prefixed}
    artifacts = {"cairn.create", "cairn.write", "cairn.seal", "cairn.adopt"}
    assert left == {"function", "migrate", "cairn.delprefix", *artifacts}


@pytest.mark.parametrize("way", WAYS)
async def test_a_lost_reply_is_fetched(cairn: Any, proxy: Lossy, way: str) -> None:
    write, reply = WAYS[way]
    proxy.plan(b"INCR", LOSE_REPLY, LOSE_REQUEST, LOSE_REPLY)
    assert await done(write(cairn)) == reply
    assert await done(cairn.incr("n")) == 2


async def test_snapshots_and_branches_are_made_once(cairn: Any, proxy: Lossy) -> None:
    proxy.plan(b"XGROUP", LOSE_REPLY)
    assert await done(cairn.xgroup_create("stream", "group", mkstream=True))
    proxy.plan(b"SNAPSHOT", LOSE_REPLY)
    await done(cairn.snapshot("before"))
    proxy.plan(b"BRANCH", LOSE_REPLY)
    branch = await done(cairn.branch())
    assert (await done(cairn.describe()))["branches"] == [branch.number]


async def test_an_unknown_script_is_loaded(cairn: Any, proxy: Lossy, prefix: str) -> None:
    script = cairn.register_script(f"return redis.call('INCR', KEYS[1]) -- {prefix}")
    proxy.plan(b"EVALSHA", LOSE_REPLY)
    assert await done(script(["n"])) == 1


async def test_a_transaction_never_runs_without_its_watch(cairn: Any, proxy: Lossy) -> None:
    proxy.plan(b"INCR", LOSE_REQUEST)
    with pytest.raises(redis.WatchError):
        await watched_incr(cairn)
    with socket.create_connection(proxy._server) as late:
        proxy.deliver(late, b"SELECT %d\r\n%b" % (cairn.number, proxy.seen[0]))
    assert await done(cairn.get("n")) is None


async def test_a_spoiled_transaction_tells_no_outcome(cairn: Any, proxy: Lossy) -> None:
    proxy.plan(b"INCR", LOSE_REPLY, b"+OK\r\n-ERR no\r\n+OK")
    with pytest.raises(OutcomeUnknownError):
        await watched_incr(cairn)


async def test_a_lost_write_before_multi_is_no_watch_error(cairn: Any, proxy: Lossy) -> None:
    pipeline = cairn.pipeline()
    await done(pipeline.watch("other"))
    proxy.plan(b"INCR", LOSE_REPLY)
    with pytest.raises(OutcomeUnknownError):
        await done(pipeline.incr("n"))


@pytest.mark.parametrize("code", [b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"BUSY", b"NOONCE"])
async def test_a_passing_refusal_is_waited_out(cairn: Any, proxy: Lossy, code: bytes) -> None:
    proxy.plan(b"INCR", LOSE_REPLY, b":1\r\n-%b not now" % code)
    assert await done(cairn.pipeline(False).incr("n").incr("n").execute(False)) == [1, 2]
    assert proxy.seen == proxy.seen[:1] * 3


@pytest.mark.parametrize(
    "fates",
    [
        *([b"-%b no" % code] for code in b"NOREPLY TOOLATE OOM MISCONF NOPERM NOAUTH".split()),
        [b"-TRYAGAIN later"] * 4,
        [b"-ERR unknown command 'CAIRN.ONCE'"] * 4,
        [LOSE_REQUEST] * 4,
    ],
)
async def test_a_refused_repetition_leaves_the_outcome_unknown(
    cairn: Any, proxy: Lossy, fates: list[Any]
) -> None:
    proxy.plan(b"INCR", LOSE_REPLY, *fates)
    with pytest.raises(OutcomeUnknownError):
        await done(cairn.incr("n"))
    assert await done(cairn.incr("n")) == 2


async def test_a_refusal_without_doubt_stays_a_refusal(cairn: Any, proxy: Lossy) -> None:
    proxy.plan(b"INCR", *[b"-TRYAGAIN later"] * 5, b"-NOONCE too many\r\n:1")
    with pytest.raises(redis.exceptions.TryAgainError):
        await done(cairn.incr("n"))
    with pytest.raises(redis.ResponseError, match="NOONCE"):
        await done(cairn.pipeline(False).incr("n").incr("m").execute())


@pytest.mark.parametrize("time_us", [b":1", b":%d" % 2**52])
@pytest.mark.parametrize("way", ["alone", "pipeline", "transaction"])
async def test_a_wrong_time_is_learnt_anew(
    cairn: Any, proxy: Lossy, way: str, time_us: bytes
) -> None:
    write, reply = WAYS[way]
    proxy.plan(b"CAIRN.ONCE", time_us)
    assert await done(write(cairn)) == reply
    assert [b"INCR" in request for request in proxy.seen] == [False, True, False, True]


async def test_a_server_without_room_for_receipts_takes_writes(cairn: Any, proxy: Lossy) -> None:
    proxy.plan(b"INCR", *[b"-NOONCE too many"] * 2, LOSE_REPLY)
    with pytest.raises(OutcomeUnknownError):
        await done(cairn.incr("n"))
    assert [b"CAIRN.ONCE" in request for request in proxy.seen] == [True, True, False]


async def test_commands_without_a_receipt_are_sent_once(cairn: Any, proxy: Lossy) -> None:
    await done(cairn.rpush("list", 1, 2))
    proxy.plan(b"list", LOSE_REPLY, LOSE_REPLY)
    for send in (cairn.blpop, cairn.publish):
        with pytest.raises(OutcomeUnknownError):
            await done(send("list", 1))


async def test_a_deletion_by_prefix_never_returns_a_retrys_count(cairn: Any, proxy: Lossy) -> None:
    await done(cairn.mset({"a:1": 1, "a:2": 2, "b:1": 1}))
    assert await done(cairn.delete_prefix("a:")) == 2
    proxy.plan(b"DELPREFIX", LOSE_REPLY)
    with pytest.raises(OutcomeUnknownError):
        await done(cairn.delete_prefix("b:"))
    assert (len(proxy.seen), await done(cairn.dbsize())) == (1, 0)


async def test_a_multi_by_hand_works(cairn: Any, proxy: Lossy) -> None:
    for line in ("MULTI", "INCR n"):
        await done(cairn.execute_command(line))
    assert await done(cairn.execute_command("EXEC")) == [1]
    proxy.plan(b"INCR", LOSE_REPLY)
    assert await done(cairn.incr("n")) == 2


async def test_only_the_id_of_an_answered_request_is_reused(proxy: Lossy, prefix: str) -> None:
    async with cairn_kv.aconnect(proxy.url) as cairn:
        # The second reply never ends.
        proxy.plan(b"INCR", b":1", b"*1")
        await cairn.incr(prefix)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(cairn.incr(prefix), 0.3)
        await cairn.incr(prefix)
    first, cancelled, last = (request.split()[4] for request in proxy.seen)
    assert first == cancelled != last


def test_a_child_has_ids_of_its_own() -> None:
    (stamp := Stamp.take(1)).free()
    if (child := os.fork()) == 0:
        os._exit(Stamp.take(1).id == stamp.id)
    assert os.waitpid(child, 0)[1] == 0
    assert Stamp.take(1) == (stamp.id, stamp.time_us + 1)


def test_a_lone_node_knows_the_reply_after_a_kill(tmp_path: Path) -> None:
    options: Any = {"port": free_port(), "options": ["--memory", "64mb"]}
    with ExitStack() as stack:
        proxy = stack.enter_context(
            Lossy(stack.enter_context(cairn_kv.server(tmp_path, **options)))
        )
        cairn = stack.enter_context(cairn_kv.connect(f"{proxy.url}?socket_timeout=60"))
        pid = cairn.info("server")["process_id"]

        def restart() -> None:
            os.kill(pid, signal.SIGKILL)
            stack.enter_context(cairn_kv.server(tmp_path, **options))

        proxy.plan(b"INCR", LOSE_REPLY, then=restart)
        assert [cairn.incr("n"), cairn.incr("n")] == [1, 2]
        assert cairn.info("server")["process_id"] != pid


async def test_redis_gets_a_write_again_only_as_the_one_host(connect: Any, tmp_path: Path) -> None:
    with redis_server(tmp_path) as url, Lossy(url) as proxy:
        proxy.plan(b"INCR", LOSE_REPLY)
        assert await done(connect(proxy.url).incr("twice")) == 2
        several = connect(f"{proxy.url},{url.removeprefix('redis://')}")
        for write, _ in WAYS.values():
            proxy.plan(b"INCR", LOSE_REPLY)
            with pytest.raises(OutcomeUnknownError):
                await done(write(several))
        assert int(await done(several.get("n"))) == len(WAYS)


async def test_a_script_that_says_too_late_runs_once(cairn: Any) -> None:
    script = "redis.call('INCR', KEYS[1]) return redis.error_reply('TOOLATE for a bid')"
    with pytest.raises(redis.ResponseError, match="for a bid"):
        await done(cairn.eval(script, 1, "bids"))
    assert await done(cairn.incr("bids")) == 2
