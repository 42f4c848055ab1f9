"""A per-run branch, scoped to a `with` block."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any, Self

import redis
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.serde.base import SerializerProtocol

from .._databases import fields
from .._runners import Runner
from .._steps import Call, Steps, Word
from .._within import Database, within
from ._config import naming
from ._conflicts import Prefer, Resolve, Rules
from ._diffs import Diff, diff
from ._merging import MERGE_TAG, merge
from ._reembedding import Indexes, start_collecting, stop_collecting


class Branch:
    """A run's private copy of a database. Created by `branch()` on a saver, store or backend.

    ```python
    with checkpointer.branch(config) as run:
        graph.invoke(question, run.config)
    ```
    """

    def __init__(
        self,
        runner: Runner,
        origin: Database | None,
        config: RunnableConfig,
        name: str | None,
        ttl_ms: int,
        rules: Rules,
        serde: SerializerProtocol,
        indexes: Indexes,
    ) -> None:
        self._runner, self._origin, self._config, self._rules = runner, origin, config, rules
        self._name, self._ttl_ms, self._serde, self._indexes = name, ttl_ms, serde, indexes
        self._number: int | None = None
        # Whether the branch has outlived its block, because its merge failed.
        self._is_kept = False
        self._merge_error: Exception | None = None

    @property
    def number(self) -> int:
        """The branch's number, usable wherever a database is expected."""
        if self._number is None:
            raise RuntimeError(
                "This branch exists only within its `with` block, until it is merged or forgotten. "
                "Use the config that it was made from."
            )
        return self._number

    @property
    def config(self) -> RunnableConfig:
        """The config for the run: the given one, with the branch as its database."""
        return naming(self.number, self._config)

    def diff(self) -> Diff:
        """Return the run's changes so far."""
        return self._runner.run(within(self.number, diff(None, self._serde)))

    async def adiff(self) -> Diff:
        """Return the run's changes so far."""
        return await self._runner.arun(within(self.number, diff(None, self._serde)))

    def merge(self, *, prefer: Prefer = None, resolve: Resolve = None) -> Diff:
        """Merge before the block exits, or after a failed merge. A failure keeps the branch."""
        return self._runner.run(self._merge(self._rules_with(prefer, resolve)))

    async def amerge(self, *, prefer: Prefer = None, resolve: Resolve = None) -> Diff:
        """`merge` for asyncio."""
        rules = self._rules_with(prefer, resolve).in_running_loop()
        return await self._runner.arun(self._merge(rules))

    def forget(self) -> None:
        """Discard the run's changes without raising an exception."""
        self._runner.run(self._forget())

    async def aforget(self) -> None:
        """Discard the run's changes without raising an exception."""
        await self._runner.arun(self._forget())

    def __enter__(self) -> Self:
        self._runner.run(self._begin())
        start_collecting(self.number, self._indexes)
        return self

    async def __aenter__(self) -> Self:
        await self._runner.arun(self._begin())
        start_collecting(self.number, self._indexes)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, *_: object) -> None:
        stop_collecting(self._indexes)
        self._runner.run(self._end(error, self._rules))

    async def __aexit__(self, _kind: object, error: BaseException | None, *_: object) -> None:
        stop_collecting(self._indexes)
        await self._runner.arun(self._end(error, self._rules.in_running_loop()))

    def _rules_with(self, prefer: Prefer, resolve: Resolve) -> Rules:
        rules = self._rules
        return replace(rules, prefer=prefer or rules.prefer, resolve=resolve or rules.resolve)

    def _begin(self) -> Steps[None]:
        if self._number is not None and not self._is_kept:
            raise RuntimeError("This branch is in use. Call branch() once for each run.")
        try:
            yield from within(self._origin, self._create())
        except redis.ResponseError as error:
            if not ("BRANCHEXISTS" in str(error) and (yield from self._forget_kept_namesake())):
                raise
            yield from within(self._origin, self._create())

    def _create(self) -> Steps[None]:
        name: list[Word] = [] if self._name is None else ["NAME", self._name]
        self._number = int((yield Call("CAIRN.DB", "BRANCH", "TTL", self._ttl_ms, *name)))
        self._is_kept = False

    def _forget_kept_namesake(self) -> Steps[bool]:
        """Delete the branch with our name if a failed merge left it, so that a retry works."""
        about = yield from within(self._origin, _info())
        number = dict(zip(about["branch_names"], about["branches"], strict=True)).get(self._name)
        if number is None or not (yield Call("CAIRN.IN", number, "EXISTS", _kept_marker(number))):
            return False
        yield Call("CAIRN.IN", number, "CAIRN.DB", "FORGET")
        return True

    def _end(self, error: BaseException | None, rules: Rules) -> Steps[None]:
        if self._number is None:
            return
        if error is not None:
            is_from_merge = self._merge_error and self._merge_error in (error, error.__cause__)
            return (yield from self._keep() if is_from_merge else self._forget())
        try:
            yield from self._merge(rules)
        except Exception:
            yield from self._keep()
            raise

    def _merge(self, rules: Rules) -> Steps[Diff]:
        try:
            merged = yield from merge(self.number, rules, self._indexes)
        except Exception as error:
            self._merge_error = error
            raise
        self._number = None
        return merged

    def _keep(self) -> Steps[None]:
        self._is_kept = True
        if self._name is not None:
            ttl: list[Word] = ["PX", 2 * self._ttl_ms] if self._ttl_ms else []
            with suppress(redis.RedisError):
                yield Call("CAIRN.IN", self.number, "SET", _kept_marker(self.number), "", *ttl)

    def _forget(self) -> Steps[None]:
        number, self._number = self.number, None
        # Best effort: the branch expires anyway, and an error here must not mask the run's.
        with suppress(redis.RedisError):
            yield Call("CAIRN.IN", number, "CAIRN.DB", "FORGET")


def _info() -> Steps[dict[str, Any]]:
    return fields((yield Call("CAIRN.DB", "INFO")))


def _kept_marker(branch: int) -> str:
    """Return the key that marks a kept branch. It has the form of a write ID, which diffs omit."""
    return f"{MERGE_TAG}:write:{branch:032x}"
