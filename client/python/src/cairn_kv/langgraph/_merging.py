"""Branch merges at the granularity of items, threads and files.

The server merges by key and field. On its own, it would treat an item as one string, report a
conflict between two runs that only read an item with a TTL, and mix two versions of a thread.
`merge.lua` therefore runs before and after the server's merge, in the same transaction.
"""

from __future__ import annotations

import random
import time
from itertools import chain
from typing import Any, NamedTuple

import redis

from .._databases import fields
from .._repeats import CONNECTION_ERRORS, REFUSALS, OutcomeUnknownError
from .._scripts import WRITE_ID_MS, write_id
from .._steps import Call, Pipeline, Steps, Word, pause, raise_errors
from .._within import Database, within
from ._conflicts import FieldConflict, MergeConflictError, Rules
from ._diffs import Changes, Diff, changes, item_of
from ._reembedding import Indexes, reembed
from ._thread import script

MERGE_TAG = "cairn:{merge}"

_SOURCE = script("merge_fields.lua").source + script("merge.lua").source
_TRIES = 3
_PAUSE_S = 1
_CONFLICTS_SHOWN = 5
# A resolution is repeated, after a random backoff, if the origin changes its field meanwhile.
_ROUNDS_MAX = 100
_BACKOFF_MAX_S = 30


class _Result(NamedTuple):
    """The result of one merge transaction."""

    is_merged: bool
    # The keys of the items whose fields were combined.
    combined: list[bytes]
    # The unresolved conflicts: items' fields by ID, units' keys, and all other keys.
    fields: dict[bytes, FieldConflict]
    units: set[bytes]
    others: set[bytes]


def merge(branch: Database, rules: Rules, indexes: Indexes) -> Steps[Diff]:
    """Merge a branch into its origin and delete it."""
    about = fields((yield Call("CAIRN.IN", branch, "CAIRN.DB", "INFO")))
    number, origin = about["db"], about.get("merges_into", -1)
    if origin < 0:
        raise ValueError(
            f"{branch!r} cannot be merged: it is not a branch, its origin is gone, or it was made "
            "by a server without merges."
        )
    changed = yield from within(number, changes(None))
    result = yield from within(origin, _Merge(origin, number, changed.matching, rules).run())
    if not result.is_merged:
        raise _conflict_error(number, changed, result)
    for root, name in filter(None, map(item_of, result.combined)):
        yield from within(origin, reembed(indexes, root, name))
    return changed.diff()


class _Merge:
    """The attempts to merge one branch."""

    def __init__(self, origin: int, branch: int, keys: list[bytes], rules: Rules) -> None:
        self._origin, self._branch, self._keys, self._rules = origin, branch, keys, rules
        self._resolutions: dict[bytes, bytes] = {}

    def run(self) -> Steps[_Result]:
        rules = self._rules
        result = yield from self._transaction()
        if rules.resolve is None:
            # With a side, the server merges whatever the script says. So it gets one only after the
            # script has run without error, and never when a resolution could be out of date.
            if rules.prefer and not result.is_merged:
                return (yield from self._transaction(rules.prefer.upper()))
            return result
        for attempt in range(_ROUNDS_MAX):
            if not result.fields or result.others or not all(map(item_of, result.units)):
                break
            started = time.monotonic()
            for conflict_id, conflict in result.fields.items():
                self._resolutions[conflict_id] = yield from rules.resolution(conflict)
            result = yield from self._transaction()
            if result.fields:
                # A round takes longer with more rivals or a slower function, so scale by it.
                window_s = (time.monotonic() - started) * 2 ** min(attempt + 1, 5)
                yield pause(random.uniform(0, min(window_s, _BACKOFF_MAX_S)))
                result = yield from self._transaction()
        return result

    def _transaction(self, *side: str) -> Steps[_Result]:
        rules, receipt = self._rules, write_id(MERGE_TAG)
        words: list[Word] = [self._origin, self._branch, WRITE_ID_MS, rules.prefer or ""]
        words += [int(rules.allow_equal), int(rules.resolve is not None or not rules.prefer)]
        words += [len(self._resolutions), *chain(*self._resolutions.items()), *self._keys]
        options = [*side, *(["ALLOWEQUAL"] if rules.allow_equal else [])]
        calls = [
            # Send the source: NOSCRIPT would not abort the rest of the transaction.
            Call("EVAL", _SOURCE, 1, receipt, "before", *words),
            Call("CAIRN.DB", "MERGE", self._branch, *options, "DRYRUN"),
            Call("CAIRN.DB", "MERGE", self._branch, *options, "FORGET"),
            Call("EVAL", _SOURCE, 1, receipt, "after", *words),
        ]
        replies = yield from _commit(calls, receipt)
        # Without the replies, any item may have been combined.
        return _result(*replies) if replies else _Result(True, self._keys, {}, set(), set())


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


def _result(before: Any, dry_run: Any, merged: Any, after: Any) -> _Result:
    if not isinstance(merged, Exception):
        if error := next((one for one in (before, after) if isinstance(one, Exception)), None):
            raise OutcomeUnknownError(
                f"The branch was merged, but its items were not put in order ({error}). Put them "
                "again, as a user who may execute all commands for keys and scripts."
            ) from error
        combined = [key for key, outcome, _ in before[1] if outcome == b"combined"]
        return _Result(True, combined, {}, set(), set())
    raise_errors([dry_run, before, after])
    if "CONFLICT " not in str(merged):
        raise merged
    handled, outcomes = before
    units = {key: conflicts for key, outcome, conflicts in outcomes if outcome == b"conflict"}
    by_id = {
        conflict_id: FieldConflict.unpack(item[1], texts)
        for key, conflicts in units.items()
        if (item := item_of(key))
        for conflict_id, *texts in conflicts
    }
    others = {key for key, *_ in fields(dry_run)["conflicts"]} - set(handled)
    return _Result(False, [], by_id, set(units), others)


def _conflict_error(branch: int, changed: Changes, result: _Result) -> MergeConflictError:
    conflicts = changed.diff_of(result.units | result.others)
    shown = ", ".join(str(conflicts).splitlines()[:_CONFLICTS_SHOWN])
    paths = [repr(".".join(one.path)) for one in result.fields.values() if one.path]
    where = f" (fields: {', '.join(paths[:_CONFLICTS_SHOWN])})" if paths else ""
    error = MergeConflictError(
        f"Nothing was merged. The branch has {shown}, and the origin has changed there too{where}. "
        f'The branch is kept: call merge({branch}) with prefer="ours" or "theirs", or with a '
        "function as `resolve` for the fields of items."
    )
    error.branch, error.conflicts, error.fields = branch, conflicts, list(result.fields.values())
    return error
