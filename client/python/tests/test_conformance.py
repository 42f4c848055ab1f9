"""LangGraph's checkpointer conformance suite."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.checkpoint.conformance import checkpointer_test, validate

from cairn_kv.langgraph import AsyncCairnSaver, CairnSaver


async def passed(name: str, make: Callable[[], BaseCheckpointSaver[str]]) -> int:
    """Assert that a checkpointer passes all tests, and return their number."""

    @checkpointer_test(name=name)
    async def checkpointer() -> AsyncIterator[BaseCheckpointSaver[str]]:
        yield make()

    report = await validate(checkpointer)
    failures = [failure for one in report.results.values() for failure in one.failures or ()]
    assert failures == []
    return sum(one.tests_passed for one in report.results.values())


async def test_all_81_pass_over_asyncio(url: str, prefix: str) -> None:
    async with AsyncCairnSaver.from_conn_string(url, prefix=prefix) as saver:
        assert await passed("asyncio", lambda: saver) == 81


async def test_all_81_pass_over_a_blocking_client(url: str, prefix: str) -> None:
    with CairnSaver.from_conn_string(url, prefix=prefix) as saver:
        assert await passed("blocking", lambda: saver) == 81
