"""Semantic search, compared with LangGraph's in-memory store."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from typing import Any

import pytest
import redis
from langgraph.store.base import BaseStore, IndexConfig
from langgraph.store.memory import InMemoryStore

from cairn_kv._steps import Local
from cairn_kv.langgraph import AsyncCairnStore, CairnIndexConfig, CairnStore, ModelMismatchError
from cairn_kv.langgraph._vectors import Vectors

from .conftest import NOT_IN_REDIS, until
from .test_store import FILTERS, KEYS, LABELS, RICH


def embed(texts: Sequence[str]) -> list[list[float]]:
    """Return deterministic embeddings, seeded by the text."""
    return [[draw.uniform(-1, 1) for _ in range(8)] for draw in map(random.Random, texts)]


INDEX: IndexConfig = {"dims": 8, "embed": embed, "fields": ["text", "parts[*]"]}


@pytest.fixture
def url(url: str) -> str:
    with redis.Redis.from_url(url) as client:
        if not any(module[b"name"] == b"search" for module in client.module_list()):
            with CairnStore.from_conn_string(url, index=INDEX) as store:
                with pytest.raises(NotImplementedError, match="no vector search"):
                    store.put(("a",), "k", {"text": "tea"})
                assert store.get(("a",), "k") is None
            assert "cairn_version" not in client.info()
            pytest.skip(NOT_IN_REDIS)
    return url


@pytest.fixture
def store(url: str, prefix: str) -> Iterator[CairnStore]:
    with CairnStore.from_conn_string(url, prefix=prefix, index=INDEX) as made:
        yield made


def _ask(store: BaseStore, choose: random.Random) -> Any:
    namespace = tuple(choose.choices(LABELS[:3], k=choose.randrange(1, 3)))
    text, kind = f"text {choose.random()}", choose.randrange(8)
    if kind < 4:
        parts = [f"{text} {part}" for part in range(choose.randrange(3))]
        value = {"n": choose.randrange(4), "text": text, "parts": parts}
        key = choose.choice(KEYS)
        if isinstance(store, InMemoryStore):
            # This store would keep the vectors of texts that the new value lacks.
            store.delete(namespace, key)
        return store.put(namespace, key, value, [None, None, ["text"], False][kind])
    if kind == 4:
        return store.delete(namespace, choose.choice(KEYS))
    asked = {"filter": choose.choice(FILTERS[:3]), "limit": choose.randrange(1, 12)}
    found = store.search(namespace[: choose.randrange(3)], query=text, **asked)
    # Items without vectors come last, in any order.
    scored = [item for item in found if item.score is not None]
    return len(found), [(item.namespace, item.key) for item in scored], [i.score for i in scored]


def test_the_nearest_items_are_those_of_the_store_in_memory(store: CairnStore) -> None:
    judge = InMemoryStore(index=INDEX)
    for seed in range(300):
        ours, wanted = (_ask(one, random.Random(seed)) for one in (store, judge))
        assert ours == (wanted and (*wanted[:2], pytest.approx(wanted[2], abs=1e-5))), (
            f"seed {seed}"
        )


def test_pages_follow_each_other(store: CairnStore) -> None:
    for number in range(9):
        store.put(("a",), str(number), {"text": str(number)}, index=None if number < 6 else False)
    pages = [store.search(("a",), query="3", limit=4, offset=at) for at in (0, 4, 8)]
    keys = [item.key for page in pages for item in page]
    assert keys[0] == "3"
    assert keys[6:] == ["6", "7", "8"]
    assert len(set(keys)) == 9


def test_vectors_live_as_long_as_their_item(store: CairnStore, url: str, prefix: str) -> None:
    with redis.Redis.from_url(url) as client:
        store.put(("a",), "k", {"text": "tea"}, ttl=10)
        [vectors] = client.keys(f"{prefix}:vectors:*")
        client.pexpire(vectors, 60_000)
        store.search(("a",), query="tea", refresh_ttl=True)
        assert client.pttl(vectors) > 60_000
        store.put(("a",), "k", {"text": "tea"})
        assert client.pttl(vectors) == -1
        store.put(("a",), "k", {"text": "tea"}, ttl=0.001)
        until(lambda: not client.exists(vectors))


def test_an_index_that_was_dropped_comes_back(store: CairnStore, url: str, prefix: str) -> None:
    store.put(("a",), "k", {"text": "tea"})
    with redis.Redis.from_url(url) as client:
        client.execute_command("FT.DROPINDEX", f"{prefix}:vectors:8")
    assert store.search(("a",), query="tea")[0].score == pytest.approx(1)


def test_an_approximate_store_finds_older_items(store: CairnStore, url: str, prefix: str) -> None:
    store.put(("a",), "old", {"text": "tea"})
    index: CairnIndexConfig = {**INDEX, "approximate": True}
    with CairnStore.from_conn_string(url, prefix=prefix, index=index) as other:
        other.put(("a",), "new", {"text": "coffee"})
        assert [item.key for item in other.search(("a",), query="tea")] == ["old", "new"]
    with redis.Redis.from_url(url) as client:
        assert "YES" in str(client.execute_command("FT.INFO", f"{prefix}:vectors:8:approximate"))


def test_a_model_with_other_dimensions_is_named(url: str, prefix: str) -> None:
    index: IndexConfig = {"dims": 9, "embed": embed}
    with CairnStore.from_conn_string(url, prefix=prefix, index=index) as store:
        with pytest.raises(ValueError, match="vectors of 8 numbers"):
            store.put(("a",), "k", {"text": "tea"})
        assert store.get(("a",), "k") is None


def _strip_stamps(url: str, prefix: str) -> None:
    """Leave the vectors as the releases without stamps wrote them."""
    with redis.Redis.from_url(url) as client:
        for key in client.keys(f"{prefix}:vectors:*"):
            client.execute_command("JSON.DEL", key, "$.stamp")


@pytest.mark.parametrize("is_released", [False, True])
@pytest.mark.parametrize("dims", [8, 7])
def test_vectors_of_another_model_are_not_ranked(
    store: CairnStore, url: str, prefix: str, is_released: bool, dims: int
) -> None:
    def other(texts: Sequence[str]) -> list[list[float]]:
        return [vector[:dims] for vector in embed([f"other {text}" for text in texts])]

    store.put(("a",), "old", {"text": "tea"}, ttl=10)
    store.put(("a", "b"), "title", {"title": "milk"}, index=["title"])
    store.put(("a",), "plain", {"text": "tea"}, index=False)
    if is_released:
        _strip_stamps(url, prefix)
    index: IndexConfig = {**INDEX, "dims": dims, "embed": other}
    with CairnStore.from_conn_string(url, prefix=prefix, index=index) as new:
        new.put(("a",), "new", {"text": "coffee"})
        for limit in 10, 1:
            with pytest.raises(ModelMismatchError, match="reembed"):
                new.search(("a",), query="coffee", limit=limit)
        assert new.reembed() == 3
        for query, key in {"tea": "old", "milk": "title"}.items():
            best, *_, last = new.search(("a",), query=query)
            assert (best.key, best.score, last.score) == (key, pytest.approx(1), None)
    with pytest.raises(ModelMismatchError):
        store.search(("a",), query="tea")


@pytest.mark.parametrize("is_released", [False, True])
def test_the_same_model_is_recognized_once(
    store: CairnStore, url: str, prefix: str, is_released: bool
) -> None:
    asked: list[str] = []

    def noisy(texts: Sequence[str]) -> list[list[float]]:
        asked.extend(texts)
        return [[x + 0.001 * len(asked) * x * x for x in vector] for vector in embed(texts)]

    for text in "tea", "coffee":
        store.put(("a",), text, {"text": text})
    if is_released:
        _strip_stamps(url, prefix)
    with CairnStore.from_conn_string(url, prefix=prefix, index={"dims": 8, "embed": noisy}) as new:
        for _ in range(2):
            asked.clear()
            assert [item.key for item in new.search(("a",), query="tea")] == ["tea", "coffee"]
        assert asked == ["tea"]


@pytest.mark.parametrize("protocol", [2, 3])
async def test_asyncio_does_the_same(url: str, prefix: str, protocol: int) -> None:
    url = f"{url}?protocol={protocol}"
    async with AsyncCairnStore.from_conn_string(url, prefix=prefix, index=INDEX) as store:
        for text in ("tea", "coffee"):
            await store.aput(("a", "b"), text, {"text": text})
        assert [item.key for item in await store.asearch(("a",), query="tea")] == ["tea", "coffee"]


def test_dates_and_dataclasses_are_embedded_as_they_are_stored(url: str, prefix: str) -> None:
    with CairnStore.from_conn_string(url, prefix=prefix, index=INDEX) as store:
        store.put(("a",), "k", RICH, index=["$", "user.born"])
        assert store.search(("a",), query="1815-12-10")[0].score == pytest.approx(1)


def test_an_index_is_waited_for_only_while_it_fills() -> None:
    steps = Vectors(INDEX, "p").create()
    next(steps)
    for documents in range(5000):
        assert isinstance(steps.send({b"indexing": 1, b"num_docs": documents}), Local)
        steps.send(None)

    def stall() -> None:
        for _ in range(5000):
            steps.send({b"indexing": 1, b"num_docs": 5000})
            steps.send(None)

    with pytest.raises(TimeoutError, match="search a branch"):
        stall()
