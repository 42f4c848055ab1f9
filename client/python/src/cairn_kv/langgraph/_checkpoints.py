"""Checkpoint lookup and loading, shared by both checkpointers."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import NamedTuple, cast

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    ChannelVersions,
    Checkpoint,
    CheckpointTuple,
    get_checkpoint_id,
)
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer

from .._steps import Steps
from .._within import Database
from ._config import address
from ._deadlines import Deadlines
from ._encrypted import Ciphertexts, Steady
from ._known import Memory, Version
from ._records import Stored, pending, read
from ._thread import CHECKPOINT, Thread, exactly, field, span
from ._torn import with_blobs, without_torn_checkpoints
from ._values import Description, Encoder, restore


class Place(NamedTuple):
    """The thread, namespace and checkpoint that a config identifies."""

    thread: Thread
    namespace: str
    checkpoint_id: str | None


class Checkpoints:
    """A checkpointer's settings and per-thread caches."""

    def __init__(self, prefix: str, deadlines: Deadlines, *, compress: bool = False) -> None:
        self.prefix = prefix
        self.deadlines = deadlines
        self.memory = Memory()
        self._compress = compress
        self._ciphertexts = Ciphertexts()
        self._database: Database | None = None

    def of(self, database: Database | None) -> Checkpoints:
        """Return a view for another database."""
        other = copy.copy(self)
        other._database = database
        return other

    def serde_of(self, serde: SerializerProtocol, thread: Thread) -> SerializerProtocol:
        """The serializer for the values of one thread."""
        if isinstance(serde, EncryptedSerializer):
            return Steady(serde, self._ciphertexts, thread.identity)
        return serde

    def encoder(self, serde: SerializerProtocol, thread: Thread) -> Encoder:
        """Return an encoder for one write to a thread."""
        stored = self.memory.of(thread.identity).messages
        return Encoder(self.serde_of(serde, thread), stored, compress=self._compress)

    def thread(self, thread_id: str) -> Thread:
        return Thread(self.prefix, str(thread_id), self._database)

    def place(self, config: RunnableConfig) -> Place:
        """Resolve `config`. A missing namespace means the root."""
        configurable = config.get("configurable") or {}
        if "thread_id" not in configurable:
            raise ValueError(
                "A checkpointer needs to know which conversation this is: pass "
                'config={"configurable": {"thread_id": "..."}}.'
            )
        return Place(
            self.thread(configurable["thread_id"]),
            configurable.get("checkpoint_ns") or "",
            get_checkpoint_id(config) or None,
        )

    def get(
        self, serde: SerializerProtocol, config: RunnableConfig
    ) -> Steps[CheckpointTuple | None]:
        """The checkpoint that `config` points at, or its thread's latest one."""
        thread, namespace, checkpoint_id = self.place(config)
        if checkpoint_id is None:
            wanted = span(namespace)
        else:
            wanted = exactly(field(CHECKPOINT, namespace, checkpoint_id))
        while found := (yield from read(thread, wanted, 1, self.deadlines.on_read_ms)):
            if (yield from without_torn_checkpoints(thread, found)):
                return (yield from self.load(serde, thread, found))[0]
            wanted = [b"(" + found[0].name, wanted[1]]
        return None

    def load(
        self, serde: SerializerProtocol, thread: Thread, found: list[Stored]
    ) -> Steps[list[CheckpointTuple]]:
        """Load stored checkpoints and their values as `CheckpointTuple`s."""
        found, blobs = yield from with_blobs(thread, found, _described)
        serde = self.serde_of(serde, thread)
        tuples = []
        values: dict[Version, Description | None] = {}
        for stored in found:
            loaded = _tuple(serde, thread, stored, blobs)
            versions = loaded.checkpoint["channel_versions"]
            values |= by_version(stored.namespace, versions, stored.record.values)
            tuples.append(loaded)
        if found:
            self.memory.learn(thread.identity, blobs=blobs, values=values)
        return tuples


def config_of(thread: Thread, namespace: str, checkpoint_id: str) -> RunnableConfig:
    return {
        "configurable": {
            **address(thread.thread_id, thread.database),
            "checkpoint_ns": namespace,
            "checkpoint_id": checkpoint_id,
        }
    }


def by_version(
    namespace: str, versions: ChannelVersions, values: Mapping[str, Description]
) -> dict[Version, Description | None]:
    """Map each channel version to its description, or to `None` if it has no value."""
    return {
        (namespace, channel, version): values.get(channel) for channel, version in versions.items()
    }


def _described(found: list[Stored]) -> list[Description]:
    values = [value for stored in found for value in stored.record.values.values()]
    return values + [write.value for stored in found for write in stored.writes()]


def _tuple(
    serde: SerializerProtocol, thread: Thread, stored: Stored, blobs: dict[bytes, bytes]
) -> CheckpointTuple:
    namespace, checkpoint_id, record, _ = stored
    values = {
        channel: restore(serde, description, blobs)
        for channel, description in record.values.items()
    }
    rest = serde.loads_typed(record.checkpoint)
    return CheckpointTuple(
        config=config_of(thread, namespace, checkpoint_id),
        checkpoint=cast(Checkpoint, {**rest, "channel_values": values}),
        metadata=serde.loads_typed(record.metadata),
        parent_config=config_of(thread, namespace, record.parent) if record.parent else None,
        pending_writes=pending(serde, stored.writes(), blobs),
    )
