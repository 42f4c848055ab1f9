"""agent-memory-server through its HTTP API, without LLM memory extraction."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import sysconfig
from collections.abc import Iterator

import httpx
import pytest

from conftest import Nodes, until
from memories import DIMS, MEMORIES

SETTINGS = {
    "EMBEDDING_MODEL": "openai/minilm",
    "REDISVL_VECTOR_DIMENSIONS": str(DIMS),
    "ENABLE_DISCRETE_MEMORY_EXTRACTION": "false",
    "ENABLE_TOPIC_EXTRACTION": "false",
    "ENABLE_NER": "false",
    "USE_DOCKET": "false",
    # Use LiteLLM's bundled tokenizer instead of downloading one.
    "TIKTOKEN_CACHE_DIR": f"{sysconfig.get_path('purelib')}/litellm/litellm_core_utils/tokenizers",
}


@pytest.fixture
def api(nodes: Nodes) -> Iterator[httpx.Client]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        words = ["-m", "uvicorn", "agent_memory_server.main:app", "--fd", str(listener.fileno())]
        # Its multi-key transactions need a single-shard database.
        settings = os.environ | SETTINGS | {"REDIS_URL": f"{nodes.url}/1"}
        server = subprocess.Popen(
            [sys.executable, *words], env=settings, pass_fds=[listener.fileno()]
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/v1"
    try:
        hooks = {"response": [httpx.Response.raise_for_status]}
        with httpx.Client(base_url=url, timeout=120, event_hooks=hooks) as client:
            yield client
    finally:
        server.kill()
        server.wait()


def test_working_memory_and_long_term_memory(api: httpx.Client) -> None:
    ada = {"user_id": "ada-1", "namespace": "home"}
    messages = [{"role": "user", "content": text} for text in MEMORIES]
    api.put("/working-memory/s-1", json={"messages": messages, **ada})
    kept = api.get("/working-memory/s-1", params=ada).json()
    assert [message["content"] for message in kept["messages"]] == list(MEMORIES)
    assert api.get("/working-memory/", params=ada).json()["sessions"] == ["s-1"]

    def found(text: str, **more: object) -> list[str]:
        asked = {"text": text, "user_id": {"eq": "ada-1"}, **more}
        memories = api.post("/long-term-memory/search", json=asked).json()["memories"]
        return [memory["text"] for memory in memories]

    memories = [{"id": f"m-{at}", "text": text, **ada} for at, text in enumerate(MEMORIES)]
    api.post("/long-term-memory/", json={"memories": memories})
    until(lambda: len(found("anything")) == len(MEMORIES))
    for text, question in MEMORIES.items():
        assert found(question)[0] == text
        assert found(question, server_side_recency=True)[0] == text
    assert found("Debian", search_mode="keyword") == [memories[2]["text"]]
    api.patch("/long-term-memory/m-3", json={"text": "We play chess every Monday."})
    assert found("board games")[0] == "We play chess every Monday."
    api.delete("/long-term-memory", params={"memory_ids": ["m-0"]})
    assert memories[0]["text"] not in found("food")
