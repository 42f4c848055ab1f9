"""Key layout of a thread.

A thread has two keys, both with its ID as the hash tag. They share a cluster slot and a TTL, and
are deleted together:

- the index, a lexicographically sorted set of checkpoints and of tasks with pending writes;
- the data, a hash:

| field                           | value                                             |
|---------------------------------|---------------------------------------------------|
| `c` namespace, checkpoint       | metadata, checkpoint and value descriptions       |
| `w` namespace, checkpoint, task | pending writes                                    |
| `t` namespace, transcript       | fork point and last sequence number               |
| `e` namespace, transcript, seq  | an entry                                          |
| `b` digest                      | a value                                           |
| `l` digest                      | digests of a list's elements                      |
| `revision`                      | random, set by each write; pruning prepends a 0   |

Each write also creates a write ID key, which lives for a few minutes to deduplicate retries.
"""

from __future__ import annotations

from .._names import glob, quote, unquote_name
from .._scripts import load, write_id
from .._steps import Script, Word
from .._within import Database

CHECKPOINT, WRITES, TRANSCRIPT, ENTRY = b"c", b"w", b"t", b"e"


def script(name: str, *, whole: bool = False) -> Script:
    return load(f"langgraph/scripts/{name}", whole=whole)


class Thread:
    """The keys of one thread."""

    def __init__(self, prefix: str, thread_id: str, database: Database | None = None) -> None:
        self.thread_id, self.database = thread_id, database
        self.data = f"{prefix}:thread:{{{quote(thread_id)}}}"
        self.index = f"{self.data}:index"
        # Cache key. Includes the database, since thread IDs are unique only within one.
        self.identity = f"{database} {self.data}"

    def for_write(self) -> list[str]:
        """Return the keys for a write, including a new write ID."""
        return [self.data, self.index, write_id(self.data)]


def all_threads(prefix: str) -> str:
    """A pattern for the indexes of all threads."""
    return f"{glob(prefix)}:thread:{{*}}:index"


def thread_id_of(index: bytes) -> str:
    """Extract the thread ID from an index key."""
    return unquote_name(index.decode().partition(":thread:{")[2].removesuffix("}:index"))


def field(kind: bytes, *parts: str | int) -> bytes:
    """The name of a field, or of a member of the index."""
    return kind + b"\0".join(quote(str(part)).encode() for part in parts)


def parts_of(name: bytes) -> list[str]:
    """Invert `field`."""
    return [unquote_name(part.decode()) for part in name[1:].split(b"\0")]


def span(namespace: str, before: str | None = None) -> list[Word]:
    """Return the index range of a namespace's checkpoints, upper bound first."""
    start = field(CHECKPOINT, namespace)
    end = b"(" + (field(CHECKPOINT, namespace, before) if before else start + b"\1")
    return [end, b"[" + start + b"\0"]


def exactly(name: bytes) -> list[Word]:
    """Return the index range that contains only `name`."""
    return [b"[" + name, b"[" + name]
