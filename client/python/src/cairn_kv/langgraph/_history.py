"""The write history from which delta channels are reconstructed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from langgraph.checkpoint.base import DeltaChannelHistory
from langgraph.checkpoint.serde.base import SerializerProtocol

from .._steps import Steps
from ._checkpoints import Place
from ._records import Stored, Write, pending, read
from ._thread import CHECKPOINT, Thread, exactly, field, span
from ._torn import with_blobs
from ._values import Description, restore

# Read-ahead size. Ancestors are usually the immediately preceding checkpoints.
_AT_ONCE = 64


def delta_history(
    serde: SerializerProtocol, place: Place, channels: Sequence[str]
) -> Steps[Mapping[str, DeltaChannelHistory]]:
    """Return each channel's last stored value and the writes since, oldest first."""
    ancestors = yield from _ancestors(place, set(channels))

    def described(found: list[Stored]) -> list[Description]:
        writes, seeds = _replayed(found, channels)
        return [write.value for some in writes.values() for write in some] + [*seeds.values()]

    ancestors, blobs = yield from with_blobs(place.thread, ancestors, described)
    writes, seeds = _replayed(ancestors, channels)
    histories: dict[str, DeltaChannelHistory] = {}
    for channel in channels:
        histories[channel] = {"writes": pending(serde, writes[channel], blobs)}
        if channel in seeds:
            histories[channel]["seed"] = restore(serde, seeds[channel], blobs)
    return histories


def _ancestors(place: Place, channels: set[str]) -> Steps[list[Stored]]:
    """Return ancestors, newest first, until a stored value is found for every channel."""
    thread, namespace, checkpoint_id = place
    target = (
        exactly(field(CHECKPOINT, namespace, checkpoint_id)) if checkpoint_id else span(namespace)
    )
    found = yield from read(thread, target, 1)
    parent = found[0].record.parent if found else None
    ancestors: list[Stored] = []
    ahead: dict[str, Stored] = {}
    while parent is not None and channels:
        if parent not in ahead:
            ahead = yield from _before(thread, namespace, parent)
        if parent not in ahead:
            break
        ancestors.append(ahead[parent])
        channels = channels - ahead[parent].record.values.keys()
        parent = ahead[parent].record.parent
    return ancestors


def _replayed(
    ancestors: list[Stored], channels: Sequence[str]
) -> tuple[dict[str, list[Write]], dict[str, Description]]:
    """Return each channel's writes since its last stored value, and that value."""
    writes: dict[str, list[Write]] = {channel: [] for channel in channels}
    seeds: dict[str, Description] = {}
    for ancestor in reversed(ancestors):
        for channel in writes.keys() & ancestor.record.values.keys():
            seeds[channel], writes[channel] = ancestor.record.values[channel], []
        # An ancestor's writes apply on top of its value to produce its child's.
        for write in ancestor.writes():
            if write.channel in writes:
                writes[write.channel].append(write)
    return writes, seeds


def _before(thread: Thread, namespace: str, last: str) -> Steps[dict[str, Stored]]:
    """The checkpoint `last` and those before it."""
    found = yield from read(thread, exactly(field(CHECKPOINT, namespace, last)), 1)
    more = yield from read(thread, span(namespace, last), _AT_ONCE)
    return {stored.checkpoint_id: stored for stored in found + more}
