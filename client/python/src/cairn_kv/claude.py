"""A session store for the Claude Agent SDK."""

from __future__ import annotations

import asyncio
from typing import Any
from weakref import WeakValueDictionary

import redis
import redis.asyncio

try:
    import claude_agent_sdk as sdk
except ImportError as error:
    raise ImportError(
        "cairn_kv.claude needs the Claude Agent SDK: pip install 'cairn-kv[claude]'"
    ) from error

from ._runners import runner_for
from ._sessions import Project, Session

__all__ = ["CairnSessionStore"]


class CairnSessionStore(sdk.SessionStore):
    """Stores session transcripts, so that any machine can resume a session.

    ```python
    options = ClaudeAgentOptions(session_store=CairnSessionStore(cairn_kv.aconnect(url)))
    ```

    Args:
        client: A blocking or asyncio redis-py client.
        prefix: The prefix of all keys.
    """

    def __init__(
        self,
        client: redis.Redis | redis.RedisCluster | redis.asyncio.Redis | redis.asyncio.RedisCluster,
        *,
        prefix: str = "cairn",
    ) -> None:
        self._runner, self._prefix = runner_for(client), prefix
        self._turns: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()

    async def append(self, key: sdk.SessionKey, entries: list[sdk.SessionStoreEntry]) -> None:
        """Append entries atomically, skipping those whose `uuid` is already stored."""

        def fold(data: Any, fresh: list[sdk.SessionStoreEntry]) -> Any:
            last = None if data is None else _summary(Session(key["session_id"], 0, data))
            return sdk.fold_session_summary(last, key, fresh)["data"]

        # The SDK expects calls to apply in order, but does not wait for a slow one to finish.
        turn = asyncio.get_running_loop(), key["project_key"], *_transcript(key)
        async with self._turns.setdefault(turn, asyncio.Lock()):
            await self._runner.arun(self._project(key).append(*_transcript(key), entries, fold))

    async def load(self, key: sdk.SessionKey) -> list[sdk.SessionStoreEntry] | None:
        """Return a transcript's entries, or `None` if it has none."""
        return await self._runner.arun(self._project(key).load(*_transcript(key))) or None

    async def list_sessions(self, project_key: str) -> list[sdk.SessionStoreListEntry]:
        """List a project's sessions, each with the server time of its last entry."""
        summaries = await self.list_session_summaries(project_key)
        return [{"session_id": one["session_id"], "mtime": one["mtime"]} for one in summaries]

    async def list_session_summaries(self, project_key: str) -> list[sdk.SessionSummaryEntry]:
        """List a project's sessions with their summaries, without reading transcripts."""
        sessions = await self._runner.arun(Project(self._prefix, project_key).sessions())
        return [*map(_summary, sessions)]

    async def delete(self, key: sdk.SessionKey) -> None:
        """Delete a transcript. Deleting a main transcript also deletes its subagents'."""
        await self._runner.arun(self._project(key).delete(*_transcript(key)))

    async def list_subkeys(self, key: sdk.SessionListSubkeysKey) -> list[str]:
        """List the subpaths of a session's subagents."""
        return await self._runner.arun(self._project(key).subpaths(key["session_id"]))

    def _project(self, key: sdk.SessionListSubkeysKey) -> Project:
        return Project(self._prefix, key["project_key"])


def _transcript(key: sdk.SessionKey) -> tuple[str, str]:
    if key.get("subpath") == "":
        raise ValueError("A subpath cannot be empty. Leave it out for the main transcript.")
    return key["session_id"], key.get("subpath") or ""


def _summary(session: Session) -> sdk.SessionSummaryEntry:
    return {"session_id": session.session_id, "mtime": session.modified_ms, "data": session.summary}
