"""The package's Lua scripts, and the ids by which they know a repeated write."""

from __future__ import annotations

from importlib import resources
from uuid import uuid4

from ._steps import Script

# redis-py repeats a command up to ten times, and waits for each reply for up to five seconds.
WRITE_ID_MS = 300_000


def load(path: str, *, whole: bool = False) -> Script:
    """The script at a path in the package. With `whole`, `whole.lua` stands before it."""
    paths = ["scripts/whole.lua", path] if whole else [path]
    package = resources.files(__package__)
    return Script("\n".join(package.joinpath(one).read_text("utf-8") for one in paths))


def write_id(tag: str) -> str:
    """A new key for the id of a write, in the slot of the keys that begin with `tag`."""
    return f"{tag}:write:{uuid4().hex}"
