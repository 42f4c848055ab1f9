"""Branch merges at the granularity of items, threads and files.

The server merges by key and field. On its own, it would report a conflict between two runs that
only read an item with a TTL, and `prefer` would mix two versions of a thread. `merge.lua` therefore
runs before and after the server's merge, in the same transaction.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Literal

import redis

from .._databases import fields
from .._merges import ConflictError
from .._repeats import CONNECTION_ERRORS, REFUSALS, OutcomeUnknownError
from .._scripts import WRITE_ID_MS, write_id
from .._steps import Call, Pipeline, Steps, Word, pause, raise_errors
from .._within import Database, within
from ._diffs import Changes, Diff, Unit, changes
from ._thread import script

_MERGE = script("merge.lua")
_TRIES = 3
_PAUSE_S = 1
_CONFLICTS_SHOWN = 5

Prefer = Literal["ours", "theirs"] | None


class MergeConflictError(ConflictError):
    """A branch and its origin have conflicting changes. Nothing was merged."""

    # The branch's side of each conflict.
    conflicts: Diff


@dataclass(frozen=True)
class Rules:
    """The conflict resolution policy."""

    prefer: Prefer
    allow_equal: bool

    def __post_init__(self) -> None:
        if self.prefer not in (None, "ours", "theirs"):
            raise ValueError(f"prefer must be 'ours', 'theirs' or None, got {self.prefer!r}.")

    def options(self) -> list[str]:
        side = [self.prefer.upper()] if self.prefer else []
        return side + (["ALLOWEQUAL"] if self.allow_equal else [])


def merge(branch: Database, rules: Rules) -> Steps[Diff]:
    """Merge a branch into its origin and delete it."""
    about = fields((yield Call("CAIRN.IN", branch, "CAIRN.DB", "INFO")))
    number, origin = about["db"], about.get("merges_into", -1)
    if origin < 0:
        raise ValueError(
            f"{branch!r} cannot be merged: it is not a branch, its origin is gone, or it was made "
            "by a server without merges."
        )
    changed = yield from within(number, changes(None))
    # This key is written in the branch, so it exists in the origin if and only if the merge ran.
    receipt = write_id("cairn:{merge}")
    words: list[Word] = [origin, number, WRITE_ID_MS, rules.prefer or "", int(rules.allow_equal)]
    units = changed.units.values()
    before = [word for unit in units for word in (*_place(unit), *_base(unit))]
    after = [word for unit in units for word in _place(unit)]
    calls = [
        # Send the source: NOSCRIPT would not abort the rest of the transaction.
        Call("EVAL", _MERGE.source, 1, receipt, "before", *words, *before),
        Call("CAIRN.DB", "MERGE", number, *rules.options(), "DRYRUN"),
        Call("CAIRN.DB", "MERGE", number, *rules.options(), "FORGET"),
        Call("EVAL", _MERGE.source, 1, receipt, "after", *words, *after),
    ]
    if (replies := (yield from within(origin, _commit(calls, receipt)))) is not None:
        _judge(changed, *replies)
    return changed.diff()


def _commit(calls: list[Call], receipt: str) -> Steps[list[Any] | None]:
    """Return the transaction's replies, or None if an earlier attempt already merged."""
    for _ in range(_TRIES):
        try:
            return (yield from _attempt(calls, receipt))
        except CONNECTION_ERRORS + REFUSALS as error:
            last = error
        yield pause(_PAUSE_S)
    raise OutcomeUnknownError(
        f"A merge got no reply ({last}). The origin has all of the branch's changes or none: look "
        "for one of them when the server is back."
    ) from last


def _attempt(calls: list[Call], receipt: str) -> Steps[list[Any] | None]:
    try:
        replies: list[Any] = yield Pipeline(calls, is_transaction=True)
    except redis.ResponseError:
        if (yield Call("EXISTS", receipt)):
            return None
        raise
    # The client itself may have sent the transaction twice.
    is_repeated = isinstance(replies[2], Exception) and (yield Call("EXISTS", receipt))
    return None if is_repeated else replies


def _judge(changed: Changes, before: Any, trial: Any, merged: Any, after: Any) -> None:
    if not isinstance(merged, Exception):
        if isinstance(after, Exception):
            raise OutcomeUnknownError(
                f"The branch was merged, but its items were not put in order ({after}). Put them "
                "again, as a user who may execute all commands for keys and scripts."
            ) from after
        return
    raise_errors([trial, before])
    if not str(merged).partition("CONFLICT ")[1]:
        raise merged
    conflicts = changed.diff_of({key for key, *_ in fields(trial)["conflicts"]})
    shown = ", ".join(str(conflicts).splitlines()[:_CONFLICTS_SHOWN])
    error = MergeConflictError(
        f"Nothing was merged. The branch has {shown}, and the origin has changed there too. Run "
        'again in a new branch, or let one side win with prefer="ours" or "theirs".'
    )
    error.conflicts = conflicts
    raise error


def _place(unit: Unit) -> list[Word]:
    return [unit.kind, unit.name, *_counted(unit.keys), *_counted(unit.lists)]


def _base(unit: Unit) -> list[Word]:
    """Encode a unit's old parts, each prefixed with a count that is 0 if it is unchanged."""
    main, deadline = ([one.old or b""] if one else [] for one in (unit.main, unit.deadline))
    vectors = [word or b"" for one in unit.vectors for word in (one.part, one.old)]
    return [*_counted(main), *_counted(vectors), *_counted(deadline)]


def _counted(words: Sequence[Word]) -> Iterator[Word]:
    yield len(words)
    yield from words
