"""The store, compared with LangGraph's in-memory and SQLite stores."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from enum import Enum, IntEnum
from typing import Any
from uuid import UUID

import pytest
import redis
from langgraph.store.base import BaseStore, GetOp, PutOp, SearchOp
from langgraph.store.memory import InMemoryStore
from langgraph.store.sqlite import SqliteStore

from cairn_kv.langgraph import AsyncCairnStore, CairnStore

from .conftest import until

LABELS = ["users", "Zoë}{", "a b", "docs:*", "x"]
KEYS = ["k", "", "a.b", "nul\0key", "{tag}", "日本"]
FILTERS: list[Any] = [
    None,
    {"n": 1},
    {"n": {"$gte": 1, "$ne": 2}},
    {"in": {"tags": ["a", "b"]}},
    {"n": {"$lt": 3}, "in": {"tags": ["a", "b"]}},
]


@pytest.fixture
def store(url: str, prefix: str) -> Iterator[CairnStore]:
    with CairnStore.from_conn_string(url, prefix=prefix) as made:
        yield made


def _namespace(choose: random.Random, least: int = 1) -> tuple[str, ...]:
    return tuple(choose.choices(LABELS, k=choose.randrange(least, 4)))


def _found(items: list[Any]) -> list[Any]:
    return sorted((item.namespace, item.key, item.value["n"]) for item in items)


def _ask(store: BaseStore, choose: random.Random) -> Any:
    """Run a random operation, determined by the state of `choose`."""
    kind = choose.randrange(6)
    if kind < 2:
        value = {"n": choose.randrange(4), "in": {"tags": ["a", "b"][: choose.randrange(3)]}}
        return store.put(_namespace(choose), choose.choice(KEYS), value)
    if kind == 2:
        return store.delete(_namespace(choose), choose.choice(KEYS))
    if kind == 3:
        item = store.get(_namespace(choose), choose.choice(KEYS))
        return item and item.value
    if kind == 4:
        wanted = choose.choice(FILTERS)
        return _found(store.search(_namespace(choose, 0), filter=wanted, limit=1000))
    if isinstance(store, InMemoryStore):
        # InMemoryStore also lists namespaces that were only queried.
        for empty in [name for name, items in store._data.items() if not items]:
            del store._data[empty]
    some = {
        "prefix": choose.choice([None, ("users",), ("*", "x"), ("users", "*", "x")]),
        "suffix": choose.choice([None, ("x",), ("*", "a b")]),
        "max_depth": choose.choice([None, 1, 2]),
    }
    return sorted(store.list_namespaces(**some, limit=1000))


def test_random_operations_answer_as_in_memory(store: CairnStore) -> None:
    judge = InMemoryStore()
    for step in range(600):
        assert _ask(store, random.Random(step)) == _ask(judge, random.Random(step)), step


def test_pages_have_each_item_once(store: CairnStore) -> None:
    store.batch([PutOp(("many", str(n % 7)), f"{n:03}", {"n": n}) for n in range(250)])
    pages = [store.search(("many",), limit=40, offset=offset) for offset in range(0, 280, 40)]
    assert [len(page) for page in pages] == [40] * 6 + [10]
    assert {item.value["n"] for page in pages for item in page} == set(range(250))
    some = {item.value["n"] for item in store.search(("many",), filter={"n": {"$gt": 240}})}
    assert some == set(range(241, 250))


def test_a_change_keeps_the_time_of_creation(store: CairnStore) -> None:
    store.put(("a",), "k", {"v": 1})
    first = store.get(("a",), "k")
    store.put(("a",), "k", {"v": 2})
    second = store.get(("a",), "k")
    assert first
    assert second
    assert first.created_at == first.updated_at == second.created_at < second.updated_at


def test_items_expire(store: CairnStore) -> None:
    store.put(("soon", "gone"), "k", {}, ttl=0.05 / 60)
    store.put(("stays",), "k", {})
    until(lambda: store.get(("soon", "gone"), "k", refresh_ttl=False) is None)
    until(lambda: store.list_namespaces() == [("stays",)])
    assert store.search(()) == store.search(("stays",))


def test_reading_moves_a_deadline(store: CairnStore, url: str, prefix: str) -> None:
    store.put(("a",), "k", {}, ttl=1)
    with redis.Redis.from_url(url) as client:
        [item] = client.scan_iter(f"{prefix}:store:{{a}}:item:*")
        for read in (store.get, lambda *_, **options: store.search(("a",), **options)):
            client.pexpire(item, 30_000)
            read(("a",), "k", refresh_ttl=False)
            assert client.pttl(item) <= 30_000
            read(("a",), "k")
            assert client.pttl(item) > 30_000


def test_what_a_store_cannot_do_it_says(store: CairnStore) -> None:
    with pytest.raises(ValueError, match="with an index"):
        store.put(("a",), "k", {}, index=["text"])
    with pytest.raises(ValueError, match="with an index"):
        store.search(("a",), query="tea")
    with pytest.raises(TypeError, match="JSON"):
        store.put(("a",), "k", {"v": object()})
    assert store.search(()) == []


async def test_asyncio_does_the_same(url: str, prefix: str) -> None:
    async with AsyncCairnStore.from_conn_string(url, prefix=prefix) as store:
        await store.aput(("a", "b"), "k", {"v": 1})
        got, found = await store.abatch([GetOp(("a", "b"), "k"), SearchOp(("a",))])
        assert isinstance(found, list)
        assert got == found[0]


class Role(Enum):
    ADMIN = "admin"


class Level(IntEnum):
    HIGH = 3


@dataclass
class User:
    role: Role
    born: date
    _cache: int = 0


RICH = {
    "id": UUID(int=7),
    "at": datetime(2026, 1, 2, 3, 4, 5, 6, UTC),
    "others": (datetime(2026, 1, 2), time(3, 4), Level.HIGH),
    "user": User(Role.ADMIN, date(1815, 12, 10)),
}


def test_values_and_paths_are_those_of_the_store_in_sqlite(store: CairnStore) -> None:
    filters: list[Any] = [
        {"user.role": "admin"},
        {"user.role": "guest", "user.visits.count": {"$gt": 1}},
        {"user.born": {"$lt": "1900"}},
        {"user.role.more": None},
        {"user.visits.count": None},
    ]

    def answers(one: BaseStore) -> list[Any]:
        one.put(("a",), "rich", RICH)
        one.put(("a",), "guest", {"user": {"role": "guest", "visits": {"count": 2}}})
        one.put(("a",), "none", {"user": "ada"})
        found = [sorted(item.key for item in one.search(("a",), filter=f)) for f in filters]
        return [one.get(("a",), "rich").value, *found]

    with SqliteStore.from_conn_string(":memory:") as judge:
        judge.setup()
        assert answers(store) == answers(judge)
    store.put(("a",), "dotted", {"user.role": "admin"})
    for wanted, keys in [
        ({"user.role": Role.ADMIN}, ["dotted", "rich"]),
        ({"id": RICH["id"], "at": {"$gt": datetime(2026, 1, 1, tzinfo=UTC)}}, ["rich"]),
    ]:
        assert [item.key for item in store.search(("a",), filter=wanted)] == keys
