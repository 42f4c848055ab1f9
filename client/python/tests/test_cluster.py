"""Redis Cluster clients, which route each key to its node."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
import redis
import redis.asyncio

import cairn_kv
from cairn_kv.langgraph import AsyncCairnSaver, AsyncCairnStore, CairnSaver, CairnStore

from .conftest import free_port, redis_server
from .test_conformance import passed


@pytest.fixture(scope="module", params=["cairn", "redis"])
def port(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """A cluster-mode port, which rejects cross-slot commands."""
    directory = tmp_path_factory.mktemp("cluster")
    if request.param == "cairn":
        direct = free_port()
        options = ["--memory", "256mb", "--direct-port", str(direct)]
        with cairn_kv.server(directory, options=options):
            yield direct
    else:
        with redis_server(
            directory, {"cluster-enabled": "yes", "cluster-port": free_port()}
        ) as url:
            yield _with_all_slots(url)


def _with_all_slots(url: str) -> int:
    with redis.Redis.from_url(url) as client:
        client.execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
        while client.execute_command("CLUSTER INFO")["cluster_state"] != "ok":
            time.sleep(0.02)
    return urlsplit(url).port or 0


def test_blocking_clients_work(port: int, prefix: str) -> None:
    client = redis.RedisCluster("127.0.0.1", port)
    saver, store = CairnSaver(client, prefix=prefix), CairnStore(client, prefix=prefix)
    config = {"configurable": {"thread_id": "t", "checkpoint_ns": ""}}
    saver.put_writes({"configurable": {**config["configurable"], "checkpoint_id": "1"}}, [], "a")
    saver.copy_thread("t", "elsewhere")
    store.put(("a",), "k", {"v": 1})
    store.put(("b",), "k", {"v": 2})
    assert [item.value for item in store.search(())] == [{"v": 1}, {"v": 2}]
    client.close()


async def test_all_81_pass(port: int, prefix: str) -> None:
    client = redis.asyncio.RedisCluster("127.0.0.1", port)
    assert await passed("cluster", lambda: AsyncCairnSaver(client, prefix=prefix)) == 81
    store = AsyncCairnStore(client, prefix=prefix)
    await store.aput(("a",), "k", {"v": 1})
    assert await store.alist_namespaces() == [("a",)]
    await client.aclose()


def test_more_writes_at_once_than_a_node_has_connections(port: int, prefix: str) -> None:
    store = AsyncCairnStore(redis.asyncio.RedisCluster("127.0.0.1", port), prefix=prefix)

    async def write() -> int:
        await asyncio.gather(*(store.aput(("a",), str(n), {}) for n in range(120)))
        return len(await store.asearch(("a",), limit=200))

    assert [asyncio.run(write()) for _ in range(2)] == [120, 120]
