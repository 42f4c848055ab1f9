"""Merge conflicts and the rules that resolve them."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from enum import Enum
from inspect import isawaitable
from typing import Any, Literal, NamedTuple

from .._merges import ConflictError
from .._names import as_text
from .._steps import Local, Steps
from ._diffs import Diff
from ._items import Namespace, pack_json, parts_of


class _Missing(Enum):
    MISSING = "MISSING"

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return "MISSING"


MISSING = _Missing.MISSING
"""An absent field or item, as opposed to one that is `None`. It is falsy."""


class FieldConflict(NamedTuple):
    """A field of an item that both the origin (`ours`) and the branch (`theirs`) have changed.

    `path` leads through nested dicts. It is empty if one side deleted the whole item.
    """

    namespace: Namespace
    key: str
    path: tuple[str, ...]
    base: Any
    ours: Any
    theirs: Any

    @classmethod
    def unpack(cls, name: bytes, texts: list[bytes]) -> FieldConflict:
        path, *sides = map(as_text, texts)
        values = (json.loads(text) if text else MISSING for text in sides)
        return cls(*parts_of(name), tuple(json.loads(path)), *values)


Prefer = Literal["ours", "theirs"] | None
Resolve = Callable[[FieldConflict], Any] | None


class MergeConflictError(ConflictError):
    """A branch and its origin have conflicting changes. Nothing was merged; the branch is kept."""

    # The branch's number, for `merge` and `diff`.
    branch: int
    # The branch's side of each conflict.
    conflicts: Diff
    # The conflicting fields of `conflicts.items`.
    fields: list[FieldConflict]


@dataclass(frozen=True)
class Rules:
    """The conflict resolution policy."""

    prefer: Prefer
    allow_equal: bool
    resolve: Resolve
    # The caller's event loop, if any. A blocking client merges in a worker thread.
    loop: asyncio.AbstractEventLoop | None = None

    def __post_init__(self) -> None:
        if self.prefer not in (None, "ours", "theirs"):
            raise ValueError(f"prefer must be 'ours', 'theirs' or None, got {self.prefer!r}.")
        if not (self.resolve is None or callable(self.resolve)):
            raise TypeError(f"resolve must be a function of a FieldConflict, got {self.resolve!r}.")

    def in_running_loop(self) -> Rules:
        return replace(self, loop=asyncio.get_running_loop())

    def resolution(self, conflict: FieldConflict) -> Steps[bytes]:
        """Return the result of `resolve` as JSON, or nothing for `MISSING`."""
        assert self.resolve is not None
        value = self.resolve(conflict)
        if isawaitable(pending := value):
            value = yield Local(lambda: self._wait_for(pending), lambda: pending)
        if value is MISSING:
            return b""
        if not conflict.path and not isinstance(value, Mapping):
            raise TypeError(
                f"One side deleted the item {conflict.namespace} {conflict.key!r}, so resolve must "
                f"return a dict or MISSING, not {type(value).__name__}."
            )
        return pack_json(value)

    def _wait_for(self, pending: Awaitable[Any]) -> Any:
        async def result() -> Any:
            return await pending

        if self.loop is None:
            return asyncio.run(result())
        return asyncio.run_coroutine_threadsafe(result(), self.loop).result()
