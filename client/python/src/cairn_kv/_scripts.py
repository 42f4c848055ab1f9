"""Lua script loading, and the write IDs with which scripts deduplicate retries."""

from __future__ import annotations

from importlib import resources
from uuid import uuid4

from ._steps import Script

# TTL of a write ID. redis-py retries up to ten times, waiting up to five seconds each time.
WRITE_ID_MS = 300_000


def load(path: str, *, whole: bool = False) -> Script:
    """Load a script from the package. `whole` prepends `whole.lua`."""
    paths = ["scripts/whole.lua", path] if whole else [path]
    package = resources.files(__package__)
    return Script("\n".join(package.joinpath(one).read_text("utf-8") for one in paths))


def write_id(tag: str) -> str:
    """Return a unique write ID key in the same slot as the keys prefixed with `tag`."""
    return f"{tag}:write:{uuid4().hex}"
