"""Libraries whose transactions span slots, in database 0 while a shard's leader is killed.

Their own node survives, so they must see no error.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from typing import Any

import aiocache
import arq
import pytest
import redis
from agents.extensions.memory import RedisSession
from arq.connections import RedisSettings
from django.conf import settings
from django.core.cache.backends.redis import RedisCache
from django_redis.cache import RedisCache as DjangoRedisCache
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE
from taskiq import BrokerMessage
from taskiq_redis import RedisStreamBroker

from conftest import Nodes, until

settings.configure()


def _values(name: str) -> dict[str, int]:
    return {f"{name}:{number}": number for number in range(12)}


async def use_django(url: str, name: str) -> None:
    values = _values(name)
    for cache in RedisCache(url, {}), DjangoRedisCache(url, {}):
        cache.set_many(values, timeout=600)
        assert cache.get_many(values) == values
        cache.delete_many(values)
        assert cache.get_many(values) == {}


async def use_aiocache(url: str, name: str) -> None:
    values = _values(name)
    async with aiocache.Cache.from_url(url) as cache:
        await cache.multi_set(list(values.items()), ttl=600, timeout=30)
        assert await cache.multi_get(list(values), timeout=30) == list(values.values())


async def use_dogpile(url: str, name: str) -> None:
    values, arguments = _values(name), {"url": url, "redis_expiration_time": 600}
    region = make_region().configure("dogpile.cache.redis", arguments=arguments)
    region.set_multi(values)
    assert region.get_multi(list(values)) == list(values.values())
    region.delete_multi(list(values))
    assert set(region.get_multi(list(values))) == {NO_VALUE}


async def use_openai_agents(url: str, name: str) -> None:
    items = [{"role": "user", "content": text} for text in "abcd"]
    session = RedisSession.from_url(name, url=url, ttl=600)
    await session.add_items(items[:2])
    await session.add_items(items[2:])
    assert await session.pop_item() == items[3]
    assert await session.get_items() == items[:3]
    await session.clear_session()
    assert await session.get_items() == []
    await session.close()


async def use_arq(url: str, name: str) -> None:
    calls = []

    async def double(_context: Any, number: int) -> int:
        calls.append(number)
        return 2 * number

    pool = await arq.create_pool(RedisSettings.from_dsn(url), default_queue_name=name)
    # A failover breaks its WATCH, which arq reports like a duplicate job: with None.
    while not (job := await pool.enqueue_job("double", 21)):
        pass
    options = {"burst": True, "poll_delay": 0.02, "handle_signals": False}
    functions = [arq.func(double, name="double")]
    await arq.Worker(functions, queue_name=name, redis_pool=pool, **options).main()
    assert (await job.result(), calls) == (42, [21])
    await pool.aclose()


async def use_taskiq(url: str, name: str) -> None:
    # The first worker acknowledges nothing, so the second reclaims its task.
    for sent, expected in (b"lost", [b"lost"]), (b"next", [b"next", b"lost"]):
        broker = RedisStreamBroker(url, queue_name=name, idle_timeout=0)
        await broker.startup()
        await broker.kick(BrokerMessage(task_id=name, task_name="task", message=sent, labels={}))
        async with aclosing(broker.listen()) as messages:
            for data in expected:
                message = await anext(messages)
                assert message.data == data
                if sent == b"next":
                    await message.ack()
        await broker.shutdown()
    with redis.Redis.from_url(url) as client:
        assert client.xpending(name, "taskiq")["pending"] == 0


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("started", [3], ids=["cluster"], indirect=True)
def test_libraries_continue_through_a_failover(nodes: Nodes) -> None:
    uses = use_django, use_aiocache, use_dogpile, use_openai_agents, use_arq, use_taskiq
    rounds, stop = dict.fromkeys(uses, 0), threading.Event()

    def repeat(use: Callable[[str, str], Awaitable[None]]) -> None:
        try:
            while not stop.is_set():
                asyncio.run(asyncio.wait_for(use(nodes.url, f"{use.__name__}:{rounds[use]}"), 60))
                rounds[use] += 1
        finally:
            stop.set()

    def await_progress() -> None:
        before = dict(rounds)
        until(lambda: stop.is_set() or all(rounds[use] >= before[use] + 3 for use in uses))

    with ThreadPoolExecutor(len(uses)) as threads:
        results = threads.map(repeat, uses)
        try:
            await_progress()
            leader = until(nodes.other_leaders).pop()
            leader.kill()
            await_progress()
            nodes.revive(leader)
            await_progress()
        finally:
            stop.set()
        list(results)
