"""mem0, without a language model that extracts facts."""

from __future__ import annotations

from pathlib import Path

from mem0 import Memory

from conftest import Nodes
from memories import DIMS, MEMORIES


def test_memories_are_found_changed_and_forgotten(nodes: Nodes, tmp_path: Path) -> None:
    store = {"redis_url": nodes.url, "collection_name": "mem0", "embedding_model_dims": DIMS}
    config = {
        "vector_store": {"provider": "redis", "config": store},
        "history_db_path": str(tmp_path / "history.db"),
    }
    memory, ada = Memory.from_config(config), {"user_id": "ada-1"}
    for text in MEMORIES:
        memory.add(text, infer=False, **ada)
    memory.add("Nuts are my favourite food.", user_id="bob", infer=False)
    nodes.crash()
    # At its start mem0 drops its index and creates it again.
    memory = Memory.from_config(config)
    assert len(memory.get_all(filters=ada)["results"]) == len(MEMORIES)
    for text, question in MEMORIES.items():
        best = memory.search(question, filters=ada, top_k=1)["results"][0]
        assert best["memory"] == text
    memory.update(best["id"], "We play chess every Monday.")
    assert memory.search("board games", filters=ada, top_k=1)["results"][0]["id"] == best["id"]
    memory.delete(best["id"])
    assert len(memory.get_all(filters=ada)["results"]) == len(MEMORIES) - 1
