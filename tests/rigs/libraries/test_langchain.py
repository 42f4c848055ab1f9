"""langchain-redis: its vector store, its chat history and its cache."""

from __future__ import annotations

import pytest
from langchain_core.outputs import Generation
from langchain_redis import RedisCache, RedisChatMessageHistory, RedisVectorStore
from langgraph.store.base import ensure_embeddings
from redisvl.query.filter import Tag

from conftest import Nodes
from memories import MEMORIES, embed


@pytest.mark.parametrize("storage", ["hash", "json"])
def test_the_vector_store_finds_by_meaning(nodes: Nodes, storage: str) -> None:
    store = RedisVectorStore(
        ensure_embeddings(embed),
        redis_url=nodes.url,
        index_name="texts",
        storage_type=storage,
        metadata_schema=[{"name": "place", "type": "tag"}],
    )
    texts = list(MEMORIES)
    store.add_texts(texts, [{"place": f"p-{at}"} for at in range(4)], keys=list("abcd"))
    for text, question in MEMORIES.items():
        assert store.similarity_search(question, k=1)[0].page_content == text
    [(found, _)] = store.similarity_search_with_score("food", filter=Tag("place") == "p-2")
    assert found.page_content == texts[2]
    assert len(store.max_marginal_relevance_search("food", k=2, fetch_k=4)) == 2
    store.delete(["a"])
    assert texts[0] not in [found.page_content for found in store.similarity_search("food")]


def test_the_history_and_the_cache_keep_what_they_are_given(nodes: Nodes) -> None:
    history = RedisChatMessageHistory("session-1", redis_url=nodes.url, ttl=60)
    for text in MEMORIES:
        history.add_user_message(text)
    assert [message.content for message in history.messages] == list(MEMORIES)
    assert [found["content"] for found in history.search_messages("hike")] == list(MEMORIES)[3:]
    history.clear()
    assert len(history) == 0
    cache = RedisCache(redis_url=nodes.url)
    cache.update("prompt", "model", [Generation(text="answer")])
    assert cache.lookup("prompt", "model") == [Generation(text="answer")]
