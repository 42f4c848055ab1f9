"""redisvl: its indexes and queries, its cache, its history and its router."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import SemanticMessageHistory
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.index import SearchIndex
from redisvl.query import (
    AggregateHybridQuery,
    CountQuery,
    FilterQuery,
    TextQuery,
    VectorQuery,
    VectorRangeQuery,
)
from redisvl.query.filter import Num, Tag
from redisvl.query.hybrid import HybridQuery
from redisvl.utils.vectorize import CustomVectorizer

from conftest import Nodes
from memories import DIMS, MEMORIES, embed

TEXTS = list(MEMORIES)
MODEL = CustomVectorizer(embed=lambda text, **_: embed([text])[0])


@pytest.mark.parametrize(("storage", "algorithm"), [("hash", "hnsw"), ("json", "flat")])
def test_all_kinds_of_queries(nodes: Nodes, storage: str, algorithm: str) -> None:
    vectors = {"dims": DIMS, "algorithm": algorithm, "distance_metric": "cosine"}
    fields = [
        {"name": "user", "type": "tag"},
        {"name": "day", "type": "numeric"},
        {"name": "text", "type": "text"},
        {"name": "v", "type": "vector", "attrs": vectors},
    ]
    schema = {"index": {"name": "i", "prefix": "m", "storage_type": storage}, "fields": fields}
    index = SearchIndex.from_dict(schema, redis_url=nodes.url)
    index.create()
    as_stored: Any = list if storage == "json" else lambda one: np.float32(one).tobytes()
    index.load(
        {"user": user, "day": day, "text": text, "v": as_stored(vector)}
        for user in ("ada@example.org", "bob")
        for day, (text, vector) in enumerate(zip(TEXTS, embed(TEXTS), strict=True))
    )
    if storage == "json":
        nodes.crash()
    index = SearchIndex.from_existing("i", redis_url=nodes.url)
    assert index.schema.fields["v"].attrs.dims == DIMS
    [food], own = embed([MEMORIES[TEXTS[0]]]), Tag("user") == "ada@example.org"
    asked: dict[str, Any] = {"return_fields": ["text"], "filter_expression": own}
    words: dict[str, Any] = {"stopwords": None, **asked}

    def texts(query: Any) -> list[str]:
        return [found["text"] for found in index.query(query)]

    assert index.query(CountQuery(own & (Num("day") > 0))) == 3
    assert texts(FilterQuery(sort_by="day", **asked)) == TEXTS
    assert texts(VectorQuery(food, "v", num_results=1, **asked)) == TEXTS[:1]
    assert texts(VectorRangeQuery(food, "v", distance_threshold=0.75, **asked)) == TEXTS[:1]
    assert texts(TextQuery("hikes in the hills", "text", **words))[0] == TEXTS[3]
    # Rank fusion would depend on the random keys, because texts without the word tie.
    linear: dict[str, Any] = {"combination_method": "LINEAR", **words}
    for query in (
        HybridQuery("Lisbon", "text", food, "v", **linear),
        AggregateHybridQuery("Lisbon", "text", food, "v", **words),
    ):
        assert set(texts(query)[:2]) == set(TEXTS[:2])
    [sister] = embed([MEMORIES[TEXTS[1]]])
    assert texts(HybridQuery("Lisbon", "text", sister, "v", **words))[0] == TEXTS[1]
    index.update_by_filter(own, {"day": 9}, batch_size=3)
    assert index.query(CountQuery(Num("day") == 9)) == 4
    index.delete()
    assert not index.exists()
    assert index.client.dbsize() == 0


def test_the_cache_answers_a_question_that_means_the_same(nodes: Nodes) -> None:
    cache = SemanticCache(
        "c", redis_url=nodes.url, vectorizer=MODEL, distance_threshold=0.3, ttl=60
    )
    cache.store("What is the capital of France?", "Paris")
    assert [hit["response"] for hit in cache.check("Which city is France's capital?")] == ["Paris"]
    assert not cache.check("How do I bake bread?")


def test_the_history_has_recent_and_relevant_messages(nodes: Nodes) -> None:
    history = SemanticMessageHistory(
        "h", redis_url=nodes.url, vectorizer=MODEL, distance_threshold=0.8
    )
    for text in TEXTS:
        history.add_message({"role": "user", "content": text})
    assert history.get_recent(top_k=2, as_text=True) == TEXTS[-2:]
    assert history.get_relevant(MEMORIES[TEXTS[1]], top_k=1, as_text=True) == [TEXTS[1]]


def test_the_router_chooses_the_nearest_route(nodes: Nodes) -> None:
    routes = [
        Route(name=f"r{at}", references=[text], distance_threshold=0.9)
        for at, text in enumerate(TEXTS)
    ]
    SemanticRouter("r", routes, vectorizer=MODEL, redis_url=nodes.url)
    router = SemanticRouter("r", routes, vectorizer=MODEL, redis_url=nodes.url)
    assert [router(question).name for question in MEMORIES.values()] == ["r0", "r1", "r2", "r3"]
