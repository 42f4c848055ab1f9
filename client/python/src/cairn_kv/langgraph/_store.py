"""The stores: what LangGraph calls, over a blocking or an asyncio client."""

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
from ._routed import Routed
from ._store_steps import batch
from ._vectors import Vectors


class _Store(Routed, BaseStore):
    """All of LangGraph's interface comes down to batches; `_runner` carries their steps out."""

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
        """See that the server answers, and create the index. Its first use would do that too."""
        self._runner.run(self._setup())

    async def asetup(self) -> None:
        """See that the server answers, and create the index. Its first use would do that too."""
        await self._runner.arun(self._setup())

    def batch(self, ops: Iterable[Op]) -> list[Result]:
        """Carry out several operations: first what reads, then what writes."""
        return self._run(self._batch(ops))

    async def abatch(self, ops: Iterable[Op]) -> list[Result]:
        """Carry out several operations: first what reads, then what writes."""
        return await self._arun(self._batch(ops))

    def _setup(self) -> Steps[None]:
        if self._vectors is None or (self._requires_database and self._fixed is None):
            return ping()
        return self._routed(self._own(self._vectors).create(), None)

    def _batch(self, ops: Iterable[Op]) -> Steps[list[Result]]:
        return batch(self._prefix, self._vectors and self._own(self._vectors), ops)

    def _own(self, vectors: Vectors) -> Vectors:
        return vectors if self._database() is None else vectors.elsewhere()


class CairnStore(_Store):
    """Keeps what LangGraph's agents remember beyond one thread.

    ```python
    with CairnStore.from_conn_string("redis://localhost:6379") as store:
        store.put(("users", "ada"), "likes", {"tea": "green"})
    ```

    Args:
        client: A `redis.Redis` or `redis.RedisCluster`.
        index: For a search by meaning, as `{"dims": 384, "embed": model, "fields": ["text"]}`.
            With `"approximate": True` many items are searched faster, and a few may be missed.
        ttl: When items expire, as `{"default_ttl": minutes, "refresh_on_read": True}`.
        prefix: What the names of all keys begin with.
        require_database: Refuse a call whose config has no `cairn_database`, instead of using the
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
        """A store with a client of its own, which is closed in the end."""
        with connect(conn_string) as client:
            yield cls(
                client, index=index, ttl=ttl, prefix=prefix, require_database=require_database
            )


class AsyncCairnStore(_Store):
    """`CairnStore` over an asyncio client.

    It may be made before its event loop runs. Other threads may call its blocking methods.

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
        """A store with a client of its own, which is closed in the end."""
        async with aconnect(conn_string) as client:
            yield cls(
                client, index=index, ttl=ttl, prefix=prefix, require_database=require_database
            )
