"""A client-side cache of each thread's stored blobs, to avoid encoding and sending them again.

The cache may be stale: the server verifies that the blobs omitted from a write exist. If any is
missing, as after pruning or a restore, the client invalidates the thread and sends everything.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Mapping
from threading import Lock

from ._values import Description

# About 100 bytes each.
_MOST_NAMES = 200_000

# Namespace, channel and version.
Version = tuple[str, str, str | int | float]


class Known:
    """The blobs, messages and channel versions known to be stored for one thread."""

    def __init__(self) -> None:
        self.blobs: set[bytes] = set()
        # Digests by fingerprint.
        self.messages: dict[bytes, bytes] = {}
        self.values: dict[Version, Description | None] = {}

    def __len__(self) -> int:
        return len(self.blobs) + len(self.messages) + len(self.values)


class Memory:
    """An LRU cache of `Known` entries by thread."""

    def __init__(self) -> None:
        self._threads: OrderedDict[str, Known] = OrderedDict()
        self._size = 0
        self._lock = Lock()

    def of(self, identity: str) -> Known:
        return self._threads.get(identity) or Known()

    def learn(
        self,
        identity: str,
        *,
        blobs: Iterable[bytes] = (),
        messages: Mapping[bytes, bytes] = {},
        values: Mapping[Version, Description | None] = {},
    ) -> None:
        """Cache what was just read or written."""
        with self._lock:
            known = self._threads.pop(identity, None) or Known()
            self._size -= len(known)
            known.blobs.update(blobs)
            known.messages.update(messages)
            known.values.update(values)
            self._threads[identity] = known
            self._size += len(known)
            while self._size > _MOST_NAMES:
                self._size -= len(self._threads.popitem(last=False)[1])

    def forget(self, identity: str) -> None:
        with self._lock:
            self._size -= len(self._threads.pop(identity, ()))
