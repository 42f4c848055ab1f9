"""A storage backend for Strands Agents."""

from __future__ import annotations

import builtins
import copy
from typing import Self, TypeVar

import redis

try:
    from strands.storage.search import KeywordSearchStrategy, SearchStrategy
    from strands.storage.storage import (
        _NAMESPACED,
        StorageSearchResult,
        _normalize_key,
        _normalize_prefix,
    )
    from strands.types.exceptions import StorageError
except ImportError as error:
    raise ImportError(
        "cairn_kv.strands needs Strands Agents: pip install 'cairn-kv[strands]'"
    ) from error

from ._files import Volume
from ._runners import only_blocking
from ._steps import Steps

__all__ = ["CairnStorage"]

T = TypeVar("T")


class CairnStorage:
    """Stores the sessions, snapshots and memories of Strands agents.

    ```python
    sessions = SnapshotSessionManager("chat", storage=CairnStorage(cairn_kv.connect(url)))
    ```

    Keys follow the rules of Strands' built-in backends. All failures raise `StorageError`.

    Args:
        client: A blocking client, since Strands creates an event loop for each blocking call.
        volume: The name of this key tree. A volume occupies one cluster slot.
        prefix: The prefix of all keys on the server.
        search_strategy: As for Strands' built-in backends. The default scans the whole namespace.
    """

    _namespaced: object = None

    def __init__(
        self,
        client: redis.Redis | redis.RedisCluster,
        *,
        volume: str = "strands",
        prefix: str = "cairn",
        search_strategy: SearchStrategy[CairnStorage] | None = None,
    ) -> None:
        self._runner, self._volume = only_blocking(client), Volume(prefix, volume)
        self._strategy = KeywordSearchStrategy() if search_strategy is None else search_strategy
        self._namespace = ""

    async def write(self, key: str, data: bytes) -> None:
        """Store bytes under a key."""
        await self._run(f"write '{key}'", self._volume.write(self._path(key), bytes(data)))
        try:
            await self._strategy.index(self, _normalize_key(key), data)
        except Exception as error:
            raise StorageError(f"Wrote '{key}' but indexing failed") from error

    async def read(self, key: str) -> bytes | None:
        """Return a key's value, or `None` if it does not exist."""
        path = self._path(key)
        found = await self._run(f"read '{key}'", self._volume.read([path]))
        return found[path].content if found else None

    async def delete(self, key: str) -> None:
        """Delete a key, if it exists."""
        await self._run(f"delete '{key}'", self._volume.delete([self._path(key)]))

    async def list(self, query: str = "") -> builtins.list[str]:
        """List the keys with the prefix `query`, sorted."""
        beginning = self._namespace + _normalize_prefix(query)
        paths = await self._run(f"list '{query}'", self._volume.paths(beginning))
        return [path.removeprefix(self._namespace) for path in paths]

    async def search(self, query: str) -> builtins.list[StorageSearchResult]:
        """Return the search strategy's results, best first."""
        return await self._strategy.search(self, query)

    def namespace(self, prefix: str) -> Self:
        """Return a view of the keys under `prefix`."""
        view = copy.copy(self)
        if folder := _normalize_prefix(prefix).rstrip("/"):
            view._namespace += f"{folder}/"
        # Strands adds no prefix of its own to a storage with this mark.
        view._namespaced = _NAMESPACED
        return view

    def _path(self, key: str) -> str:
        return self._namespace + _normalize_key(key)

    async def _run(self, action: str, steps: Steps[T]) -> T:
        try:
            return await self._runner.arun(steps)
        except redis.RedisError as error:
            raise StorageError(f"Failed to {action}: {error}") from error
