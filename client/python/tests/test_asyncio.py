"""The asyncio client. The blocking client's tests cover the shared logic."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import numpy as np
import pytest
import redis

import cairn_kv
from cairn_kv import AsyncClient, AsyncModel, Client, Model


@pytest.fixture(params=["near", "far"])
async def cairn(
    request: pytest.FixtureRequest, near_url: str, far_url: str
) -> AsyncIterator[AsyncClient]:
    is_near = request.param == "near"
    async with cairn_kv.aconnect(f"{near_url if is_near else far_url}/7001") as client:
        assert await client.reads_in_place() == is_near
        yield client
        await client.forget()


def test_no_method_is_missing() -> None:
    def public(kind: type) -> set[str]:
        return {name for name in dir(kind) if not name.startswith("_")}

    assert public(Client) - public(redis.Redis) <= public(AsyncClient)
    assert public(Model) == public(AsyncModel)


async def test_snapshots_and_branches_have_their_own_arrays(cairn: AsyncClient) -> None:
    await cairn.put_array("a", np.arange(2))
    await cairn.snapshot("before")
    async with await cairn.branch() as branch, await cairn.at("before") as before:
        await branch.put_array("a", np.arange(3))
        assert (await branch.diff(cairn)).changed == {b"a"}
        await cairn.adopt(branch)
        assert [(await one.array("a")).size for one in (before, cairn)] == [2, 3]
        assert len([one async for one in cairn.databases()]) >= 2
    await cairn.rollback("before")
    assert not await cairn.diff("before")


async def test_a_cancelled_draft_leaves_its_key_alone(cairn: AsyncClient) -> None:
    async def write(data: bytes, *, is_cancelled: bool) -> None:
        async with cairn.write_artifact("file", len(data)) as draft:
            draft.buffer[:] = data
            if is_cancelled:
                asyncio.current_task().cancel()
            await asyncio.sleep(0)

    await write(b"old", is_cancelled=False)
    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(write(b"new", is_cancelled=True))
    with await cairn.artifact("file") as file:
        assert file.buffer == b"old"
