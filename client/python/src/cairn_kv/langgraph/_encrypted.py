"""Deduplication of encrypted values.

Encryption is randomized, which defeats content addressing: each step would store the whole history
again. A saver therefore caches each value's ciphertext and reuses it within the thread. This
reveals to the server which values are equal within a thread, but not across threads.
"""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from threading import Lock
from typing import Any

from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer

_MOST_BYTES = 64 << 20

Typed = tuple[str, bytes]


class Ciphertexts:
    """A cache of recent ciphertexts, keyed by a digest of the thread and the plaintext."""

    def __init__(self) -> None:
        self._found: OrderedDict[bytes, Typed] = OrderedDict()
        self._size = 0
        self._lock = Lock()

    def get(self, digest: bytes) -> Typed | None:
        return self._found.get(digest)

    def remember(self, digest: bytes, encrypted: Typed) -> None:
        with self._lock:
            if digest in self._found:
                self._found.move_to_end(digest)
                return
            self._found[digest] = encrypted
            self._size += len(encrypted[1])
            while self._size > _MOST_BYTES:
                self._size -= len(self._found.popitem(last=False)[1][1])


class Steady(SerializerProtocol):
    """A serializer that reuses cached ciphertexts for equal values within a thread."""

    def __init__(self, serde: EncryptedSerializer, known: Ciphertexts, thread: str) -> None:
        self._serde, self.plain = serde, serde.serde
        self._known = known
        self._thread = hashlib.blake2b(thread.encode(), digest_size=16).digest()

    def dumps_typed(self, obj: Any) -> Typed:
        plain = self.plain.dumps_typed(obj)
        digest = self._digest(plain)
        if (known := self._known.get(digest)) is not None:
            return known
        cipher, data = self._serde.cipher.encrypt(plain[1])
        encrypted = f"{plain[0]}+{cipher}", data
        self._known.remember(digest, encrypted)
        return encrypted

    def loads_typed(self, data: Typed) -> Any:
        kind, cipher = data[0].partition("+")[::2]
        if not cipher:
            return self._serde.loads_typed(data)
        plain = kind, self._serde.cipher.decrypt(cipher, data[1])
        self._known.remember(self._digest(plain), data)
        return self.plain.loads_typed(plain)

    def _digest(self, plain: Typed) -> bytes:
        text = self._thread + plain[0].encode() + b"\0" + plain[1]
        return hashlib.blake2b(text, digest_size=16).digest()
