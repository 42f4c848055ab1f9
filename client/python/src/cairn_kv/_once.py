"""Arguments of the CAIRN.ONCE prefix: a request ID and a timestamp in cluster time."""

from __future__ import annotations

import os
import secrets
import time
from typing import NamedTuple

from . import _compat

# Resync periodically: clocks drift, and the server may be upgraded.
_ASK_AFTER_S = 60
_ASK_AFTER_REFUSAL_S = 1
# Maximum clock skew between connections to the same cluster.
_AHEAD_US_MAX = 1_000_000


class Stamp(NamedTuple):
    """Identifies a request. A shard keeps the replies for each ID's latest timestamp."""

    id: str
    time_us: int

    @staticmethod
    def take(now_us: int) -> Stamp:
        """Reuse the most recently freed ID, to minimize the shards' deduplication records."""
        try:
            last = _free.pop()
        except IndexError:
            last = None
        if last is None or last.time_us > now_us + _AHEAD_US_MAX:
            return Stamp(secrets.token_urlsafe(12), now_us)
        return Stamp(last.id, max(now_us, last.time_us + 1))

    def free(self) -> None:
        """Release the ID. Call only after a reply; until then the request may be in flight."""
        _free.append(self)

    def prefix(self, step: int) -> tuple[str, str, str]:
        return "CAIRN.ONCE", self.id, f"{self.time_us}-{step}" if step else str(self.time_us)


_free: list[Stamp] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_free.clear)


class Clock:
    """A connection's estimate of cluster time, from CAIRN.ONCE without arguments."""

    def __init__(self) -> None:
        self._offset_us: int | None = None
        self._ask_at_s = 0.0
        # The server does not know the command: Redis or Valkey.
        self.is_unsupported = False

    @property
    def is_due(self) -> bool:
        return time.monotonic() >= self._ask_at_s

    def now_us(self) -> int | None:
        """Return the cluster time, or None if the prefix is unavailable."""
        return None if self._offset_us is None else _monotonic_us() + self._offset_us

    def learn(self, reply: object) -> None:
        """Update the clock from the server's timestamp or error reply."""
        self._offset_us = reply - _monotonic_us() if isinstance(reply, int) else None
        self.is_unsupported = _compat.lacks_once_prefix(reply)
        is_refused = self._offset_us is None and not self.is_unsupported
        self._ask_at_s = time.monotonic() + (_ASK_AFTER_REFUSAL_S if is_refused else _ASK_AFTER_S)


def _monotonic_us() -> int:
    return time.monotonic_ns() // 1000
