"""Key layout and encoding of store items.

Items with the same first namespace label share a hash tag, and therefore a cluster slot. Each such
label has:

- the index, a lexicographically sorted set of item names: the dot-joined namespace, a NUL byte and
  the key;
- `deadlines`, a sorted set of the same names by expiry time;
- one string per item: creation time, update time, TTL and JSON value;
- one document per item that has vectors (`_vectors.py`).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from datetime import UTC, date, datetime, time, timedelta
from enum import Enum
from typing import Any, NamedTuple
from uuid import UUID

from .._names import as_bytes, as_text, glob, quote, unquote_name
from .._scripts import write_id

Namespace = tuple[str, ...]

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Root:
    """The keys for all namespaces that begin with one label."""

    def __init__(self, prefix: str, label: str) -> None:
        self.prefix, self.label = prefix, label
        tag = f"{prefix}:store:{{{quote(label)}}}"
        self.index = f"{tag}:index"
        self.deadlines = f"{tag}:deadlines"
        self._tag = tag
        self._vectors = f"{all_vectors(prefix)}{{{quote(label)}}}:"

    def item(self, name: bytes) -> str:
        return f"{self._tag}:item:{quote(as_text(name))}"

    def keys(self, name: bytes) -> list[str]:
        """The key of an item, and that of its vectors."""
        return [self.item(name), f"{self._vectors}{quote(as_text(name))}"]

    def write_id(self) -> str:
        return write_id(self._tag)


def all_roots(prefix: str) -> str:
    """A pattern for all indexes."""
    return f"{glob(prefix)}:store:{{*}}:index"


def all_vectors(prefix: str) -> str:
    """Return the key prefix of all vector documents."""
    return f"{prefix}:vectors:"


def name_of_vectors(prefix: str, key: bytes) -> bytes:
    """Extract the item name from a vector document's key."""
    return as_bytes(unquote_name(key.decode().removeprefix(all_vectors(prefix)).partition("}:")[2]))


def label_of(index: bytes) -> str:
    """Extract the label from an index key."""
    return unquote_name(index.decode().partition(":store:{")[2].removesuffix("}:index"))


def name_of(namespace: Namespace, key: str) -> bytes:
    return as_bytes(f"{'.'.join(namespace)}\0{key}")


def parts_of(name: bytes) -> tuple[Namespace, str]:
    """Invert `name_of`."""
    namespace, _, key = as_text(name).partition("\0")
    return tuple(namespace.split(".")), key


def ranges(namespace: Namespace) -> list[tuple[bytes, bytes]]:
    """Return the index ranges that cover a namespace and its descendants."""
    if not namespace:
        return [(b"-", b"+")]
    path = as_bytes(".".join(namespace))
    return [(b"[" + path + b"\0", b"(" + path + b"\1"), (b"[" + path + b".", b"(" + path + b"/")]


class Stored(NamedTuple):
    """A decoded item."""

    created_at: datetime
    updated_at: datetime
    ttl_ms: int
    value: dict[str, Any]

    @classmethod
    def unpack(cls, packed: bytes) -> Stored:
        created, updated, ttl_ms, value = packed.split(b" ", 3)
        return cls(_time(created), _time(updated), int(ttl_ms), json.loads(as_text(value)))


def pack_value(value: Mapping[str, Any]) -> bytes:
    """Serialize a value as JSON. The write script prepends the timestamps."""
    return pack_json(dict(value))


def pack_json(value: Any) -> bytes:
    """Serialize a value or one of its fields, in the form that `merge_fields.lua` expects."""
    try:
        text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=_simpler)
    except (TypeError, ValueError) as error:
        raise TypeError(
            f"A store holds what JSON can, and dates, times, UUIDs, enums and dataclasses: {error}"
        ) from error
    return as_bytes(text)


def as_stored(value: Any) -> Any:
    """Normalize a value to its stored form, for filters and embeddings."""
    if isinstance(value, Mapping):
        return {key: as_stored(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [as_stored(item) for item in value]
    try:
        simpler = _simpler(value)
    except TypeError:
        return value
    return as_stored(simpler)


def _simpler(value: Any) -> Any:
    """Convert a non-JSON type as LangGraph's SQL stores do."""
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID):
        return str(value)
    if is_dataclass(value) and not isinstance(value, type):
        names = (field.name for field in fields(value) if not field.name.startswith("_"))
        return {name: getattr(value, name) for name in names}
    raise TypeError(f"{type(value).__name__} is none of these")


def now_us() -> int:
    return (datetime.now(UTC) - _EPOCH) // timedelta(microseconds=1)


def _time(microseconds: bytes) -> datetime:
    return _EPOCH + timedelta(microseconds=int(microseconds))
