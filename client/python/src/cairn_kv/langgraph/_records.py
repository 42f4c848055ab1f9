"""Checkpoints and pending writes as they are stored, and how they are read back."""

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
    """Something was pruned between two steps of a read, which begins anew then."""


def steadily(begin: Callable[[], Steps[T]]) -> Steps[T]:
    """Read until nothing is pruned in between."""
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
    """A checkpoint without its values, which are described."""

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
    """Where a transcript forked off another one, and the seq of its last entry."""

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
    """A checkpoint as it was found, with what each of its tasks wrote, in the order of arrival."""

    namespace: str
    checkpoint_id: str
    record: Record
    tasks: list[list[Write]]

    @property
    def name(self) -> bytes:
        return field(CHECKPOINT, self.namespace, self.checkpoint_id)

    def writes(self) -> list[Write]:
        """The pending writes that count, in the order of `writes_sort_key`.

        A task may have been executed again, and have written again. Its first result stays then,
        but of errors, interrupts and the like the last one counts, as in LangGraph's own savers.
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
    """Writes, so that more can be appended behind them."""
    packed = [ormsgpack.packb(tuple(write)) for write in writes]
    return b"".join(len(write).to_bytes(4, "big") + write for write in packed)


def unpack_writes(packed: bytes) -> list[Write]:
    """All that one task has appended."""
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
        # A full Cairn may refuse the script as a whole, for its new deadline.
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
    """The blobs of these descriptions that are there, and the names of the others."""
    named = {name for one in descriptions for name in blobs_of(one)}
    blobs = yield from present(thread, named)
    inner = named_by(blobs) - named
    blobs |= yield from present(thread, inner)
    return blobs, (named | inner) - blobs.keys()


def fields(thread: Thread, names: list[bytes]) -> Steps[list[bytes | None]]:
    """The values of some fields of a thread, `None` for those that are not there."""
    found: list[bytes | None] = []
    for at in range(0, len(names), _FIELDS_AT_ONCE):
        found += yield Call("HMGET", thread.data, *names[at : at + _FIELDS_AT_ONCE])
    return found


def present(thread: Thread, names: Iterable[bytes]) -> Steps[dict[bytes, bytes]]:
    """Those of these fields that are there."""
    wanted = list(names)
    found = yield from fields(thread, wanted)
    return {name: value for name, value in zip(wanted, found, strict=True) if value is not None}


def pending(
    serde: SerializerProtocol, writes: Iterable[Write], blobs: dict[bytes, bytes]
) -> list[PendingWrite]:
    return [(write.task_id, write.channel, restore(serde, write.value, blobs)) for write in writes]
