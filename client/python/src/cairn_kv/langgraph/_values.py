"""How values are stored: each message once, whoever refers to it.

A value becomes a small description and blobs, which are named by their content. A long list is
described by the names of its elements, and these names lie in blobs of 8, 16, 32 ... too, as a list
of `n` elements is cut by the binary digits of `n`. So a list that grew by one element shares nearly
everything with the one before, and a history of `n` messages costs `n log n` names, not `n²`
messages.

A name here is that of the field that holds the blob: `b` for a value, `l` for a list of names, and
a digest.

A small dict is described item by item, as it may hold such lists. Its keys stand in the description
only under LangGraph's plain serializer. Any other one may encrypt, so it gets the keys too. They
are then one more item, and the other items are numbered.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from typing import Any

from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.checkpoint.serde.types import _DeltaSnapshot, _TranscriptRef

# A description is what msgpack can hold; its first element says which kind it is.
Description = list[Any]
_SMALL, _BLOB, _LIST, _DICT, _SNAPSHOT, _TRANSCRIPT, _KEYS = range(7)

VALUE, NAMES = b"b", b"l"
_DIGEST_BYTES = 16
_SMALL_BYTES = 64
_CHUNK = 8
_DICT_KEYS = 16


class Encoder:
    """Describes values, and gathers the blobs that their descriptions name."""

    def __init__(self, serde: SerializerProtocol) -> None:
        self._serde = serde
        self._hides_keys = type(serde) is not JsonPlusSerializer
        self.blobs: dict[bytes, bytes] = {}

    def describe(self, value: Any) -> Description:
        if type(value) is _TranscriptRef:
            return [_TRANSCRIPT, value.transcript_id, value.head]
        if type(value) is _DeltaSnapshot:
            return [_SNAPSHOT, self.describe(value.value)]
        if type(value) is dict and 0 < len(value) <= _DICT_KEYS and all(map(_is_text, value)):
            return [_DICT, self._items(value)]
        return self._list_or_whole(value)

    def would_hide(self, description: Description) -> bool:
        """Whether a stored description shows keys that this encoder would not."""
        if description[0] == _SNAPSHOT:
            return self.would_hide(description[1])
        return self._hides_keys and description[0] == _DICT and _keys(description[1]) is None

    def whole(self, value: Any) -> Description:
        """Describe `value` as one piece."""
        payload = self._payload(value)
        if len(payload) < _SMALL_BYTES:
            return [_SMALL, payload]
        return [_BLOB, self._add(VALUE, payload)]

    def _items(self, value: dict[str, Any]) -> dict[str, Description]:
        if not self._hides_keys:
            return {key: self._list_or_whole(item) for key, item in value.items()}
        items = {str(at): self._list_or_whole(item) for at, item in enumerate(value.values())}
        return {"": [_KEYS, self._payload(list(value))], **items}

    def _list_or_whole(self, value: Any) -> Description:
        # Long lists of numbers are vectors: nobody appends to them.
        if type(value) is not list or not value or isinstance(value[0], int | float | None):
            return self.whole(value)
        payloads = [self._payload(item) for item in value]
        # The names of small elements would take as much as the elements do.
        if sum(map(len, payloads)) < _SMALL_BYTES * len(payloads):
            return self.whole(value)
        digests = [self._add(VALUE, payload) for payload in payloads]
        chunks = [
            self._add(NAMES, b"".join(digests[start:end])) for start, end in _chunks(len(value))
        ]
        tail = digests[len(value) // _CHUNK * _CHUNK :]
        return [_LIST, len(value), b"".join(chunks + tail)]

    def _payload(self, value: Any) -> bytes:
        kind, data = self._serde.dumps_typed(value)
        return kind.encode() + b"\0" + data

    def _add(self, kind: bytes, payload: bytes) -> bytes:
        digest = hashlib.blake2b(payload, digest_size=_DIGEST_BYTES).digest()
        self.blobs[kind + digest] = payload
        return digest


def blobs_of(description: Description) -> Iterator[bytes]:
    """The names in a description. Lists of names have further ones, which `named_by` gives."""
    match description:
        case [kind, digest] if kind == _BLOB:
            yield VALUE + digest
        case [kind, length, digests] if kind == _LIST:
            chunks = len(_chunks(length))
            for number, digest in enumerate(_split(digests)):
                yield (NAMES if number < chunks else VALUE) + digest
        case [kind, items] if kind == _DICT:
            for item in items.values():
                yield from blobs_of(item)
        case [kind, inner] if kind == _SNAPSHOT:
            yield from blobs_of(inner)


def named_by(blobs: Mapping[bytes, bytes]) -> set[bytes]:
    """The names in those of these blobs that are lists of names."""
    lists = (payload for name, payload in blobs.items() if name.startswith(NAMES))
    return {VALUE + digest for payload in lists for digest in _split(payload)}


def transcript_of(description: Description | None) -> _TranscriptRef | None:
    """The transcript that a channel points at, if its value is a pointer."""
    if description is not None and description[0] == _TRANSCRIPT:
        return _TranscriptRef(description[1], description[2])
    return None


def is_delta_snapshot(description: Description) -> bool:
    """Whether this is the value of a delta channel."""
    return bool(description[0] == _SNAPSHOT)


def restore(
    serde: SerializerProtocol, description: Description, blobs: Mapping[bytes, bytes]
) -> Any:
    """The value that was described, made of the blobs that its description names."""
    match description:
        case [kind, payload] if kind == _SMALL:
            return _load(serde, payload)
        case [kind, digest] if kind == _BLOB:
            return _load(serde, blobs[VALUE + digest])
        case [kind, _, _] if kind == _LIST:
            return [_load(serde, blobs[name]) for name in _elements(description, blobs)]
        case [kind, items] if kind == _DICT:
            if (keys := _keys(items)) is not None:
                items = {key: items[str(at)] for at, key in enumerate(_load(serde, keys))}
            return {key: restore(serde, item, blobs) for key, item in items.items()}
        case [kind, inner] if kind == _SNAPSHOT:
            return _DeltaSnapshot(restore(serde, inner, blobs))
        case [kind, transcript_id, head] if kind == _TRANSCRIPT:
            return _TranscriptRef(transcript_id, head)
    raise ValueError(
        f"A value is stored in a form ({description[0]}) that this version of cairn-kv does not "
        "know: upgrade it."
    )


def _keys(items: Mapping[str, Description]) -> bytes | None:
    """The serialized keys of a dict, if they are hidden."""
    match items.get(""):
        case [kind, bytes(payload)] if kind == _KEYS:
            return payload
    return None


def _elements(description: Description, blobs: Mapping[bytes, bytes]) -> Iterator[bytes]:
    for name in blobs_of(description):
        if name.startswith(NAMES):
            yield from (VALUE + digest for digest in _split(blobs[name]))
        else:
            yield name


def _split(digests: bytes) -> list[bytes]:
    return [digests[at : at + _DIGEST_BYTES] for at in range(0, len(digests), _DIGEST_BYTES)]


def _chunks(length: int) -> list[tuple[int, int]]:
    """Where the chunks of a list begin and end: the largest first, as in binary numbers."""
    found = []
    start = 0
    for digit in reversed(range(length.bit_length())):
        size = 1 << digit
        if size >= _CHUNK and length & size:
            found.append((start, start + size))
            start += size
    return found


def _load(serde: SerializerProtocol, payload: bytes) -> Any:
    kind, _, data = payload.partition(b"\0")
    return serde.loads_typed((kind.decode(), data))


def _is_text(key: Any) -> bool:
    return type(key) is str
