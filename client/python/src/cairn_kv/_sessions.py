"""Session transcript storage for the Claude Agent SDK. Does not import the SDK.

A project's keys share a hash tag, and therefore a cluster slot:

- a hash from session to the time of its last entry (milliseconds) and its JSON summary;
- per session, a set of its subagents' transcript subpaths;
- per transcript, a list of JSON entries and a set of their UUIDs.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from ._names import as_bytes, as_text, quote
from ._scripts import WRITE_ID_MS, load, write_id
from ._steps import Call, Steps, Word

_APPEND = load("scripts/append_entries.lua", whole=True)
_DELETE = load("scripts/delete_entries.lua")

Entry = Mapping[str, Any]
# Computes a session's summary from the previous summary (initially None) and the new entries.
Fold = Callable[[Any, list[Any]], Any]


class Session(NamedTuple):
    session_id: str
    modified_ms: int
    summary: Any


class Project:
    """The sessions of one project. The subpath of a main transcript is empty."""

    def __init__(self, prefix: str, name: str) -> None:
        self._sessions = f"{prefix}:sessions:{{{quote(name)}}}"

    def _subpaths(self, session: str) -> str:
        return f"{self._sessions}:subpaths:{quote(session)}"

    def _transcript(self, session: str, subpath: str) -> list[str]:
        # `quote` escapes braces, so they are unambiguous delimiters.
        name = quote(session) + (f"{{{quote(subpath)}}}" if subpath else "")
        return [f"{self._sessions}:entries:{name}", f"{self._sessions}:uuids:{name}"]

    def _for_write(self, session: str, subpaths: Sequence[str]) -> list[str]:
        keys = [self._sessions, self._subpaths(session), write_id(self._sessions)]
        return keys + [key for subpath in subpaths for key in self._transcript(session, subpath)]

    def append(
        self, session: str, subpath: str, entries: Sequence[Entry], fold: Fold
    ) -> Steps[None]:
        """Atomically append the entries with new UUIDs and update the summary."""
        keys = self._for_write(session, [subpath])
        while fresh := (yield from _unseen(keys[-1], entries)):
            old = new = b""
            if not subpath:
                stored = yield Call("HGET", self._sessions, as_bytes(session))
                old = (stored or b"").partition(b" ")[2]
                new = _packed(fold(json.loads(old) if old else None, fresh))
            words: list[Word] = [WRITE_ID_MS, as_bytes(session), as_bytes(subpath), old, new]
            words += (word for entry in fresh for word in (_uuid(entry), _packed(entry)))
            if (yield from _APPEND.call(keys, words)):
                return

    def load(self, session: str, subpath: str) -> Steps[list[Any]]:
        entries, _ = self._transcript(session, subpath)
        return [*map(json.loads, (yield Call("LRANGE", entries, 0, -1)))]

    def sessions(self) -> Steps[list[Session]]:
        found = []
        for session, stored in (yield Call("HGETALL", self._sessions)).items():
            modified_ms, _, summary = stored.partition(b" ")
            found.append(Session(as_text(session), int(modified_ms), json.loads(summary)))
        return found

    def subpaths(self, session: str) -> Steps[list[str]]:
        return sorted(map(as_text, (yield Call("SMEMBERS", self._subpaths(session)))))

    def delete(self, session: str, subpath: str) -> Steps[None]:
        """Delete a transcript. Deleting a main transcript also deletes its subagents'."""
        while True:
            subpaths = [subpath] if subpath else ["", *(yield from self.subpaths(session))]
            words: list[Word] = [WRITE_ID_MS, as_bytes(session), *map(as_bytes, subpaths)]
            if (yield from _DELETE.call(self._for_write(session, subpaths), words)):
                return


def _unseen(uuids_key: str, entries: Sequence[Entry]) -> Steps[list[Entry]]:
    """Drop entries with a stored or duplicate UUID. Entries without a UUID are kept."""
    uuids = [*filter(None, map(_uuid, entries))]
    stored = (yield Call("SMISMEMBER", uuids_key, *uuids)) if uuids else []
    seen = {uuid for uuid, is_stored in zip(uuids, stored, strict=True) if is_stored}
    fresh = []
    for entry in entries:
        uuid = _uuid(entry)
        if not uuid or uuid not in seen:
            fresh.append(entry)
            seen.add(uuid)
    return fresh


def _uuid(entry: Entry) -> bytes:
    uuid = entry.get("uuid")
    return as_bytes(uuid) if isinstance(uuid, str) else b""


def _packed(value: Any) -> bytes:
    return as_bytes(json.dumps(value, ensure_ascii=False, separators=(",", ":")))
