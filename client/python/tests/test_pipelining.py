"""Concurrent calls of one asyncio client, which share connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from random import randrange
from typing import Any

import pytest
import redis

import cairn_kv
from cairn_kv import AsyncClient, OutcomeUnknownError

from .test_once import LOSE_REPLY, LOSE_REQUEST, Lossy


@pytest.fixture
def proxy(far_url: str) -> Iterator[Lossy]:
    with Lossy(far_url) as made:
        yield made
        assert not made.fates, "a request never came"


@pytest.fixture
async def cairn(proxy: Lossy) -> AsyncIterator[AsyncClient]:
    url = f"{proxy.url}/{randrange(1000, 2**31)}?socket_timeout=1"
    async with cairn_kv.aconnect(url) as client:
        yield client


async def together(cairn: AsyncClient, *calls: Any) -> list[Any]:
    """Return the replies or errors. The first caller has a connection of its own."""
    return (await asyncio.gather(cairn.ping(), *calls, return_exceptions=True))[1:]


async def test_each_caller_gets_its_own_reply_or_error(cairn: AsyncClient, proxy: Lossy) -> None:
    await cairn.hset("shared", "field", b"\xff\r\n")
    proxy.plan(b"shared")
    replies = await together(
        cairn,
        cairn.incr("shared"),
        cairn.set("shared", None),
        cairn.hgetall("shared"),
        cairn.set("shared:2", memoryview("é".encode())),
    )
    assert [type(it) for it in replies[:2]] == [redis.ResponseError, redis.DataError]
    assert replies[2:] == [{b"field": b"\xff\r\n"}, True]
    assert len(proxy.seen) == 1
    assert await cairn.get("shared:2") == "é".encode()


async def test_there_can_be_more_callers_than_connections(cairn: AsyncClient) -> None:
    counts = await asyncio.gather(*(cairn.incr("n") for _ in range(5000)))
    assert sorted(counts) == list(range(1, 5001))


async def test_a_blocked_caller_delays_no_other(cairn: AsyncClient) -> None:
    replies = await together(cairn, cairn.blpop("jobs", 0.9), cairn.rpush("jobs", "job"))
    assert list(replies[0]) == [b"jobs", b"job"]


async def test_a_canceled_caller_affects_no_other(cairn: AsyncClient) -> None:
    tasks = [asyncio.ensure_future(cairn.incr(f"n{at}", at)) for at in range(40)]
    for task in tasks[1:20]:
        await asyncio.sleep(0)
        task.cancel()
    assert await asyncio.gather(*tasks[20:]) == list(range(20, 40))
    assert not await cairn.exists("n1")


@pytest.mark.parametrize("fate", [LOSE_REPLY, LOSE_REQUEST, b"-LOADING wait"])
async def test_writes_run_once(cairn: AsyncClient, proxy: Lossy, fate: str | bytes) -> None:
    proxy.plan(b"counter", fate, fate)
    counts = await together(cairn, *(cairn.incr("counter") for _ in range(50)))
    assert sorted(counts) == list(range(1, 51))
    assert await cairn.get("counter") == b"50"


async def test_only_what_was_refused_or_unanswered_is_sent_again(
    cairn: AsyncClient, proxy: Lossy
) -> None:
    # The third reply never comes.
    proxy.plan(b"counter", b":7\r\n-TRYAGAIN keys are being migrated")
    assert await together(cairn, *(cairn.incr(f"counter{at}") for at in range(3))) == [7, 1, 1]
    assert b"counter0" not in proxy.seen[1]


async def test_a_write_in_doubt_fails_alone(cairn: AsyncClient, proxy: Lossy) -> None:
    proxy.plan(b"counter", LOSE_REPLY, b"-NOREPLY it was too large\r\n:1\r\n-OOM no space")
    calls = cairn.incr("counter"), cairn.incr("counter2"), cairn.get("counter")
    unknown, count, refusal = await together(cairn, *calls)
    assert (type(unknown), count) == (OutcomeUnknownError, 1)
    assert isinstance(refusal, redis.ResponseError)


async def test_callers_fail_together_when_the_server_stays_away(
    cairn: AsyncClient, proxy: Lossy
) -> None:
    cairn.set_retry(type(cairn.get_retry())(redis.backoff.NoBackoff(), 1))
    proxy.plan(b"counter", LOSE_REPLY, LOSE_REPLY)
    write, read = await together(cairn, cairn.incr("counter"), cairn.get("counter"))
    assert (type(write), type(read)) == (OutcomeUnknownError, redis.ConnectionError)
