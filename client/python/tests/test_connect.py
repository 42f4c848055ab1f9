"""URLs, clients and event loops. URL errors must not reveal the URL."""

from __future__ import annotations

import asyncio
import traceback
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.retry import Retry

from cairn_kv import aconnect, connect
from cairn_kv.langgraph import AsyncCairnSaver, AsyncCairnStore, CairnSaver, CairnStore

from .conftest import free_port


@pytest.mark.parametrize(
    "url",
    [
        "redis://:s3/cret@localhost",
        "redis://:s3#cret@localhost:6379",
        "redis://:s3?cret@localhost",
        "redis://:123#s3cret@localhost",
        "redis://:s3cret@localhost:port",
        "redis://:s3cret@[::1",
        "redis://:s3cret@localhost?db=s3cret)",
        "http://:s3cret@localhost",
        "s3cret",
        "redis://:s3cret@localhost,",
        "redis://:s3cret@localhost,localhost:port",
        "redis://ada:1,s3/cret@localhost,localhost",
    ],
)
@pytest.mark.parametrize("open", [connect, aconnect])
def test_no_error_has_a_part_of_the_password(url: str, open: object) -> None:
    with pytest.raises(ValueError, match="Percent-encode") as caught:
        open(url)  # type: ignore[operator]
    shown = "".join(traceback.format_exception(caught.value))
    assert "s3" not in shown
    assert "cret" not in shown


def test_a_server_that_is_not_there_is_named_without_its_password() -> None:
    port = free_port()
    with connect(f"redis://ada:s3cret@127.0.0.1:{port}/2") as client:
        assert client.get_connection_kwargs()["password"] == "s3cret"
        client.set_retry(Retry(NoBackoff(), 0))
        with pytest.raises(redis.ConnectionError, match=str(port)) as caught:
            CairnSaver(client).setup()
    assert "s3cret" not in "".join(traceback.format_exception(caught.value))
    assert "s3cret" not in repr(client)


def test_clients_that_do_not_fit_are_refused() -> None:
    with pytest.raises(ValueError, match="decode_responses"):
        CairnStore(redis.Redis(decode_responses=True))
    with pytest.raises(TypeError, match="with Async"):
        CairnSaver(redis.asyncio.Redis())  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="without Async"):
        AsyncCairnSaver(redis.Redis())  # type: ignore[arg-type]


async def test_a_blocking_call_is_refused_where_it_would_hang(url: str, prefix: str) -> None:
    config = {"configurable": {"thread_id": "t"}}
    async with AsyncCairnSaver.from_conn_string(url, prefix=prefix) as saver:
        with pytest.raises(asyncio.InvalidStateError, match="Await"):
            saver.get_tuple(config)
        assert await asyncio.to_thread(saver.get_tuple, config) is None


@pytest.mark.parametrize(
    "end",
    [
        "/a%20b",
        "/1/2/3",
        "/ada?db=bob",
        "/-1",
        "/1_0",
        "/1.5",
        "/%20",
        "/#5",
        "?db=",
        "/1?db=2",
        "?db=1&db=2",
    ],
)
@pytest.mark.parametrize("open", [connect, aconnect])
def test_a_database_that_is_neither_number_nor_name_is_refused(
    url: str, end: str, open: object
) -> None:
    with pytest.raises(ValueError, match="names no database"):
        open(url + end)  # type: ignore[operator]


def test_a_database_is_the_one_that_was_named(url: str) -> None:
    ends = {"": 0, "/": 0, "/7": 7, "/7/": 7, "?db=7": 7, "/7?db=7": 7, "/68719481447": 68719481447}
    assert {end: connect(url + end).number for end in ends} == ends
    for number in (None, "", "/run", True, -1, 1.5):
        with pytest.raises(ValueError, match="has a non-negative number"):
            connect(url).database(number)  # type: ignore[arg-type]


def test_an_asyncio_store_is_made_before_any_loop(url: str, prefix: str) -> None:
    client = redis.asyncio.Redis.from_url(url)
    store, saver = AsyncCairnStore(client, prefix=prefix), AsyncCairnSaver(client, prefix=prefix)
    store.put(("a",), "k", {"n": 0})

    async def count() -> None:
        # The loop uses the client, and then a synchronous graph node uses the store.
        assert await saver.aget_tuple({"configurable": {"thread_id": "t"}}) is None
        item = await asyncio.to_thread(store.get, ("a",), "k")
        await store.aput(("a",), "k", {"n": item.value["n"] + 1})
        await asyncio.to_thread(asyncio.run, store.aput(("a",), "other loop", {}))

    for _ in range(3):
        asyncio.run(count())
    assert [item.value for item in store.search(("a",))] == [{"n": 3}, {}]


def test_threads_wait_for_a_connection(url: str, prefix: str) -> None:
    store = CairnStore(redis.Redis.from_url(url, max_connections=1), prefix=prefix)
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda n: store.put(("a",), str(n), {}), range(24)))
    assert len(store.search(("a",), limit=100)) == 24


async def test_tasks_wait_for_a_connection(url: str, prefix: str) -> None:
    async with redis.asyncio.Redis.from_url(url, max_connections=1) as client:
        stores = [AsyncCairnStore(client, prefix=prefix) for _ in range(8)]
        await asyncio.gather(*(one.aput(("a",), str(n), {}) for n, one in enumerate(stores)))
        assert len(await stores[0].asearch(("a",))) == 8
