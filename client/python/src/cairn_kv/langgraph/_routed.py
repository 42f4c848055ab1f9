"""The choice of a database for each call, which savers, stores and backends share."""

from __future__ import annotations

import copy
from typing import Self, TypeVar

from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import var_child_runnable_config

from .._runners import Runner
from .._steps import Steps
from .._within import Database, within
from ._branch import Branch
from ._config import KEY, checked, named_by
from ._diffs import Diff, diff
from ._merging import Prefer, Rules, merge

T = TypeVar("T")

_BRANCH_TTL_MS = 3_600_000


class Routed:
    """Works in the database that the run's config names, or else in that of its client."""

    def __init__(self, runner: Runner, require_database: bool) -> None:
        self._runner, self._requires_database = runner, require_database
        self._fixed: Database | None = None

    def database(self, database: int | str) -> Self:
        """A view that works in one database, whatever a config says. It shares the connections."""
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
    ) -> Branch:
        """A branch of the config's database for one run, to be used by `with` or `async with`.

        The end of the block merges it, and an exception forgets it. If the process dies, the
        branch goes after `ttl_ms` without use. `prefer` and `allow_equal` are as in `merge`.
        """
        if self._fixed is not None:
            raise ValueError(
                "A view of one database would not follow a run into its branch. Call branch() on "
                f'the object that the graph has, and name the database as "{KEY}" in the config.'
            )
        self._own_database()
        rules = Rules(prefer, allow_equal)
        return Branch(self._runner, self._database(config), config, name, ttl_ms, rules)

    def merge(self, branch: int | str, *, prefer: Prefer = None, allow_equal: bool = False) -> Diff:
        """Merge a branch into its origin and forget it, or raise `MergeConflictError`.

        `prefer` lets the origin ("ours") or the branch ("theirs") win each conflict. With
        `allow_equal`, two changes with the same result are no conflict, which is wrong for
        counters. The result is the branch's changes, also those that lost.
        """
        return self._runner.run(merge(checked(branch), Rules(prefer, allow_equal)))

    async def amerge(
        self, branch: int | str, *, prefer: Prefer = None, allow_equal: bool = False
    ) -> Diff:
        """`merge` for asyncio."""
        return await self._runner.arun(merge(checked(branch), Rules(prefer, allow_equal)))

    def diff(self, database: int | str, snapshot: str | None = None) -> Diff:
        """The changes of a database since a snapshot, or those of a branch since its fork."""
        return self._runner.run(within(checked(database), diff(snapshot)))

    async def adiff(self, database: int | str, snapshot: str | None = None) -> Diff:
        """`diff` for asyncio."""
        return await self._runner.arun(within(checked(database), diff(snapshot)))

    def _run(self, steps: Steps[T], config: RunnableConfig | None = None) -> T:
        return self._runner.run(self._routed(steps, config))

    async def _arun(self, steps: Steps[T], config: RunnableConfig | None = None) -> T:
        return await self._runner.arun(self._routed(steps, config))

    def _routed(self, steps: Steps[T], config: RunnableConfig | None) -> Steps[T]:
        database = self._database(config)
        # Other servers have no CAIRN.IN, and need none for this.
        is_own = database is None or database == self._own_database()
        return steps if is_own else within(database, steps)

    def _database(self, config: RunnableConfig | None = None) -> Database | None:
        """The database of a call. None stands for that of the client."""
        if self._fixed is not None:
            return self._fixed
        for one in (config, var_child_runnable_config.get()):
            if (database := named_by(one)) is not None:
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
