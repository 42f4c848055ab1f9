"""The results of merges, and of comparing two states of a key."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, NamedTuple

import redis


class ConflictError(redis.ResponseError):
    """A merge or an adoption was refused, since it would lose changes. Nothing was changed."""


class Conflict(NamedTuple):
    """A place that both sides have changed. `part` is the field, member or path."""

    key: bytes
    kind: Literal["key", "field", "member", "path", "index"]
    part: bytes | None


@dataclass
class Merged:
    """How many keys of the origin a merge changes, and its first thousand conflicts."""

    added: int
    changed: int
    removed: int
    conflict_count: int
    conflicts: list[Conflict]


class Change(NamedTuple):
    """A field, member, path, index or id with its two texts. None stands for a missing one."""

    part: bytes | None
    old: bytes | None
    new: bytes | None


@dataclass
class KeyChanges:
    """The differences between two states of a key. A deadline of -1 is none."""

    old_type: str
    new_type: str
    old_deadline_ms: int
    new_deadline_ms: int
    count: int
    changes: list[Change]
