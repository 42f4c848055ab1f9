"""Fork safety.

A child inherits its parent's descriptors and active `with` blocks, but must not interfere with the
parent's resources.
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
    """Return the number of forks that this process has started."""
    return _count


def close_in_children(file: IO[bytes]) -> None:
    """Close an unbuffered file in every child forked from now on."""
    _private.add(file)


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Create a temporary directory that only the creating process removes."""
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
