"""Our session store, under the Claude Agent SDK's conformance tests and its own functions."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any
from uuid import uuid4

import cairn_kv
import claude_agent_sdk as sdk
import pytest
import redis
from cairn_kv.claude import CairnSessionStore
from claude_agent_sdk.testing import run_session_store_conformance

from conftest import Nodes


async def conforms(client: Any) -> None:
    await run_session_store_conformance(lambda: CairnSessionStore(client, prefix=uuid4().hex))


async def test_it_conforms_over_each_kind_of_client(nodes: Nodes) -> None:
    async with cairn_kv.aconnect(nodes.url) as client:
        await conforms(client)
    with redis.Redis.from_url(nodes.url, protocol=2) as blocking:
        await conforms(blocking)


async def test_appends_keep_the_order_of_their_calls(nodes: Nodes) -> None:
    key = {"project_key": "p", "session_id": "s"}
    entries = [{"type": "user", "uuid": str(number)} for number in range(40)]
    with cairn_kv.connect(nodes.url) as client:
        store = CairnSessionStore(client)
        await asyncio.gather(*(store.append(key, [entry]) for entry in entries + entries))
        assert await store.load(key) == entries
        with pytest.raises(ValueError, match="cannot be empty"):
            await store.delete({**key, "subpath": ""})


async def test_the_sdk_reads_renames_forks_and_deletes(nodes: Nodes, tmp_path: Path) -> None:
    session, here = str(uuid4()), {"directory": str(tmp_path)}
    key = {"project_key": sdk.project_key_for_directory(tmp_path), "session_id": session}
    async with cairn_kv.aconnect(nodes.url) as client:
        store, parent = CairnSessionStore(client), None
        for role, text in (("user", "Tea?"), ("assistant", "Green.")):
            entry = {"type": role, "uuid": str(uuid4()), "parentUuid": parent, "sessionId": session}
            await store.append(key, [entry | {"message": {"role": role, "content": text}}])
            parent = entry["uuid"]
        nodes.crash()
        await sdk.rename_session_via_store(store, session, "Drinks", **here)
        [listed] = await sdk.list_sessions_from_store(store, **here)
        assert (listed.summary, listed.first_prompt) == ("Drinks", "Tea?")
        fork = await sdk.fork_session_via_store(store, session, **here)
        await sdk.delete_session_via_store(store, session, **here)
        [listed] = await sdk.list_sessions_from_store(store, **here)
        assert listed.session_id == fork.session_id
        messages = await sdk.get_session_messages_from_store(store, fork.session_id, **here)
        assert [one.message["content"] for one in messages] == ["Tea?", "Green."]
