"""Runs Strands' storage tests against our backend. `run` unpacks them as `tests`."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Any
from unittest.mock import AsyncMock
from uuid import uuid4

import cairn_kv
import pytest
from cairn_kv.strands import CairnStorage
from strands import Agent
from strands.session import SnapshotSessionManager
from strands.types.exceptions import StorageError
from tests.fixtures.mocked_model_provider import MockedModelProvider
from tests.strands.session import test_snapshot_session_manager as sessions
from tests.strands.storage import test_in_memory_storage as in_memory
from tests.strands.storage import test_storage as namespaces
from tests.strands.storage.search import test_keyword as keywords
from tests.strands.vended_memory_stores.file_memory_store import test_store as memories

from conftest import Nodes

# These depend on more than the `Storage` interface.
LEFT_OUT = {
    "test_skips_keys_where_read_returns_none": "reaches into InMemoryStorage",
    "test_clear": "only InMemoryStorage has clear()",
    "test_namespace_clear_only_clears_prefix": "only InMemoryStorage has clear()",
    "test_namespace_returns_scoped_instance": "wants the class InMemoryStorage",
}

store, temp_dir, bidi_save_event = memories.store, sessions.temp_dir, sessions.bidi_save_event


@pytest.fixture
def storage(started: Nodes) -> Iterator[CairnStorage]:
    with cairn_kv.connect(started.url) as client:
        yield CairnStorage(client, volume=uuid4().hex)


@pytest.fixture
def agenerator() -> Any:
    """Strands' conftest.py has this too, but needs a mock of AWS."""

    async def each(items: list[Any]) -> Any:
        for item in items:
            yield item

    return each


def borrowed(source: Any) -> type:
    """The tests of a module or a class that take a storage. They get the fixture above."""
    is_class, members = inspect.isclass(source), {}
    for name, member in vars(source).items():
        if name.startswith("Test"):
            members[name] = borrowed(member)
        elif not name.startswith("test_"):
            if is_class and name != "storage" and not name.startswith("__"):
                members[name] = member
        elif {"storage", "store"} & inspect.signature(member).parameters.keys():
            if name in LEFT_OUT:
                member = pytest.mark.xfail(reason=LEFT_OUT[name], strict=True)(member)
            members[name] = member if is_class else staticmethod(member)
    return type(source.__name__, (), members)


TestStorage = borrowed(in_memory)
TestNamespaces = borrowed(namespaces)
TestKeywords = borrowed(keywords)
TestMemories = borrowed(memories)
TestSessions = borrowed(sessions)


def test_an_agent_goes_on_after_a_crash(started: Nodes, storage: CairnStorage) -> None:
    def agent() -> Agent:
        model = MockedModelProvider([{"role": "assistant", "content": [{"text": "Green."}]}])
        return Agent(model=model, session_manager=SnapshotSessionManager("chat", storage=storage))

    agent()("Tea?")
    started.crash()
    assert [one["content"][0]["text"] for one in agent().messages] == ["Tea?", "Green."]


async def test_a_strategy_gets_the_view_and_a_refusal_is_a_storage_error(nodes: Nodes) -> None:
    with cairn_kv.connect(nodes.url + "/100") as client:
        strategy = AsyncMock()
        view = CairnStorage(client, search_strategy=strategy).namespace("a")
        await view.write("/b", b"tea")
        strategy.index.assert_awaited_once_with(view, "b", b"tea")
        assert await view.search("tea") is strategy.search.return_value
        client.snapshot("then")
        with client.at("then") as then, pytest.raises(StorageError, match="write 'b'"):
            await CairnStorage(then).write("b", b"")
