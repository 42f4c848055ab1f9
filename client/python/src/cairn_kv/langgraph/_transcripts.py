"""Transcripts: message lists that checkpoints reference by pointer.

The graph passes each entry to `put` once, under the contract of LangGraph's `_TranscriptWrite`.
`plan` validates a put against that contract and the stored state. The write script then verifies
that the state has not changed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import ormsgpack
from langgraph.checkpoint.base import ChannelVersions, TranscriptConflictError
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.types import (
    _Transcript,
    _TranscriptEntry,
    _TranscriptRef,
    _TranscriptWrite,
)

from .._steps import Steps
from ._checkpoints import Place
from ._records import Head, Record, SweptError, fetch, fields
from ._thread import CHECKPOINT, ENTRY, TRANSCRIPT, Thread, field
from ._values import Description, Encoder, restore, transcript_of


class Plan(NamedTuple):
    """The transcript fields to write, and the expected values that guard the write."""

    expected: dict[bytes, bytes]
    fields: dict[bytes, bytes]
    described: list[Description]


class Put(NamedTuple):
    """The transcript-related part of a put."""

    parent: Place
    checkpoint_id: str
    writes: Mapping[str, _TranscriptWrite]
    new_versions: ChannelVersions

    def name(self, transcript_id: str) -> bytes:
        return field(TRANSCRIPT, self.parent.namespace, transcript_id)


def written(values: Mapping[str, Any]) -> dict[str, _TranscriptWrite]:
    """Extract the transcript writes. A bare pointer is a write without entries."""
    return {
        channel: _TranscriptWrite(value.transcript_id, value.head, value.head)
        if isinstance(value, _TranscriptRef)
        else value
        for channel, value in values.items()
        if isinstance(value, _TranscriptWrite | _TranscriptRef)
    }


def plan(put: Put, encoder: Encoder) -> Steps[Plan | None]:
    """Return the write plan, or `None` if this put is already stored."""
    _check_message_ids(put.writes)
    thread, namespace, parent_id = put.parent
    own = field(CHECKPOINT, namespace, put.checkpoint_id)
    above = field(CHECKPOINT, namespace, parent_id or "")
    ids = {write.transcript_id for write in put.writes.values()}
    ids |= {write.parent_transcript_id for write in put.writes.values()} - {None}  # type: ignore[arg-type]
    names = [own, above, *map(put.name, ids)]
    stored = dict(zip(names, (yield from fields(thread, names)), strict=True))
    if (replayed := stored[own]) is not None:
        yield from _check_replay(put, Record.unpack(replayed))
        return None
    parent_heads = _pointers(put, stored[above])
    heads = {id: Head.unpack(packed) for id in ids if (packed := stored[put.name(id)]) is not None}
    changed = Plan({own: b""}, {}, [])
    for channel, write in put.writes.items():
        name = put.name(write.transcript_id)
        if name in changed.expected:
            raise _broken(write, "is written twice in one put")
        head = _next_head(write, heads, parent_heads, channel in put.new_versions)
        changed.expected[name] = stored[name] or b""
        changed.fields[name] = head.pack()
        for entry in write.entries:
            description = encoder.whole(entry.value)
            changed.described.append(description)
            packed = ormsgpack.packb([entry.message_id, description])
            changed.fields[field(ENTRY, namespace, write.transcript_id, entry.seq)] = packed
    return changed


def read(
    thread: Thread, serde: SerializerProtocol, namespace: str, ref: _TranscriptRef
) -> Steps[_Transcript]:
    """Read the entries up to `ref.head`, including those inherited from ancestors."""
    transcript_id: str | None = ref.transcript_id
    until = ref.head
    later = False
    names: list[bytes] = []
    while transcript_id is not None:
        [packed] = yield from fields(thread, [field(TRANSCRIPT, namespace, transcript_id)])
        if packed is None:
            raise ValueError(f"transcript {transcript_id} is not stored in this thread")
        head = Head.unpack(packed)
        if transcript_id == ref.transcript_id:
            later = head.last_seq > max(ref.head, head.fork_seq)
        seqs = range(head.fork_seq + 1, min(until, head.last_seq) + 1)
        names = [field(ENTRY, namespace, transcript_id, seq) for seq in seqs] + names
        transcript_id, until = head.parent_id, min(until, head.fork_seq)
    if len(names) != ref.head:
        raise ValueError(f"transcript {ref.transcript_id} has {len(names)} entries, not {ref.head}")
    packed_entries = yield from fields(thread, names)
    if None in packed_entries:
        raise SweptError
    stored = [ormsgpack.unpackb(entry) for entry in packed_entries if entry is not None]
    blobs = yield from fetch(thread, [description for _, description in stored])
    entries = [
        _TranscriptEntry(seq, message_id, restore(serde, description, blobs))
        for seq, (message_id, description) in enumerate(stored, 1)
    ]
    return _Transcript(ref.transcript_id, entries, later)


def _next_head(
    write: _TranscriptWrite, heads: dict[str, Head], parent_heads: dict[str, int], versioned: bool
) -> Head:
    """Validate a write and return the resulting transcript head."""
    if write.entries and not versioned:
        raise _broken(write, "has entries on a channel without a new version")
    if (write.parent_transcript_id is None) != (write.fork_seq is None):
        raise _broken(write, "needs both parent_transcript_id and fork_seq, or neither")
    head = heads.get(write.transcript_id)
    if head is None:
        head = _new_head(write, heads, parent_heads, versioned)
    elif write.parent_transcript_id is not None and head[:2] != (
        write.parent_transcript_id,
        write.fork_seq,
    ):
        raise _broken(write, "forked off elsewhere than this write says")
    elif not versioned:
        if write.base != write.head or not 0 <= write.head <= head.last_seq:
            raise _broken(write, f"has no entry {write.head} that the pointer could be carried to")
        return head
    elif write.transcript_id not in parent_heads:
        raise _broken(write, "is not what the parent checkpoint points at")
    elif write.base != parent_heads[write.transcript_id]:
        expected = parent_heads[write.transcript_id]
        raise _broken(
            write, f"continues after {write.base}, the parent checkpoint ends at {expected}"
        )
    seqs = [entry.seq for entry in write.entries]
    if write.head < write.base or seqs != list(range(write.base + 1, write.head + 1)):
        raise _broken(write, f"needs the entries {write.base + 1} to {write.head}, got {seqs}")
    if seqs and seqs[0] <= head.last_seq:
        raise TranscriptConflictError(
            f"Transcript {write.transcript_id} has an entry {seqs[0]} already: somebody else "
            "appended to it. Read the thread again, then append after its last entry or fork."
        )
    return head._replace(last_seq=max(head.last_seq, write.head))


def _new_head(
    write: _TranscriptWrite, heads: dict[str, Head], parent_heads: dict[str, int], versioned: bool
) -> Head:
    """The head of a transcript that this write creates, before its entries."""
    if not versioned:
        raise _broken(write, "is not stored, so no pointer can be carried to it")
    fork = write.fork_seq or 0
    if write.parent_transcript_id is not None:
        parent = heads.get(write.parent_transcript_id)
        if parent is None or not 0 <= fork <= parent.last_seq:
            raise _broken(write, f"forks off at an entry {fork} that is not stored")
        if parent_heads.get(write.parent_transcript_id, -1) < fork:
            raise _broken(
                write, f"forks off at {fork}, beyond what the parent checkpoint points at"
            )
    if write.base != fork:
        raise _broken(write, f"is new and must begin after {fork}, not after {write.base}")
    return Head(write.parent_transcript_id, fork, fork)


def _pointers(put: Put, packed: bytes | None) -> dict[str, int]:
    """Return a checkpoint's transcript heads for the channels of this put."""
    values = Record.unpack(packed).values if packed is not None else {}
    refs = [transcript_of(values.get(channel)) for channel in put.writes]
    return {ref.transcript_id: ref.head for ref in refs if ref is not None}


def _check_message_ids(writes: Mapping[str, _TranscriptWrite]) -> None:
    for write in writes.values():
        for entry in write.entries:
            if not (isinstance(entry.message_id, str) and entry.message_id):
                raise _broken(write, f"needs a message_id for its entry {entry.seq}")


def _check_replay(put: Put, record: Record) -> Steps[None]:
    """Reject a repeated put that differs from the stored checkpoint."""
    for channel, write in put.writes.items():
        if transcript_of(record.values.get(channel)) != (write.transcript_id, write.head):
            raise _broken(write, f"is not what checkpoint {put.checkpoint_id} points at")
        names = [
            field(ENTRY, put.parent.namespace, write.transcript_id, entry.seq)
            for entry in write.entries
        ]
        stored = yield from fields(put.parent.thread, names)
        for entry, packed in zip(write.entries, stored, strict=True):
            if packed is None or ormsgpack.unpackb(packed)[0] != entry.message_id:
                raise TranscriptConflictError(
                    f"Checkpoint {put.checkpoint_id} is stored already, with another entry "
                    f"{entry.seq} of transcript {write.transcript_id}."
                )


def _broken(write: _TranscriptWrite, what: str) -> ValueError:
    return ValueError(f"transcript {write.transcript_id} {what}")
