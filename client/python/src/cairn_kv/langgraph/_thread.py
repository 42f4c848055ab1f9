"""Where a thread lies on the server.

Two keys hold a thread, and both have its id as their hash tag, so they are in one slot of any
cluster, are deleted together and have one deadline:

- the index, a sorted set without scores: which checkpoints there are, in order, and which tasks
  have pending writes;
- the data, a hash:

| field                                | value                                                     |
|--------------------------------------|-----------------------------------------------------------|
| `c` namespace, checkpoint            | metadata and checkpoint, with its values described  |
| `w` namespace, checkpoint, task      | pending writes                                            |
| `t` namespace, transcript            | where it forked off, and its last entry                   |
| `e` namespace, transcript, seq       | an entry                                                  |
| `b` digest                           | a value                                                   |
| `l` digest                           | digests of a list's elements                              |
| `revision`                           | a random number from each write; pruning adds a leading 0 |

A third key is there for some minutes after each write: its id. By that a write which comes twice
is known.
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
        # Threads of two databases may have one id, and a client must not take one for the other.
        self.identity = f"{database} {self.data}"

    def for_write(self) -> list[str]:
        """The keys of a write, with an id of its own."""
        return [self.data, self.index, write_id(self.data)]


def all_threads(prefix: str) -> str:
    """A pattern for the indexes of all threads."""
    return f"{glob(prefix)}:thread:{{*}}:index"


def thread_id_of(index: bytes) -> str:
    """The thread whose index is called `index`."""
    return unquote_name(index.decode().partition(":thread:{")[2].removesuffix("}:index"))


def field(kind: bytes, *parts: str | int) -> bytes:
    """The name of a field, or of a member of the index."""
    return kind + b"\0".join(quote(str(part)).encode() for part in parts)


def parts_of(name: bytes) -> list[str]:
    """What `field` made `name` of."""
    return [unquote_name(part.decode()) for part in name[1:].split(b"\0")]


def span(namespace: str, before: str | None = None) -> list[Word]:
    """The range of the index that has a namespace's checkpoints, from its end to its beginning."""
    start = field(CHECKPOINT, namespace)
    end = b"(" + (field(CHECKPOINT, namespace, before) if before else start + b"\1")
    return [end, b"[" + start + b"\0"]


def exactly(name: bytes) -> list[Word]:
    """The range of the index that has one member."""
    return [b"[" + name, b"[" + name]
