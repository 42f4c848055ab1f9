"""The messages that differ between two states of a thread.

`client/tools/src/history/langgraph/thread.rs` does the same for `cairn db diff` and the console.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple

import ormsgpack
from langchain_core.messages import BaseMessage, ChatMessage, convert_to_messages
from langgraph.checkpoint.serde.base import SerializerProtocol

from .._merges import Change
from .._steps import Call, Steps
from ._records import Head, Record, present, unpack_writes
from ._thread import CHECKPOINT, ENTRY, TRANSCRIPT, WRITES, Thread, field, span
from ._values import (
    NAMES,
    Description,
    blobs_of,
    elements_of,
    is_delta_snapshot,
    named_by,
    restore,
    transcript_of,
)

_INTERNAL_CHANNELS = ("__", "branch:", "join:")


class MessageChange(NamedTuple):
    """A message of a thread before and after. None means absent."""

    thread_id: str
    channel: str
    old: BaseMessage | None
    new: BaseMessage | None


class _State:
    """One state of a thread. Fields that have not changed are read from the database."""

    def __init__(self, thread: Thread, changed: dict[bytes, bytes | None]) -> None:
        self._thread, self._changed = thread, changed

    def changed(self, kind: bytes) -> dict[bytes, bytes]:
        """Return the root graph's changed fields of one kind that exist here, in order."""
        start = field(kind, "") + b"\0"
        return {k: v for k, v in sorted(self._changed.items()) if v and k.startswith(start)}

    def read(self, names: list[bytes]) -> Steps[dict[bytes, bytes]]:
        found = yield from present(self._thread, set(names) - self._changed.keys())
        return found | {name: value for name in names if (value := self._changed.get(name))}

    def channels(self, head: bytes, writes_from: bytes) -> Steps[dict[str, list[Description]]]:
        """Return each channel's elements at the checkpoint `head`."""
        if not head:
            return {}
        values = Record.unpack((yield from self.read([head]))[head]).values
        stored = {name: one for name, one in values.items() if not is_delta_snapshot(one)}
        described = list(stored.items())
        # Checkpoints omit a delta channel's value, so its writes stand in for it.
        for name, packed in self.changed(WRITES).items():
            if name[1:] >= writes_from[1:]:
                writes = unpack_writes(packed)
                described += [(x.channel, x.value) for x in writes if x.channel not in stored]
        found: dict[str, list[Description]] = {}
        for channel, description in described:
            if not channel.startswith(_INTERNAL_CHANNELS):
                found.setdefault(channel, []).extend((yield from self._elements(description)))
        return found

    def messages(
        self, serde: SerializerProtocol, channel: str, elements: list[Description]
    ) -> Steps[list[BaseMessage]]:
        blobs = yield from self.read([name for one in elements for name in blobs_of(one)])
        blobs |= yield from self.read(list(named_by(blobs)))
        found: list[BaseMessage] = []
        for one in elements:
            try:
                value = restore(serde, one, blobs)
            except Exception:
                # A serializer may raise anything for another one's data.
                value = unreadable() if channel.endswith("messages") else None
            found += _as_messages(channel, value)
        return found

    def _elements(self, description: Description) -> Steps[list[Description]]:
        if (ref := transcript_of(description)) is None:
            lists = [name for name in blobs_of(description) if name.startswith(NAMES)]
            return elements_of(description, (yield from self.read(lists)))
        transcript: str | None = ref.transcript_id
        names, end = list[bytes](), ref.head
        seen = set[bytes]()
        while transcript is not None:
            name = field(TRANSCRIPT, "", transcript)
            head = Head.unpack((yield from self.read([name]))[name])
            if name in seen or end > head.last_seq:
                raise ValueError(f"transcript {transcript} is corrupt")
            seen.add(name)
            names[:0] = (field(ENTRY, "", transcript, n + 1) for n in range(head.fork_seq, end))
            transcript, end = head.parent_id, min(end, head.fork_seq)
        entries = yield from self.read(names)
        return [ormsgpack.unpackb(entries[name])[1] for name in names]


def changed_messages(
    serde: SerializerProtocol, thread: Thread, parts: list[Change]
) -> Steps[list[MessageChange]]:
    """Compare the root graph's latest checkpoints, given the thread's changed fields."""
    old = _State(thread, {one.part or b"": one.old for one in parts})
    new = _State(thread, {one.part or b"": one.new for one in parts})
    added = new.changed(CHECKPOINT)
    newest = yield Call("ZREVRANGEBYLEX", thread.index, *span(""), "LIMIT", 0, len(added) + 1)
    shared = next((name for name in newest if name not in added), b"")
    old_head, new_head = max([shared, *old.changed(CHECKPOINT)]), max([shared, *added])
    # Older writes differ only because they were pruned.
    writes_from = shared or min(old_head, new_head)
    before = yield from old.channels(old_head, writes_from)
    after = yield from new.channels(new_head, writes_from)
    found = []
    for channel in sorted(before.keys() | after.keys()):
        was, now = before.get(channel, []), after.get(channel, [])
        gone = yield from old.messages(serde, channel, _without(was, now))
        come = yield from new.messages(serde, channel, _without(now, was))
        pairs = _paired(_without(gone, come), _without(come, gone))
        found += [MessageChange(thread.thread_id, channel, *pair) for pair in pairs]
    return found


def unreadable() -> BaseMessage:
    """Return the placeholder for a message that cannot be decoded."""
    why = "(missing, encrypted or in another format: try the diff of the thread's checkpointer)"
    return ChatMessage(role="unreadable", content=why)


def text_of(message: BaseMessage) -> str:
    """Return a message's role, content and tool calls on one line."""
    role = message.role if isinstance(message, ChatMessage) else message.type
    calls = [f" calls {x['name']!r} with {x['args']}" for x in getattr(message, "tool_calls", [])]
    return f"{role if role.isprintable() else repr(role)}: {message.content!r}{''.join(calls)}"


def _without(some: list[Any], others: list[Any]) -> list[Any]:
    """Subtract one multiset from another, in order."""
    counts, left = Counter(map(repr, others)), []
    for one in some:
        counts[text := repr(one)] -= 1
        if counts[text] < 0:
            left.append(one)
    return left


def _paired(
    old: list[BaseMessage], new: list[BaseMessage]
) -> list[tuple[BaseMessage | None, BaseMessage | None]]:
    ids = {one.id for one in new if one.id}
    edited = {one.id: one for one in old if one.id in ids}
    removed = [(one, None) for one in old if one.id not in ids]
    return [*removed, *((edited.get(one.id or ""), one) for one in new)]


def _as_messages(channel: str, value: Any) -> Iterator[BaseMessage]:
    """Yield the messages in a value. Only a channel named for them may hold their short forms."""
    match value:
        case BaseMessage():
            yield value
        case {"role": str(role), "content": content}:
            try:
                yield from convert_to_messages([value])
            except (ValueError, KeyError, TypeError):
                yield ChatMessage(role=role, content=str(content))
        case str() | ["user" | "human" | "ai" | "assistant" | "system", str()]:
            if channel.endswith("messages"):
                yield from convert_to_messages([value])
        case list():
            for one in value:
                yield from _as_messages(channel, one)
