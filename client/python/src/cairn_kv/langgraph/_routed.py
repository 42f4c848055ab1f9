"""Per-call database routing, shared by savers, stores and backends."""

from __future__ import annotations

import copy
from typing import Self, TypeVar

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer

from .._runners import Runner
from .._steps import Steps
from .._within import Database, within
from ._branch import Branch
from ._config import KEY, checked, database_of
from ._conflicts import Prefer, Resolve, Rules
from ._diffs import Diff, diff
from ._merging import merge
from ._reembedding import Indexes

T = TypeVar("T")

_BRANCH_TTL_MS = 3_600_000


class Routed:
    """Routes calls to the database in the run's config, defaulting to the client's."""

    def __init__(self, runner: Runner, require_database: bool) -> None:
        self._runner, self._requires_database = runner, require_database
        self._fixed: Database | None = None

    def database(self, database: int | str) -> Self:
        """Return a view bound to one database, regardless of configs. It shares connections."""
        view = copy.copy(self)
        view._fixed = checked(database)
        return view

    def branch(
        self,
        config: RunnableConfig,
        *,
        name: str | None = None,
        ttl_ms: int = _BRANCH_TTL_MS,
        prefer: Prefer = None,
        allow_equal: bool = False,
        resolve: Resolve = None,
    ) -> Branch:
        """Branch the config's database for one run. Use in `with` or `async with`.

        The branch is merged on normal exit and discarded on an exception. If the merge fails or the
        process crashes, it is kept until it has been idle for `ttl_ms`. `prefer`, `allow_equal` and
        `resolve` are as in `merge`.
        """
        if self._fixed is not None:
            raise ValueError(
                "A view of one database would not follow a run into its branch. Call branch() on "
                f'the object that the graph has, and name the database as "{KEY}" in the config.'
            )
        self._own_database()
        origin, rules = self._database(config), Rules(prefer, allow_equal, resolve)
        return Branch(
            self._runner, origin, config, name, ttl_ms, rules, self._serializer(), self._indexes()
        )

    def merge(
        self,
        branch: int | str,
        *,
        prefer: Prefer = None,
        allow_equal: bool = False,
        resolve: Resolve = None,
    ) -> Diff:
        """Merge a branch into its origin and delete it, or raise `MergeConflictError` and keep it.

        Items merge by field. `resolve` receives a `FieldConflict` for each field that both sides
        changed and returns its value, or `MISSING` to remove it. It may be called again if the
        origin changes meanwhile. `prefer` resolves conflicts in favor of the origin ("ours") or the
        branch ("theirs"); together with `resolve`, only those of threads and files. With
        `allow_equal`, identical results do not conflict; this is unsafe for counters. Returns the
        branch's changes, including those that lost a conflict.
        """
        rules = Rules(prefer, allow_equal, resolve)
        return self._runner.run(merge(checked(branch), rules, self._indexes()))

    async def amerge(
        self,
        branch: int | str,
        *,
        prefer: Prefer = None,
        allow_equal: bool = False,
        resolve: Resolve = None,
    ) -> Diff:
        """`merge` for asyncio. `resolve` may be a coroutine function."""
        rules = Rules(prefer, allow_equal, resolve).in_running_loop()
        return await self._runner.arun(merge(checked(branch), rules, self._indexes()))

    def diff(self, database: int | str, snapshot: str | None = None) -> Diff:
        """Return a database's changes since a snapshot, or a branch's since its fork."""
        return self._runner.run(within(checked(database), diff(snapshot, self._serializer())))

    async def adiff(self, database: int | str, snapshot: str | None = None) -> Diff:
        """`diff` for asyncio."""
        return await self._runner.arun(
            within(checked(database), diff(snapshot, self._serializer()))
        )

    def _serializer(self) -> SerializerProtocol:
        """Return the serializer for a diff's messages. This one constructs only safe types."""
        return JsonPlusSerializer(allowed_msgpack_modules=None)

    def _indexes(self) -> Indexes:
        """Return the indexes with which a merge can embed items again."""
        return {}

    def _run(self, steps: Steps[T], config: RunnableConfig | None = None) -> T:
        return self._runner.run(self._routed(steps, config))

    async def _arun(self, steps: Steps[T], config: RunnableConfig | None = None) -> T:
        return await self._runner.arun(self._routed(steps, config))

    def _routed(self, steps: Steps[T], config: RunnableConfig | None) -> Steps[T]:
        database = self._database(config)
        # Avoid CAIRN.IN for the client's own database, so that other servers work too.
        is_own = database is None or database == self._own_database()
        return steps if is_own else within(database, steps)

    def _database(self, config: RunnableConfig | None = None) -> Database | None:
        """Resolve a call's database. None means the client's."""
        if self._fixed is not None:
            return self._fixed
        if (database := database_of(config)) is not None:
            return database
        if self._requires_database:
            raise ValueError(
                f'This call names no database. Pass config={{"configurable": {{"{KEY}": "..."}}}}, '
                'or outside a run use the view .database("...").'
            )
        return None

    def _own_database(self) -> object:
        pool = getattr(self._runner.client, "connection_pool", None)
        if pool is None:
            raise TypeError(
                "A client of Redis Cluster cannot choose a database. Use cairn_kv.connect() with "
                "several hosts: each node reaches all databases."
            )
        return pool.connection_kwargs.get("db") or 0
