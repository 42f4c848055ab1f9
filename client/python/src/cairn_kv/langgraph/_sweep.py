"""Checkpoint removal and garbage collection of unreferenced data."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

import ormsgpack

from .._steps import Call, Steps, Word
from ._records import TRIES, Head, Record, fields, present, unpack_writes
from ._thread import CHECKPOINT, ENTRY, TRANSCRIPT, WRITES, Thread, field, parts_of, script
from ._torn import whole_checkpoints
from ._values import NAMES, VALUE, Description, blobs_of, named_by, transcript_of

_SWEEP = script("sweep.lua")
_AT_ONCE = 5000

# Namespace and id.
Id = tuple[str, str]


class Contents(NamedTuple):
    """A thread's contents, excluding blobs."""

    revision: bytes
    members: list[bytes]
    # The index may name further checkpoints, whose writes were torn.
    checkpoints: dict[Id, Record]


def sweep(thread: Thread, choose: Callable[[dict[Id, Record]], set[Id]]) -> Steps[None]:
    """Remove all checkpoints except those that `choose` returns.

    The client computes the live set and a script deletes the rest. If there was a concurrent write,
    the script refuses and the sweep is retried.
    """
    for _ in range(TRIES):
        contents = yield from _contents(thread)
        if not contents.members:
            return
        kept = choose(contents.checkpoints)
        # Writes may precede their checkpoint, so delete only those of removed checkpoints.
        removed = {_id(name) for name in contents.members if name.startswith(CHECKPOINT)} - kept
        members = [name for name in contents.members if _id(name) not in removed]
        needed = yield from _needed(thread, members, {id: contents.checkpoints[id] for id in kept})
        gone = [name for name in (yield Call("HKEYS", thread.data)) if name not in needed]
        unlisted = [name for name in contents.members if name not in needed]
        if (yield from _remove(thread, contents.revision, unlisted, gone)):
            return
    raise RuntimeError(
        f"Thread {thread.thread_id!r} is written to all the time, so it could not be pruned: try "
        "again when it is quiet."
    )


def _contents(thread: Thread) -> Steps[Contents]:
    [revision] = yield from fields(thread, [b"revision"])
    members: list[bytes] = yield Call("ZRANGE", thread.index, 0, -1)
    packed = yield from present(thread, (name for name in members if name.startswith(CHECKPOINT)))
    records = {_id(name): Record.unpack(record) for name, record in packed.items()}
    whole = yield from whole_checkpoints(thread, {id: (id[0], records[id]) for id in records})
    return Contents(revision or b"", members, {id: records[id] for id in whole})


def _needed(thread: Thread, members: list[bytes], kept: dict[Id, Record]) -> Steps[set[bytes]]:
    """Return the fields reachable from these index members, tolerating missing fields."""
    needed = {b"revision", *members}
    tasks = yield from present(thread, (name for name in members if name.startswith(WRITES)))
    described = [write.value for packed in tasks.values() for write in unpack_writes(packed)]
    transcripts: set[Id] = set()
    for (namespace, _), record in kept.items():
        for description in record.values.values():
            described.append(description)
            if (ref := transcript_of(description)) is not None:
                transcripts.add((namespace, ref.transcript_id))
    described += yield from _entries(thread, transcripts, needed)
    names = {name for one in described for name in blobs_of(one)}
    lists = yield from present(thread, (name for name in names if name.startswith(NAMES)))
    return needed | names | named_by(lists)


def _entries(thread: Thread, transcripts: set[Id], needed: set[bytes]) -> Steps[list[Description]]:
    """Return the entry descriptions of transcripts and their ancestors, and extend `needed`."""
    described: list[Description] = []
    seen: set[Id] = set()
    while transcripts:
        namespace, transcript_id = id = transcripts.pop()
        seen.add(id)
        name = field(TRANSCRIPT, *id)
        [packed] = yield from fields(thread, [name])
        if packed is None:
            continue
        head = Head.unpack(packed)
        seqs = range(head.fork_seq + 1, head.last_seq + 1)
        names = [field(ENTRY, namespace, transcript_id, seq) for seq in seqs]
        entries = yield from fields(thread, names)
        described += (ormsgpack.unpackb(entry)[1] for entry in entries if entry is not None)
        needed.update([name], names)
        if head.parent_id is not None and (namespace, head.parent_id) not in seen:
            transcripts.add((namespace, head.parent_id))
    return described


def _remove(
    thread: Thread, revision: bytes, members: list[bytes], gone: list[bytes]
) -> Steps[bool]:
    """Remove index members and fields in batches.

    Referrers are removed before their targets, so no batch leaves a dangling reference.
    """
    gone.sort(
        key=lambda name: (name.startswith(VALUE), name.startswith(NAMES), name[:1] != CHECKPOINT)
    )
    while members or gone:
        words: list[Word] = [revision, len(members), *members, *gone[:_AT_ONCE]]
        if not (yield from _SWEEP.call([thread.data, thread.index], words)):
            return False
        members, gone = [], gone[_AT_ONCE:]
    return True


def keep_latest(checkpoints: dict[Id, Record]) -> set[Id]:
    """The latest checkpoint of each namespace."""
    latest: dict[str, str] = {}
    for namespace, checkpoint_id in checkpoints:
        latest[namespace] = max(checkpoint_id, latest.get(namespace, ""))
    return set(latest.items())


def with_ancestors(
    checkpoints: dict[Id, Record], channels: Mapping[Id, Collection[str]]
) -> set[Id]:
    """Return the given checkpoints plus the ancestors needed to replay their delta channels."""
    seen: set[tuple[Id, str]] = set()
    for start, names in channels.items():
        for channel in names:
            id = start
            while id in checkpoints and (id, channel) not in seen:
                seen.add((id, channel))
                record = checkpoints[id]
                if channel in record.values or record.parent is None:
                    break
                id = id[0], record.parent
    return {*channels, *(id for id, _ in seen)}


def _id(member: bytes) -> Id:
    namespace, checkpoint_id, *_ = parts_of(member)
    return namespace, checkpoint_id
