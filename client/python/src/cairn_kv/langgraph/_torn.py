"""Detects and skips torn writes.

Version 0.1.0 of this package left partial writes when Cairn 0.1 ran out of memory. The caller got
an error, so they are treated as never having happened. The script wrote in this order:

1. the member of the index, which `read.lua` skips if nothing follows;
2. a task's pending writes;
3. the blobs;
4. the record of a checkpoint;
5. each transcript's head, and then its entries.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TypeVar

from .._steps import Steps
from ._records import Head, Record, Stored, SweptError, Write, fetch, fields, look_for, present
from ._thread import ENTRY, TRANSCRIPT, Thread, field
from ._values import NAMES, Description, blobs_of, named_by, transcript_of

K = TypeVar("K")


def whole_checkpoints(thread: Thread, records: Mapping[K, tuple[str, Record]]) -> Steps[set[K]]:
    """Given (namespace, record) pairs, return the keys of those with complete transcripts."""
    ends = [
        (
            key,
            ref.head,
            field(TRANSCRIPT, namespace, ref.transcript_id),
            field(ENTRY, namespace, ref.transcript_id, ref.head),
        )
        for key, (namespace, record) in records.items()
        for ref in map(transcript_of, record.values.values())
        if ref is not None
    ]
    found = yield from present(thread, {name for end in ends for name in end[2:]})
    return records.keys() - {
        key
        for key, seq, head, entry in ends
        if head not in found or (seq > Head.unpack(found[head]).fork_seq and entry not in found)
    }


def without_torn_checkpoints(thread: Thread, found: list[Stored]) -> Steps[list[Stored]]:
    """Return only the completely written checkpoints."""
    records = {at: (stored.namespace, stored.record) for at, stored in enumerate(found)}
    whole = yield from whole_checkpoints(thread, records)
    yield from _still_there(thread, [found[at] for at in records.keys() - whole])
    return [found[at] for at in sorted(whole)]


def with_blobs(
    thread: Thread, found: list[Stored], described: Callable[[list[Stored]], list[Description]]
) -> Steps[tuple[list[Stored], dict[bytes, bytes]]]:
    """Return the checkpoints minus torn pending writes, and the blobs that `described` selects."""
    blobs, missing = yield from look_for(thread, described(found))
    if not missing:
        return found, blobs
    written = [write.value for stored in found for task in stored.tasks for write in task]
    blobs, missing = yield from look_for(thread, written)
    yield from _still_there(thread, found)
    lists = {name: blob for name, blob in blobs.items() if name.startswith(NAMES)}
    missing |= {name for name, blob in lists.items() if named_by({name: blob}) & missing}
    found = [
        stored._replace(tasks=[_whole_writes(task, missing) for task in stored.tasks])
        for stored in found
    ]
    return found, (yield from fetch(thread, described(found)))


def _whole_writes(task: list[Write], missing: set[bytes]) -> list[Write]:
    """Drop a task's results that lack a blob, so that LangGraph reruns the task."""
    # A write's number is its offset within its result, which gives the result's start.
    results = [at - write.number if write.number >= 0 else ~at for at, write in enumerate(task)]
    pairs = list(zip(results, task, strict=True))
    torn = {result for result, write in pairs if not missing.isdisjoint(blobs_of(write.value))}
    return [write for result, write in pairs if result not in torn]


def _still_there(thread: Thread, found: list[Stored]) -> Steps[None]:
    """Distinguish torn from pruned writes: a sweep removes a record before its referents."""
    if None in (yield from fields(thread, [stored.name for stored in found])):
        raise SweptError
