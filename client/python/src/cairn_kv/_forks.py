"""What a forked child must leave to its parent.

A child inherits the descriptors of its parent, and the `with` blocks that it stands in.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO
from weakref import WeakSet

_private: WeakSet[IO[bytes]] = WeakSet()
_count = 0


def count() -> int:
    """How often this process has begun to fork."""
    return _count


def close_in_children(file: IO[bytes]) -> None:
    """Keep an unbuffered file from the children that are forked from now on."""
    _private.add(file)


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """A temporary directory, which stays when a child leaves the block."""
    path, owner = tempfile.mkdtemp(prefix="cairn-"), os.getpid()
    try:
        yield Path(path)
    finally:
        if os.getpid() == owner:
            shutil.rmtree(path, ignore_errors=True)


def _before() -> None:
    global _count
    _count += 1


def _in_child() -> None:
    for file in list(_private):
        file.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before, after_in_child=_in_child)
