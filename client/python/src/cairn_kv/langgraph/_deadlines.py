"""TTL settings from LangGraph's `TTLConfig`."""

from __future__ import annotations

from typing import NamedTuple

from langgraph.store.base import TTLConfig

_KNOWN = {"refresh_on_read", "omit_expired", "default_ttl", "sweep_interval_minutes"}


class Deadlines(NamedTuple):
    """The TTL that writes set (0 for none), and whether reads refresh it."""

    default_ms: int = 0
    refresh_on_read: bool = True

    @classmethod
    def of(cls, config: TTLConfig | None) -> Deadlines:
        """Parse a `TTLConfig`. The sweep interval is ignored, since the server expires keys."""
        config = config or {}
        if unknown := set(config) - _KNOWN:
            raise ValueError(f"ttl has no option {', '.join(sorted(unknown))}")
        if not config.get("omit_expired", True):
            raise ValueError("omit_expired=False is not supported: what has expired is gone")
        return cls(to_ms(config.get("default_ttl")), config.get("refresh_on_read", True))

    @property
    def on_read_ms(self) -> int:
        return self.default_ms if self.refresh_on_read else 0


def to_ms(minutes: float | None) -> int:
    """Convert a TTL from minutes to milliseconds, and None to 0."""
    if minutes is None:
        return 0
    if not minutes > 0:
        raise ValueError(f"a TTL must be more than 0 minutes, got {minutes}")
    return max(1, round(minutes * 60_000))
