"""A per-run branch, scoped to a `with` block."""

from __future__ import annotations

from contextlib import suppress
from typing import Self

import redis
from langchain_core.runnables import RunnableConfig

from .._runners import Runner
from .._steps import Call, Steps, Word
from .._within import Database, within
from ._config import naming
from ._diffs import Diff, diff
from ._merging import Prefer, Rules, merge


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
    ) -> None:
        self._runner, self._origin, self._config, self._rules = runner, origin, config, rules
        self._options: list[Word] = ["TTL", ttl_ms, *([] if name is None else ["NAME", name])]
        self._number: int | None = None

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
        return self._runner.run(within(self.number, diff(None)))

    async def adiff(self) -> Diff:
        """Return the run's changes so far."""
        return await self._runner.arun(within(self.number, diff(None)))

    def merge(self, *, prefer: Prefer = None) -> Diff:
        """Merge before the block exits. On `MergeConflictError`, the branch is kept."""
        return self._runner.run(self._merge(prefer))

    async def amerge(self, *, prefer: Prefer = None) -> Diff:
        """Merge before the block exits. On `MergeConflictError`, the branch is kept."""
        return await self._runner.arun(self._merge(prefer))

    def forget(self) -> None:
        """Discard the run's changes without raising an exception."""
        self._runner.run(self._forget())

    async def aforget(self) -> None:
        """Discard the run's changes without raising an exception."""
        await self._runner.arun(self._forget())

    def __enter__(self) -> Self:
        self._runner.run(within(self._origin, self._begin()))
        return self

    async def __aenter__(self) -> Self:
        await self._runner.arun(within(self._origin, self._begin()))
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._runner.run(self._end(has_failed=kind is not None))

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._runner.arun(self._end(has_failed=kind is not None))

    def _begin(self) -> Steps[None]:
        if self._number is not None:
            raise RuntimeError("This branch is in use. Call branch() once for each run.")
        self._number = int((yield Call("CAIRN.DB", "BRANCH", *self._options)))

    def _end(self, *, has_failed: bool) -> Steps[None]:
        if self._number is None:
            return
        if has_failed:
            return (yield from self._forget())
        try:
            yield from self._merge(None)
        except Exception:
            yield from self._forget()
            raise

    def _merge(self, prefer: Prefer) -> Steps[Diff]:
        rules = Rules(prefer or self._rules.prefer, self._rules.allow_equal)
        merged = yield from merge(self.number, rules)
        self._number = None
        return merged

    def _forget(self) -> Steps[None]:
        number, self._number = self.number, None
        # Best effort: the branch expires anyway, and an error here must not mask the run's.
        with suppress(redis.RedisError):
            yield Call("CAIRN.IN", number, "CAIRN.DB", "FORGET")
