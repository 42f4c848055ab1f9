"""Interprets a database's changed keys as items, threads and files.

Keys are recognized by pattern, regardless of prefix, so one diff covers all savers, stores and
backends that use the database.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from langgraph.checkpoint.serde.base import SerializerProtocol

from .._databases import fields
from .._files import File
from .._merges import Change
from .._names import as_bytes, unquote_name
from .._steps import Call, Pipeline, Steps, Word, raise_errors
from . import _items, _thread
from ._items import Namespace, Root, Stored
from ._messages import MessageChange, changed_messages, text_of, unreadable

_KEYS_AT_ONCE = 500
_PARTS_AT_ONCE = 100_000
# Without messages, values of a thread are not needed, and vectors never are.
_CUT_BYTES = 128

_TAG = rb"(?P<prefix>.*):%b:\{(?P<tag>[^{}]+)\}"
_FORMS = {
    "thread": _TAG % b"thread" + rb"(:index)?",
    "item": _TAG % b"store" + rb":item:(?P<name>.*%00.*)",
    "vectors": _TAG % b"vectors" + rb":(?P<name>.*%00.*)",
    "names": _TAG % b"store" + rb":(index|deadlines)",
    "file": _TAG % b"files" + rb":file:(?P<name>.+)",
}
_PATTERNS = {kind: re.compile(form, re.DOTALL) for kind, form in _FORMS.items()}
# Write IDs, merge IDs and volume indexes add no information to a diff.
_HIDDEN = re.compile(rb".*(\}:write:[0-9a-f]{32}|:files:\{[^{}]+\}:index)", re.DOTALL)


class ItemChange(NamedTuple):
    """A store item's old and new value. None means absent."""

    namespace: Namespace
    key: str
    old: dict[str, Any] | None
    new: dict[str, Any] | None


class ThreadChange(NamedTuple):
    """A changed thread, with the IDs of its added and removed checkpoints, oldest first."""

    thread_id: str
    kind: Literal["added", "changed", "removed"]
    added_checkpoints: list[str]
    removed_checkpoints: list[str]


class FileChange(NamedTuple):
    """A file's old and new content. None means absent."""

    volume: str
    path: str
    old: bytes | None
    new: bytes | None


@dataclass
class Diff:
    """The changes of a database. `keys` are those that belong to no item, thread or file."""

    items: list[ItemChange] = field(default_factory=list)
    threads: list[ThreadChange] = field(default_factory=list)
    files: list[FileChange] = field(default_factory=list)
    keys: list[bytes] = field(default_factory=list)
    # Only `diff` reads these; a merge does not.
    messages: list[MessageChange] = field(default_factory=list, compare=False, repr=False)

    def __bool__(self) -> bool:
        """Whether anything has changed."""
        return bool(self.items or self.threads or self.files or self.keys)

    def __str__(self) -> str:
        """Return one line per change. Values are omitted, so it is safe to log."""
        return "\n".join(title for title, _ in self._sections())

    def details(self) -> str:
        """Return the lines of `str`, each followed by its changed fields, messages or content."""
        return "\n".join(line for title, rest in self._sections() for line in (title, *rest))

    def _sections(self) -> Iterator[tuple[str, Iterable[str]]]:
        for namespace, key, old, new in self.items:
            yield f"{_kind(old, new)} item {namespace} {key!r}", _field_lines(old or {}, new or {})
        for one in self.threads:
            own = (x for x in self.messages if x.thread_id == one.thread_id)
            lines = (line for x in own for line in _sides(x.old, x.new, text_of))
            yield f"{one.kind} thread {one.thread_id!r}", lines
        for _, path, before, after in self.files:
            yield f"{_kind(before, after)} file {path!r}", _sides(before, after, repr)
        for name in self.keys:
            yield f"changed key {name!r}", ()


@dataclass
class Unit:
    """The keys of one item, thread or file."""

    keys: list[str]
    shown: ItemChange | ThreadChange | FileChange | None


class Changes:
    """The changed units, indexed by first key, and all other changed keys."""

    def __init__(self) -> None:
        self.units: dict[str, Unit] = {}
        self.others: set[bytes] = set()
        # The keys whose names have one of our forms.
        self.matching: list[bytes] = []
        self.threads: list[tuple[_thread.Thread, list[Change]]] = []

    def diff(self) -> Diff:
        return _diff(self.units.values(), self.others)

    def diff_of(self, keys: set[bytes]) -> Diff:
        """Return the part of the diff that involves `keys`."""
        units = [unit for unit in self.units.values() if keys & {*map(as_bytes, unit.keys)}]
        shown = {as_bytes(key) for unit in units if unit.shown for key in unit.keys}
        return _diff(units, keys - shown)

    def read(self, kind: str, key: re.Match[bytes], parts: list[Change]) -> None:
        """Record a key's changes. Raise `ValueError` if its content is not in our format."""
        prefix, tag = key["prefix"].decode(), unquote_name(key["tag"].decode())
        name = unquote_name((key.groupdict().get("name") or b"").decode())
        if kind == "thread":
            self._read_thread(_thread.Thread(prefix, tag), key[0].decode(), parts)
        elif kind == "file":
            self._read_file(tag, name, key[0].decode(), parts)
        elif kind == "item":
            self._read_item(Root(prefix, tag), as_bytes(name), parts)
        elif kind == "names" and not all(b"\0" in (part.part or b"") for part in parts):
            raise ValueError(key[0])

    def _read_item(self, root: Root, name: bytes, parts: list[Change]) -> None:
        for part in parts:
            values = (None if one is None else Stored.unpack(one).value for one in part[1:])
            shown = ItemChange(*_items.parts_of(name), *values)
            is_changed = _without_times(part.old) != _without_times(part.new)
            self.units[root.item(name)] = Unit(root.keys(name), shown if is_changed else None)

    def _read_file(self, volume: str, path: str, key: str, parts: list[Change]) -> None:
        for part in parts:
            old, new = (None if one is None else File.unpack(one).content for one in part[1:])
            shown = FileChange(volume, path, old, new) if old != new else None
            self.units[key] = Unit([key], shown)

    def _read_thread(self, thread: _thread.Thread, key: str, parts: list[Change]) -> None:
        # The data key sorts before the index, which adds no information.
        if not parts or thread.data in self.units:
            return
        [revision] = (part for part in parts if part.part == b"revision" and key == thread.data)
        added = _checkpoints(part for part in parts if part.old is None)
        removed = _checkpoints(part for part in parts if part.new is None)
        shown = ThreadChange(thread.thread_id, _kind(*revision[1:]), added, removed)
        self.units[key] = Unit([thread.data, thread.index], shown)
        self.threads.append((thread, parts))


