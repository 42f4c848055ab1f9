"""Storage format and reads of checkpoints and pending writes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, TypeVar

import ormsgpack
from langgraph.checkpoint.base import PendingWrite, writes_sort_key
from langgraph.checkpoint.serde.base import SerializerProtocol
from redis.exceptions import OutOfMemoryError

from .._steps import Call, Steps, Word
from ._thread import CHECKPOINT, Thread, field, parts_of, script
from ._values import Description, blobs_of, named_by, restore

_READ = script("read.lua")
_FIELDS_AT_ONCE = 1000
TRIES = 20

T = TypeVar("T")


class SweptError(Exception):
    """Data was pruned during a multi-step read, which must be retried."""


def steadily(begin: Callable[[], Steps[T]]) -> Steps[T]:
    """Retry a read until no concurrent prune interferes."""
    for _ in range(TRIES):
        try:
            return (yield from begin())
        except SweptError:
            continue
    raise damaged()


def damaged() -> RuntimeError:
    return RuntimeError(
        "A thread lacks a part of its data. If nothing prunes it all the time, it is damaged: "
        "restore it from a backup, or call delete_thread."
    )


class Record(NamedTuple):
    """A checkpoint with descriptions in place of its values."""

    parent: str | None
    values: dict[str, Description]
    checkpoint: tuple[str, bytes]
    metadata: tuple[str, bytes]

    def pack(self) -> bytes:
        return ormsgpack.packb(tuple(self))

    @classmethod
    def unpack(cls, packed: bytes) -> Record:
        parent, values, checkpoint, metadata = ormsgpack.unpackb(packed)
        return cls(parent, values, tuple(checkpoint), tuple(metadata))


class Head(NamedTuple):
    """A transcript's fork point and last sequence number."""

    parent_id: str | None
    fork_seq: int
    last_seq: int

    def pack(self) -> bytes:
        return ormsgpack.packb(tuple(self))

    @classmethod
    def unpack(cls, packed: bytes) -> Head:
        return cls(*ormsgpack.unpackb(packed))


class Write(NamedTuple):
    """One pending write of a task."""

    task_id: str
    task_path: str
    number: int
    channel: str
    value: Description


class Stored(NamedTuple):
    """A stored checkpoint with each task's writes, in arrival order."""

    namespace: str
    checkpoint_id: str
    record: Record
    tasks: list[list[Write]]

    @property
    def name(self) -> bytes:
        return field(CHECKPOINT, self.namespace, self.checkpoint_id)

    def writes(self) -> list[Write]:
        """Return the effective pending writes, ordered by `writes_sort_key`.

        If a task ran more than once, its first result wins, but for errors, interrupts and other
        special writes the last wins, as in LangGraph's own savers.
        """
        found: dict[tuple[str, int], Write] = {}
        for write in (write for writes in self.tasks for write in writes):
            if write.number < 0:
                found[write.task_id, write.number] = write
            else:
                found.setdefault((write.task_id, write.number), write)
        return sorted(
            found.values(),
            key=lambda write: writes_sort_key(write.task_path, write.task_id, write.number),
        )


def pack_writes(writes: Iterable[Write]) -> bytes:
    """Serialize writes with length prefixes, so that more can be appended."""
    packed = [ormsgpack.packb(tuple(write)) for write in writes]
    return b"".join(len(write).to_bytes(4, "big") + write for write in packed)


def unpack_writes(packed: bytes) -> list[Write]:
    """Deserialize one task's writes."""
    writes, at = [], 0
    while at < len(packed):
        end = at + 4 + int.from_bytes(packed[at : at + 4], "big")
        writes.append(Write(*ormsgpack.unpackb(packed[at + 4 : end])))
        at = end
    return writes


def read(thread: Thread, ranges: list[Word], limit: int, ttl_ms: int = 0) -> Steps[list[Stored]]:
    """Up to `limit` checkpoints of each range, newest first."""
    keys = [thread.data, thread.index]
    try:
        found = yield from _READ.call(keys, [ttl_ms, limit, *ranges])
    except OutOfMemoryError:
        # When out of memory, Cairn may reject the whole script because it refreshes the TTL.
        found = yield from _READ.call(keys, [0, limit, *ranges])
    stored = []
    for member, record, packed in found:
        namespace, checkpoint_id = parts_of(member)
        tasks = [unpack_writes(writes) for writes in packed]
        stored.append(Stored(namespace, checkpoint_id, Record.unpack(record), tasks))
    return stored


def fetch(thread: Thread, descriptions: Iterable[Description]) -> Steps[dict[bytes, bytes]]:
    """The blobs that `restore` needs for these descriptions."""
    blobs, missing = yield from look_for(thread, descriptions)
    if missing:
        raise SweptError
    return blobs


def look_for(
    thread: Thread, descriptions: Iterable[Description]
) -> Steps[tuple[dict[bytes, bytes], set[bytes]]]:
    """Return the referenced blobs that exist, and the names of the missing ones."""
    named = {name for one in descriptions for name in blobs_of(one)}
    blobs = yield from present(thread, named)
    inner = named_by(blobs) - named
    blobs |= yield from present(thread, inner)
    return blobs, (named | inner) - blobs.keys()


def fields(thread: Thread, names: list[bytes]) -> Steps[list[bytes | None]]:
    """Read fields of a thread, with `None` for missing ones."""
    found: list[bytes | None] = []
    for at in range(0, len(names), _FIELDS_AT_ONCE):
        found += yield Call("HMGET", thread.data, *names[at : at + _FIELDS_AT_ONCE])
    return found


def present(thread: Thread, names: Iterable[bytes]) -> Steps[dict[bytes, bytes]]:
    """Read fields of a thread, omitting missing ones."""
    wanted = list(names)
    found = yield from fields(thread, wanted)
    return {name: value for name, value in zip(wanted, found, strict=True) if value is not None}


def pending(
    serde: SerializerProtocol, writes: Iterable[Write], blobs: dict[bytes, bytes]
) -> list[PendingWrite]:
    return [(write.task_id, write.channel, restore(serde, write.value, blobs)) for write in writes]
