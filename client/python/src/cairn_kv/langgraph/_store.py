"""LangGraph stores for blocking and asyncio clients."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager

import redis
import redis.asyncio
from langgraph.store.base import BaseStore, IndexConfig, Op, Result, TTLConfig

from .._connect import aconnect, connect
from .._runners import AsyncRunner, BlockingRunner, Runner
from .._steps import Steps, ping
from ._deadlines import Deadlines
from ._reembedding import Indexes, record_use
from ._routed import Routed
from ._store_steps import batch, reembed_all
from ._vectors import Vectors


class _Store(Routed, BaseStore):
    """The shared store implementation. Every operation is a batch that `_runner` executes."""

    supports_ttl = True

    def __init__(
        self,
        runner: Runner,
        index: IndexConfig | None,
        ttl: TTLConfig | None,
        prefix: str,
        require_database: bool,
    ) -> None:
        Deadlines.of(ttl)
        self.ttl_config = ttl
        Routed.__init__(self, runner, require_database)
        self._prefix = prefix
        self._vectors = None if index is None else Vectors(index, prefix)

    def setup(self) -> None:
        """Check connectivity and create the index, which is otherwise created on first use."""
        self._runner.run(self._setup())

    async def asetup(self) -> None:
        """Check connectivity and create the index, which is otherwise created on first use."""
        await self._runner.arun(self._setup())

    def batch(self, ops: Iterable[Op]) -> list[Result]:
        """Execute a batch of operations: reads first, then writes."""
        return self._run(self._batch(ops))

    async def abatch(self, ops: Iterable[Op]) -> list[Result]:
        """Execute a batch of operations: reads first, then writes."""
        return await self._arun(self._batch(ops))

    def reembed(self, namespace_prefix: tuple[str, ...] = ()) -> int:
        """Embed all items that have vectors with this store's model, and return their number."""
        return self._run(self._reembed(namespace_prefix))

    async def areembed(self, namespace_prefix: tuple[str, ...] = ()) -> int:
        """Embed all items that have vectors with this store's model, and return their number."""
        return await self._arun(self._reembed(namespace_prefix))

    def _reembed(self, namespace: tuple[str, ...]) -> Steps[int]:
        return reembed_all(self._prefix, self._vectors and self._own(self._vectors), namespace)

    def _setup(self) -> Steps[None]:
        if self._vectors is None or (self._requires_database and self._fixed is None):
            return ping()
        return self._routed(self._own(self._vectors).create(), None)

    def _batch(self, ops: Iterable[Op]) -> Steps[list[Result]]:
        record_use(self._database(), self._indexes())
        return batch(self._prefix, self._vectors and self._own(self._vectors), ops)

    def _indexes(self) -> Indexes:
        return {} if self._vectors is None else {self._prefix: self._vectors}

    def _own(self, vectors: Vectors) -> Vectors:
        return vectors if self._database() is None else vectors.elsewhere()


class CairnStore(_Store):
    """A LangGraph store for long-term memory shared across threads.

    ```python
    with CairnStore.from_conn_string("redis://localhost:6379") as store:
        store.put(("users", "ada"), "likes", {"tea": "green"})
    ```

    Args:
        client: A `redis.Redis` or `redis.RedisCluster`.
        index: Enables semantic search, as `{"dims": 384, "embed": model, "fields": ["text"]}`.
            `"approximate": True` speeds up large stores at some cost in recall.
        ttl: Item expiry, as `{"default_ttl": minutes, "refresh_on_read": True}`.
        prefix: The prefix of all keys.
        require_database: Reject a call whose config has no `cairn_database`, instead of using the
            client's database.
    """

    def __init__(
        self,
        client: redis.Redis | redis.RedisCluster,
        *,
        index: IndexConfig | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
        require_database: bool = False,
    ) -> None:
        super().__init__(BlockingRunner(client), index, ttl, prefix, require_database)

    @classmethod
    @contextmanager
    def from_conn_string(
        cls,
        conn_string: str,
        *,
        index: IndexConfig | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
        require_database: bool = False,
    ) -> Iterator[CairnStore]:
        """Yield a store with its own client, which is closed on exit."""
        with connect(conn_string) as client:
            yield cls(
                client, index=index, ttl=ttl, prefix=prefix, require_database=require_database
            )


class AsyncCairnStore(_Store):
    """`CairnStore` for an asyncio client.

    It can be created before its event loop starts. Other threads may call its blocking methods.

    Args:
        client: A `redis.asyncio.Redis` or `redis.asyncio.RedisCluster`.
        index, ttl, prefix, require_database: As for `CairnStore`.
    """

    def __init__(
        self,
        client: redis.asyncio.Redis | redis.asyncio.RedisCluster,
        *,
        index: IndexConfig | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
        require_database: bool = False,
    ) -> None:
        super().__init__(AsyncRunner(client), index, ttl, prefix, require_database)

    @classmethod
    @asynccontextmanager
    async def from_conn_string(
        cls,
        conn_string: str,
        *,
        index: IndexConfig | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
        require_database: bool = False,
    ) -> AsyncIterator[AsyncCairnStore]:
        """Yield a store with its own client, which is closed on exit."""
        async with aconnect(conn_string) as client:
            yield cls(
                client, index=index, ttl=ttl, prefix=prefix, require_database=require_database
            )
