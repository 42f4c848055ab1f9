"""Stores checkpoints and pending writes, each with a single script call."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from dataclasses import field as default
from secrets import randbits
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    get_checkpoint_metadata,
)
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.types import _TranscriptRef, _TranscriptWrite

from .._scripts import WRITE_ID_MS
from .._steps import Steps, Word
from . import _transcripts as transcripts
from ._checkpoints import Checkpoints, Place, by_version, config_of
from ._config import KEY
from ._known import Version
from ._records import TRIES, Record, Write, damaged, fields, pack_writes
from ._thread import CHECKPOINT, WRITES, Thread, field, script
from ._values import Description, Encoder, blobs_of, named_by

_WRITE = script("write.lua", whole=True)
# After this many attempts, send all values instead of reusing the parent checkpoint's.
_TRIES_WITH_KNOWN = 3


@dataclass
class Changes:
    """The changes that one script call applies to a thread."""

    encoder: Encoder
    # Values that must exist on the server after the write, whether or not they are sent.
    described: Iterable[Description]
    member: bytes
    expected: Mapping[bytes, bytes] = default(default_factory=dict)
    appended: Mapping[bytes, bytes] = default(default_factory=dict)
    fields: Mapping[bytes, bytes] = default(default_factory=dict)


def put(
    checkpoints: Checkpoints,
    serde: SerializerProtocol,
    config: RunnableConfig,
    checkpoint: Checkpoint,
    metadata: CheckpointMetadata,
    new_versions: ChannelVersions,
) -> Steps[RunnableConfig]:
    """Store a checkpoint."""
    parent = checkpoints.place(config)
    values = dict(checkpoint["channel_values"])
    writes = transcripts.written(values)
    for channel, write in writes.items():
        values[channel] = _TranscriptRef(write.transcript_id, write.head)
    rest = {key: value for key, value in checkpoint.items() if key != "channel_values"}
    # Omit the database, since a merge moves the checkpoint to another one.
    about = {k: v for k, v in get_checkpoint_metadata(config, metadata).items() if k != KEY}
    texts = serde.dumps_typed(rest), serde.dumps_typed(about)
    one = _Put(checkpoints, serde, parent, checkpoint, new_versions, values, writes, texts)
    for attempt in range(TRIES):
        if (yield from one.attempt(use_known=attempt < _TRIES_WITH_KNOWN)):
            return config_of(parent.thread, parent.namespace, checkpoint["id"])
    raise damaged()


@dataclass
class _Put:
    """A checkpoint write in progress."""

    checkpoints: Checkpoints
    serde: SerializerProtocol
    parent: Place
    checkpoint: Checkpoint
    new_versions: ChannelVersions
    values: Mapping[str, Any]
    writes: Mapping[str, _TranscriptWrite]
    texts: tuple[tuple[str, bytes], tuple[str, bytes]]

    def attempt(self, *, use_known: bool) -> Steps[bool]:
        thread, namespace, parent_id = self.parent
        encoder = self.checkpoints.encoder(self.serde, thread)
        plan = yield from self._plan(encoder)
        if plan is None:
            return True
        known = (yield from self._unchanged()) if use_known else {}
        described: dict[str, Description] = {}
        versions = self.checkpoint["channel_versions"]
        for channel, version in versions.items():
            description = known.get((namespace, channel, version))
            if channel in self.values and (description is None or encoder.would_hide(description)):
                description = encoder.describe(self.values[channel])
            if description is not None:
                described[channel] = description
        member = field(CHECKPOINT, namespace, self.checkpoint["id"])
        changes = Changes(
            encoder,
            [*described.values(), *plan.described],
            member,
            expected=plan.expected,
            fields={member: Record(parent_id, described, *self.texts).pack(), **plan.fields},
        )
        done = yield from _write(self.checkpoints, thread, changes)
        if done:
            self.checkpoints.memory.learn(
                thread.identity, values=by_version(namespace, versions, described)
            )
        return done

    def _plan(self, encoder: Encoder) -> Steps[transcripts.Plan | None]:
        if not self.writes:
            return transcripts.Plan({}, {}, [])
        put = transcripts.Put(self.parent, self.checkpoint["id"], self.writes, self.new_versions)
        return (yield from transcripts.plan(put, encoder))

    def _unchanged(self) -> Steps[Mapping[Version, Description | None]]:
        """Return the stored descriptions of the channels that have no new version."""
        thread, namespace, parent_id = self.parent
        old = {
            (namespace, channel, version)
            for channel, version in self.checkpoint["channel_versions"].items()
            if channel not in self.new_versions
        }
        known = self.checkpoints.memory.of(thread.identity).values
        if parent_id is not None and not old <= known.keys():
            [packed] = yield from fields(thread, [field(CHECKPOINT, namespace, parent_id)])
            if packed is not None:
                record = Record.unpack(packed)
                versions = self.serde.loads_typed(record.checkpoint)["channel_versions"]
                known = by_version(namespace, versions, record.values)
        return {version: known[version] for version in old & known.keys()}


def put_writes(
    checkpoints: Checkpoints,
    serde: SerializerProtocol,
    config: RunnableConfig,
    writes: Sequence[tuple[str, Any]],
    task_id: str,
    task_path: str,
) -> Steps[None]:
    """Store a task's pending writes."""
    thread, namespace, checkpoint_id = checkpoints.place(config)
    if checkpoint_id is None:
        raise ValueError("put_writes needs the checkpoint_id that the writes belong to")
    member = field(WRITES, namespace, checkpoint_id, task_id)
    done = False
    while not done:
        encoder = checkpoints.encoder(serde, thread)
        packed = [
            Write(task_id, task_path, _number(channel, at), channel, encoder.describe(value))
            for at, (channel, value) in enumerate(writes)
        ]
        described = [write.value for write in packed]
        changes = Changes(encoder, described, member, appended={member: pack_writes(packed)})
        done = yield from _write(checkpoints, thread, changes)


def _number(channel: str, at: int) -> int:
    return WRITES_IDX_MAP.get(channel, at)


def _write(checkpoints: Checkpoints, thread: Thread, changes: Changes) -> Steps[bool]:
    """Send changes, omitting known blobs. Return False if a precondition failed."""
    known = checkpoints.memory.of(thread.identity).blobs
    encoder = changes.encoder
    sent = {name: encoder.stored_form(name) for name in encoder.blobs if name not in known}
    named = {name for one in changes.described for name in blobs_of(one)} | named_by(sent)
    relied_on = named - sent.keys()
    words: list[Word] = [
        WRITE_ID_MS,
        checkpoints.deadlines.default_ms,
        randbits(48),
        len(relied_on),
        *relied_on,
        *_pairs(changes.expected),
        changes.member,
        *_pairs(changes.appended),
        *_pairs({**sent, **changes.fields}),
    ]
    status = yield from _WRITE.call(thread.for_write(), words)
    if status == b"missing":
        checkpoints.memory.forget(thread.identity)
    if status == b"done":
        checkpoints.memory.learn(thread.identity, blobs=encoder.blobs, messages=encoder.messages)
    return bool(status == b"done")


def _pairs(items: Mapping[bytes, bytes]) -> list[Word]:
    return [len(items), *(word for pair in items.items() for word in pair)]
