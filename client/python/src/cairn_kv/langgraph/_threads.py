"""Thread-level operations: list, copy, prune and delete."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import CheckpointTuple, get_checkpoint_id
from langgraph.checkpoint.serde.base import SerializerProtocol
from redis.exceptions import ClusterCrossSlotError, RedisClusterException

from .._scripts import WRITE_ID_MS
from .._steps import Call, Keys, Steps, Word
from ._checkpoints import Checkpoints
from ._records import Record, Stored, read, steadily
from ._sweep import Id, keep_latest, sweep, with_ancestors
from ._thread import (
    CHECKPOINT,
    Thread,
    all_threads,
    exactly,
    parts_of,
    script,
    span,
    thread_id_of,
)
from ._torn import without_torn_checkpoints
from ._values import is_delta_snapshot

_DELETE = script("delete.lua")
_COPY = script("copy.lua", whole=True)
_DUMP = script("dump.lua")
_RESTORE = script("restore.lua", whole=True)
_PAGE = 32


def threads(checkpoints: Checkpoints) -> Steps[list[Thread]]:
    """List all threads by scanning the keyspace."""
    names = yield Keys(all_threads(checkpoints.prefix))
    return [checkpoints.thread(id) for id in sorted({thread_id_of(name) for name in names})]


def delete(checkpoints: Checkpoints, thread_id: str) -> Steps[None]:
    thread = checkpoints.thread(thread_id)
    yield from _DELETE.call(thread.for_write(), [WRITE_ID_MS])
    checkpoints.memory.forget(thread.identity)


def copy(checkpoints: Checkpoints, source_id: str, target_id: str) -> Steps[None]:
    """Copy a thread as it is."""
    source, target = checkpoints.thread(source_id), checkpoints.thread(target_id)
    keys = [source.data, source.index, *target.for_write()]
    try:
        done = yield from _COPY.call(keys, [WRITE_ID_MS])
    except (ClusterCrossSlotError, RedisClusterException):
        done = yield from _copy_between_nodes(source, target)
    if not done:
        raise ValueError(
            f"There is a thread {target.thread_id!r} already, and two histories cannot become one: "
            "copy to a new thread_id, or call delete_thread first."
        )


def _copy_between_nodes(source: Thread, target: Thread) -> Steps[bool]:
    """Copy a thread through the client, since a script cannot span cluster slots."""
    lives_ms, data, index = yield from _DUMP.call([source.data, source.index], [])
    if data is None or index is None:
        return True
    words: list[Word] = [WRITE_ID_MS, max(0, lives_ms), data, index]
    return bool((yield from _RESTORE.call(target.for_write(), words)))


def prune(
    checkpoints: Checkpoints, serde: SerializerProtocol, thread_ids: Sequence[str], strategy: str
) -> Steps[None]:
    """Keep each namespace's latest checkpoint and the ancestors that delta channels need."""
    if strategy not in ("keep_latest", "delete"):
        raise ValueError(f'strategy must be "keep_latest" or "delete", got {strategy!r}')

    def choose(records: dict[Id, Record]) -> set[Id]:
        return _replayable(serde, records, keep_latest(records))

    for thread_id in thread_ids:
        if strategy == "delete":
            yield from delete(checkpoints, thread_id)
        else:
            yield from sweep(checkpoints.thread(thread_id), choose)


def delete_for_runs(
    checkpoints: Checkpoints, serde: SerializerProtocol, run_ids: Collection[str]
) -> Steps[None]:
    """Remove the checkpoints of the given runs. Runs are not indexed, so scan all threads."""
    if not run_ids:
        return

    def choose(records: dict[Id, Record]) -> set[Id]:
        others = {
            id
            for id, record in records.items()
            if serde.loads_typed(record.metadata).get("run_id") not in run_ids
        }
        return others if len(others) == len(records) else _replayable(serde, records, others)

    for thread in (yield from threads(checkpoints)):
        yield from sweep(thread, choose)


def _replayable(serde: SerializerProtocol, records: dict[Id, Record], kept: set[Id]) -> set[Id]:
    """Return `kept` plus the checkpoints needed to replay their delta channels.

    A checkpoint identifies only the delta channels of the graph that wrote it, but may carry
    versions of another graph's, so delta channels are collected from all checkpoints.
    """
    deltas: defaultdict[str, set[str]] = defaultdict(set)
    for (namespace, _), record in records.items():
        counters = serde.loads_typed(record.metadata).get("counters_since_delta_snapshot") or ()
        snapshots = (name for name, value in record.values.items() if is_delta_snapshot(value))
        deltas[namespace].update(counters, snapshots)
    # A channel without a version was never written.
    written = {
        id: deltas[id[0]] & serde.loads_typed(records[id].checkpoint)["channel_versions"].keys()
        for id in kept
    }
    return with_ancestors(records, written)


class Listing:
    """A paginated listing of checkpoints, newest first."""

    def __init__(
        self,
        checkpoints: Checkpoints,
        serde: SerializerProtocol,
        config: RunnableConfig | None,
        filter: dict[str, Any] | None,
        before: RunnableConfig | None,
        limit: int | None,
    ) -> None:
        self._checkpoints = checkpoints
        self._serde = serde
        self._config = config
        self._filter = filter or {}
        self._before = get_checkpoint_id(before) if before else None
        self._left = limit

    def pages(self) -> Iterator[Steps[list[CheckpointTuple]]]:
        """Yield one operation per page. They must be run in order."""
        found: list[tuple[Thread, list[bytes]]] = []

        def find() -> Steps[list[CheckpointTuple]]:
            found.extend((yield from self._members()))
            return []

        yield find()
        for thread, members in found:
            for at in range(0, len(members), _PAGE):
                if self._left is not None and self._left <= 0:
                    return
                yield self._page(thread, members[at : at + _PAGE])

    def _members(self) -> Steps[list[tuple[Thread, list[bytes]]]]:
        """Return the candidate checkpoints, by thread."""
        if self._config is None:
            some = yield from threads(self._checkpoints)
            namespace = checkpoint_id = None
        else:
            thread, _, checkpoint_id = self._checkpoints.place(self._config)
            some = [thread]
            namespace = self._config["configurable"].get("checkpoint_ns")
        found = []
        for thread in some:
            words = ("+", "-") if namespace is None else span(namespace, self._before)
            members = yield Call("ZREVRANGEBYLEX", thread.index, *words)
            named = [
                (parts_of(member)[1], member) for member in members if member.startswith(CHECKPOINT)
            ]
            chosen = [
                (id, member)
                for id, member in named
                if (checkpoint_id is None or id == checkpoint_id)
                and (self._before is None or id < self._before)
            ]
            found.append((thread, [member for _, member in sorted(chosen, reverse=True)]))
        return found

    def _page(self, thread: Thread, members: list[bytes]) -> Steps[list[CheckpointTuple]]:
        def load() -> Steps[list[CheckpointTuple]]:
            ranges = [word for member in members for word in exactly(member)]
            stored = yield from read(thread, ranges, 1)
            stored = yield from without_torn_checkpoints(thread, stored)
            chosen = [one for one in stored if self._matches(one)][: self._left]
            return (yield from self._checkpoints.load(self._serde, thread, chosen))

        found = yield from steadily(load)
        if self._left is not None:
            self._left -= len(found)
        return found

    def _matches(self, stored: Stored) -> bool:
        if not self._filter:
            return True
        metadata = self._serde.loads_typed(stored.record.metadata)
        return all(metadata.get(key) == value for key, value in self._filter.items())
