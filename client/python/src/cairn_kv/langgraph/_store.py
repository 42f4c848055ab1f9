"""The stores: what LangGraph calls, over a blocking or an asyncio client."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager

import redis
import redis.asyncio
from langgraph.store.base import BaseStore, IndexConfig, Op, Result, TTLConfig

from .._connect import aconnect, connect
from .._runners import AsyncRunner, BlockingRunner, Runner
from .._steps import ping
from ._deadlines import Deadlines
from ._store_steps import batch
from ._vectors import Vectors


class _Store(BaseStore):
    """All of LangGraph's interface comes down to batches; `_runner` carries their steps out."""

    supports_ttl = True

    def __init__(
        self, runner: Runner, index: IndexConfig | None, ttl: TTLConfig | None, prefix: str
    ) -> None:
        Deadlines.of(ttl)
        self.ttl_config = ttl
        self._runner = runner
        self._prefix = prefix
        self._vectors = None if index is None else Vectors(index, prefix)

    def setup(self) -> None:
        """See that the server answers, and create the index. Its first use would do that too."""
        self._runner.run(ping() if self._vectors is None else self._vectors.create())

    async def asetup(self) -> None:
        """See that the server answers, and create the index. Its first use would do that too."""
        await self._runner.arun(ping() if self._vectors is None else self._vectors.create())

    def batch(self, ops: Iterable[Op]) -> list[Result]:
        """Carry out several operations: first what reads, then what writes."""
        return self._runner.run(batch(self._prefix, self._vectors, ops))

    async def abatch(self, ops: Iterable[Op]) -> list[Result]:
        """Carry out several operations: first what reads, then what writes."""
        return await self._runner.arun(batch(self._prefix, self._vectors, ops))


class CairnStore(_Store):
    """Keeps what LangGraph's agents remember beyond one thread.

    ```python
    with CairnStore.from_conn_string("redis://localhost:6379") as store:
        store.put(("users", "ada"), "likes", {"tea": "green"})
    ```

    Args:
        client: A `redis.Redis` or `redis.RedisCluster`.
        index: For a search by meaning, as `{"dims": 384, "embed": model, "fields": ["text"]}`.
        ttl: When items expire, as `{"default_ttl": minutes, "refresh_on_read": True}`.
        prefix: What the names of all keys begin with.
    """

    def __init__(
        self,
        client: redis.Redis | redis.RedisCluster,
        *,
        index: IndexConfig | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
    ) -> None:
        super().__init__(BlockingRunner(client), index, ttl, prefix)

    @classmethod
    @contextmanager
    def from_conn_string(
        cls,
        conn_string: str,
        *,
        index: IndexConfig | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
    ) -> Iterator[CairnStore]:
        """A store with a client of its own, which is closed in the end."""
        with connect(conn_string) as client:
            yield cls(client, index=index, ttl=ttl, prefix=prefix)


class AsyncCairnStore(_Store):
    """`CairnStore` over an asyncio client.

    It may be made before its event loop runs. Other threads may call its blocking methods.

    Args:
        client: A `redis.asyncio.Redis` or `redis.asyncio.RedisCluster`.
        index, ttl, prefix: As for `CairnStore`.
    """

    def __init__(
        self,
        client: redis.asyncio.Redis | redis.asyncio.RedisCluster,
        *,
        index: IndexConfig | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
    ) -> None:
        super().__init__(AsyncRunner(client), index, ttl, prefix)

    @classmethod
    @asynccontextmanager
    async def from_conn_string(
        cls,
        conn_string: str,
        *,
        index: IndexConfig | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
    ) -> AsyncIterator[AsyncCairnStore]:
        """A store with a client of its own, which is closed in the end."""
        async with aconnect(conn_string) as client:
            yield cls(client, index=index, ttl=ttl, prefix=prefix)