def item_of(key: bytes) -> tuple[Root, bytes] | None:
    """Return the root and name of the item with this key, if it is one."""
    if (match := _PATTERNS["item"].fullmatch(key)) is None:
        return None
    tag, name = (unquote_name(match[part].decode()) for part in ("tag", "name"))
    return Root(match["prefix"].decode(), tag), as_bytes(name)


def diff(snapshot: str | None, serde: SerializerProtocol) -> Steps[Diff]:
    changed = yield from changes(snapshot, cut=("vectors",))
    result = changed.diff()
    for thread, parts in changed.threads:
        try:
            result.messages += yield from changed_messages(serde, thread, parts)
        except (LookupError, TypeError, ValueError):
            # The thread was pruned meanwhile, or is corrupt.
            result.messages.append(MessageChange(thread.thread_id, "", None, unreadable()))
    return result


def changes(snapshot: str | None, cut: tuple[str, ...] = ("vectors", "thread")) -> Steps[Changes]:
    """The changes of the database since a snapshot, or else since its fork.

    Values of the kinds of keys in `cut` are truncated.
    """
    since: list[Word] = ["BASE"] if snapshot is None else ["SNAPSHOT", snapshot]
    found, ours = Changes(), []
    for key in sorted((yield from _changed_keys(since))):
        forms = [(kind, at) for kind, one in _PATTERNS.items() if (at := one.fullmatch(key))]
        ours += forms[:1]
        if not forms and not _HIDDEN.fullmatch(key):
            found.others.add(key)
    found.matching = [match[0] for _, match in ours]
    for start in range(0, len(ours), _KEYS_AT_ONCE):
        some = ours[start : start + _KEYS_AT_ONCE]
        replies = yield Pipeline([_values(match[0], since, kind in cut) for kind, match in some])
        for (kind, match), reply in zip(some, raise_errors(replies), strict=True):
            page = fields(reply)
            parts = [*page["changes"]]
            # The server also limits a page's size in bytes.
            while len(parts) < page["count"]:
                page = fields((yield _values(match[0], since, kind in cut, len(parts))))
                parts += page["changes"]
            try:
                found.read(kind, match, [Change(*one) for one in parts])
            except ValueError:
                found.others.add(match[0])
    return found


def _changed_keys(since: list[Word]) -> Steps[set[bytes]]:
    cursor, found = b"0", set[bytes]()
    while True:
        cursor, *lists = yield Call("CAIRN.DB", "DIFF", cursor, *since, "COUNT", 1000)
        found.update(*lists)
        if cursor == b"0":
            return found


def _values(key: bytes, since: list[Word], is_cut: bool, offset: int = 0) -> Call:
    cut: list[Word] = ["MAXLEN", _CUT_BYTES] if is_cut else []
    return Call("CAIRN.DB", "CHANGES", key, *since, "LIMIT", offset, _PARTS_AT_ONCE, *cut)


def _diff(units: Iterable[Unit], others: Iterable[bytes]) -> Diff:
    shown = [unit.shown for unit in sorted(units, key=lambda unit: unit.keys)]
    return Diff(
        [one for one in shown if isinstance(one, ItemChange)],
        [one for one in shown if isinstance(one, ThreadChange)],
        [one for one in shown if isinstance(one, FileChange)],
        sorted(others),
    )


def _sides(old: Any, new: Any, show: Callable[[Any], str]) -> Iterator[str]:
    return (f"  {sign} {show(one)}" for sign, one in (("-", old), ("+", new)) if one is not None)


def _field_lines(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    for name in old | new:
        was, now = (f"{name!r}: {one[name]!r}" if name in one else None for one in (old, new))
        if was != now:
            yield from _sides(was, now, str)


def _checkpoints(parts: Iterable[Change]) -> list[str]:
    names = (part.part or b"" for part in parts)
    return sorted(_thread.parts_of(one)[-1] for one in names if one.startswith(_thread.CHECKPOINT))


def _without_times(packed: bytes | None) -> bytes | None:
    return packed and packed.split(b" ", 2)[2]


def _kind(old: object, new: object) -> Literal["added", "changed", "removed"]:
    return "added" if old is None else "removed" if new is None else "changed"
