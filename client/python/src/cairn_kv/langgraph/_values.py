"""Content-addressed value storage, which stores each message once.

A value is encoded as a small description plus blobs. A long list is described by its elements'
digests, which are themselves stored in blobs of 8, 16, 32 ... digests, following the binary
representation of its length. After an append, a list shares almost all blobs with its previous
version, so a history of `n` messages costs `n log n` digests instead of `n²` messages.

A blob's name is its hash field: `b` (value) or `l` (digest list), followed by its digest.

A blob that may be compressed has a digest of its plain form, so its name does not depend on the
codec's version and a known blob is not compressed again. That digest is personalized, so that a
compressed blob never replaces one that an older version of this package can read.

A small dict is described per item, since it may contain such lists. Its keys appear in plaintext
only with LangGraph's default serializer. Other serializers may encrypt, so the keys are serialized
as an extra item and the remaining items are numbered.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from typing import Any

from langchain_core.messages import BaseMessage
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.checkpoint.serde.types import _DeltaSnapshot, _TranscriptRef

from . import _compression as compression
from ._encrypted import Steady
from ._fingerprints import fingerprint

# A msgpack-serializable list whose first element is a type tag.
Description = list[Any]
_SMALL, _BLOB, _LIST, _DICT, _SNAPSHOT, _TRANSCRIPT, _KEYS = range(7)

VALUE, NAMES = b"b", b"l"
_DIGEST_BYTES = 16
_SMALL_BYTES = 64
_CHUNK = 8
_DICT_KEYS = 16


class Encoder:
    """Encodes values as descriptions and collects the referenced blobs.

    `stored` maps the fingerprints of messages to their digests. Their blobs are not collected.
    """

    def __init__(
        self, serde: SerializerProtocol, stored: Mapping[bytes, bytes], *, compress: bool = False
    ) -> None:
        self._serde, self._stored = serde, stored
        self._has_custom_serde = type(serde) is not JsonPlusSerializer
        # Another serializer's output may depend on more than the message.
        plain = serde.plain if isinstance(serde, Steady) else serde
        self._uses_fingerprints = type(plain) is JsonPlusSerializer
        self._is_encrypted = plain is not serde
        self._compress = compress
        self._compressible: set[bytes] = set()
        self.blobs: dict[bytes, bytes] = {}
        # Additions to `stored`, valid once `blobs` are stored.
        self.messages: dict[bytes, bytes] = {}

    def stored_form(self, name: bytes) -> bytes:
        """Return one of `blobs` as it is sent to the server."""
        if name not in self._compressible:
            return self.blobs[name]
        return compression.compress(self.blobs[name], has_custom_serde=self._has_custom_serde)

    def describe(self, value: Any) -> Description:
        if type(value) is _TranscriptRef:
            return [_TRANSCRIPT, value.transcript_id, value.head]
        if type(value) is _DeltaSnapshot:
            return [_SNAPSHOT, self.describe(value.value)]
        if type(value) is dict and 0 < len(value) <= _DICT_KEYS and all(map(_is_text, value)):
            return [_DICT, self._items(value)]
        return self._list_or_whole(value)

    def would_hide(self, description: Description) -> bool:
        """Return whether a stored description exposes dict keys that this encoder would hide."""
        if description[0] == _SNAPSHOT:
            return self.would_hide(description[1])
        return self._has_custom_serde and description[0] == _DICT and _keys(description[1]) is None

    def whole(self, value: Any) -> Description:
        """Encode `value` without splitting it."""
        payload = self._payload(value)
        if len(payload) < _SMALL_BYTES:
            return [_SMALL, payload]
        return [_BLOB, self._add(VALUE, payload)]

    def _items(self, value: dict[str, Any]) -> dict[str, Description]:
        if not self._has_custom_serde:
            return {key: self._list_or_whole(item) for key, item in value.items()}
        items = {str(at): self._list_or_whole(item) for at, item in enumerate(value.values())}
        return {"": [_KEYS, self._payload(list(value))], **items}

    def _list_or_whole(self, value: Any) -> Description:
        # Numeric lists are assumed to be vectors, which are not appended to.
        if type(value) is not list or not value or isinstance(value[0], int | float | None):
            return self.whole(value)
        if self._uses_fingerprints and isinstance(value[0], BaseMessage):
            digests = [self._message(item) for item in value]
        else:
            payloads = [self._payload(item) for item in value]
            # For small elements, digests would take as much space as the data.
            if sum(map(len, payloads)) < _SMALL_BYTES * len(payloads):
                return self.whole(value)
            digests = [self._add(VALUE, payload) for payload in payloads]
        chunks = [
            self._add(NAMES, b"".join(digests[start:end])) for start, end in _chunks(len(value))
        ]
        tail = digests[len(value) // _CHUNK * _CHUNK :]
        return [_LIST, len(value), b"".join(chunks + tail)]

    def _message(self, message: Any) -> bytes:
        """Return a message's digest. Serialize it unless it is stored."""
        key = fingerprint(message, self._is_encrypted)
        if key is None or (digest := self._stored.get(key)) is None:
            digest = self._add(VALUE, self._payload(message))
            # The next step runs during a put, and may have edited the message.
            if key is not None and key == fingerprint(message, self._is_encrypted):
                self.messages[key] = digest
        return digest

    def _payload(self, value: Any) -> bytes:
        kind, data = self._serde.dumps_typed(value)
        return kind.encode() + b"\0" + data

    def _add(self, kind: bytes, payload: bytes) -> bytes:
        is_compressible = self._compress and kind == VALUE and compression.is_eligible(payload)
        person = b"zstd" if is_compressible else b""
        digest = hashlib.blake2b(payload, digest_size=_DIGEST_BYTES, person=person).digest()
        if is_compressible:
            self._compressible.add(kind + digest)
        self.blobs[kind + digest] = payload
        return digest


def blobs_of(description: Description) -> Iterator[bytes]:
    """Yield the directly referenced blob names. `named_by` resolves the indirect ones."""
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
    """Return the blob names referenced by the digest lists among `blobs`."""
    lists = (payload for name, payload in blobs.items() if name.startswith(NAMES))
    return {VALUE + digest for payload in lists for digest in _split(payload)}


def elements_of(description: Description, blobs: Mapping[bytes, bytes]) -> list[Description]:
    """Describe each element of a split list, given its digest lists. Other values stay whole."""
    if description[0] != _LIST:
        return [description]
    return [[_BLOB, name[1:]] for name in _elements(description, blobs)]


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
    """Reconstruct a value from its description and blobs."""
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
    """Return a list's power-of-two chunk ranges, largest first."""
    found = []
    start = 0
    for digit in reversed(range(length.bit_length())):
        size = 1 << digit
        if size >= _CHUNK and length & size:
            found.append((start, start + size))
            start += size
    return found


def _load(serde: SerializerProtocol, payload: bytes) -> Any:
    kind, _, data = compression.decompress(payload).partition(b"\0")
    return serde.loads_typed((kind.decode(), data))


def _is_text(key: Any) -> bool:
    return type(key) is str
