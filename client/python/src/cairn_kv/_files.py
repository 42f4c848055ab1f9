"""Framework-independent file storage for the deepagents and Strands backends.

A volume's keys share a hash tag, and therefore a cluster slot:

- the index, a lexicographically sorted set of paths;
- one string per file: creation and modification times in microseconds, then the content.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ._names import as_bytes, as_text, quote
from ._scripts import WRITE_ID_MS, load, write_id
from ._steps import Call, Steps, Word

_PUT = load("scripts/put_file.lua", whole=True)
_DELETE = load("scripts/delete_files.lua")
_STAT = load("scripts/stat_files.lua")
_PATHS_AT_ONCE = 1000
_FILES_AT_ONCE = 100
# Never occurs in UTF-8, so it is an upper bound for all paths with a given prefix.
_BEHIND = b"\xff"


class File(NamedTuple):
    created_us: int
    modified_us: int
    content: bytes

    @classmethod
    def unpack(cls, packed: bytes) -> File:
        created, modified, content = packed.split(b" ", 2)
        return cls(int(created), int(modified), content)

    def digest(self) -> str:
        return hashlib.sha1(b"%d %d %b" % self, usedforsecurity=False).hexdigest()


class Stat(NamedTuple):
    path: str
    modified_us: int
    size_bytes: int


class Volume:
    """One tree of files."""

    def __init__(self, prefix: str, name: str) -> None:
        self._tag = f"{prefix}:files:{{{quote(name)}}}"
        self.index = f"{self._tag}:index"

    def _key(self, path: str) -> str:
        return f"{self._tag}:file:{quote(path)}"

    def read(self, paths: Sequence[str]) -> Steps[dict[str, File]]:
        """Read files, omitting missing ones."""
        found: dict[str, File] = {}
        for some in pages(paths):
            packed = yield Call("MGET", *map(self._key, some))
            found |= {path: File.unpack(one) for path, one in zip(some, packed, strict=True) if one}
        return found

    def stat(self, paths: Sequence[str]) -> Steps[list[Stat]]:
        """Return file metadata, omitting missing files."""
        found = []
        for some in pages(paths):
            result = yield from _STAT.call([*map(self._key, some)], [])
            found += [
                Stat(path, File.unpack(times).modified_us, size_bytes)
                for path, (times, size_bytes) in zip(some, result, strict=True)
                if times
            ]
        return found

    def write(self, path: str, content: bytes, *, replacing: File | None = None) -> Steps[bool]:
        """Store a file. Return False if `replacing` no longer matches (compare-and-swap)."""
        expected = "" if replacing is None else replacing.digest()
        keys = [self.index, write_id(self._tag), self._key(path)]
        return bool((yield from _PUT.call(keys, [WRITE_ID_MS, as_bytes(path), content, expected])))

    def delete(self, paths: Sequence[str]) -> Steps[None]:
        """Delete files atomically."""
        words: list[Word] = [WRITE_ID_MS, *map(as_bytes, paths)]
        yield from _DELETE.call([self.index, write_id(self._tag), *map(self._key, paths)], words)

    def paths(self, beginning: str, *, is_shallow: bool = False) -> Steps[list[str]]:
        """List the paths with a prefix, sorted. `is_shallow` truncates them at the next slash."""
        head = as_bytes(beginning)
        start, end = b"[" + head, b"(" + head + _BEHIND
        found: dict[bytes, None] = {}
        while True:
            page = yield Call("ZRANGEBYLEX", self.index, start, end, "LIMIT", 0, _PATHS_AT_ONCE)
            for path in page:
                cut = path.find(b"/", len(head)) + 1 if is_shallow else 0
                found[path[:cut] or path] = None
                start = b"(" + (path[:cut] + _BEHIND if cut else path)
            if len(page) < _PATHS_AT_ONCE:
                return [*map(as_text, found)]


def pages(paths: Sequence[str]) -> Iterator[Sequence[str]]:
    """Split paths into batches, one per command."""
    return (paths[at : at + _FILES_AT_ONCE] for at in range(0, len(paths), _FILES_AT_ONCE))
