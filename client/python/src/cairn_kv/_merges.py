"""Result types for merges and key diffs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, NamedTuple

import redis


class ConflictError(redis.ResponseError):
    """A merge or adopt was rejected because it would lose changes. Nothing was modified."""


class Conflict(NamedTuple):
    """A location that both sides modified. `part` is the field, member or path."""

    key: bytes
    kind: Literal["key", "field", "member", "path", "index"]
    part: bytes | None


@dataclass
class Merged:
    """A merge's result: counts of affected keys in the origin, and the first 1,000 conflicts."""

    added: int
    changed: int
    removed: int
    conflict_count: int
    conflicts: list[Conflict]


class Change(NamedTuple):
    """The old and new value of a field, member, path, index or ID. None means absent."""

    part: bytes | None
    old: bytes | None
    new: bytes | None


@dataclass
class KeyChanges:
    """The differences between two states of a key. An expiry time of -1 means no TTL."""

    old_type: str
    new_type: str
    old_deadline_ms: int
    new_deadline_ms: int
    count: int
    changes: list[Change]
