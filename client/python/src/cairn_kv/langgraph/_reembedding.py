"""New embeddings for stored items: after a change of model, or a merge that combined their fields.

The merge itself keeps both sides' vectors, so it never waits for a model or fails with one.
"""

from __future__ import annotations

import logging
from contextvars import ContextVar

from langgraph.store.base import PutOp

from .._steps import Steps
from .._within import Database
from ._items import Root, Stored, parts_of
from ._thread import script
from ._vectors import Vectors, read_embedded

_REEMBED = script("reembed.lua")
_LOG = logging.getLogger("cairn_kv")

# Stores' indexes by key prefix.
Indexes = dict[str, Vectors]

# The branches of the enclosing `with` blocks. A checkpointer has no embedding model, so its branch
# learns it from the stores that the run uses.
_open: ContextVar[tuple[tuple[int, Indexes], ...]] = ContextVar("cairn_branches", default=())


def start_collecting(branch: int, indexes: Indexes) -> None:
    """Add to `indexes` those of the stores that this context uses in a branch."""
    _open.set((*_open.get(), (branch, indexes)))


def stop_collecting(indexes: Indexes) -> None:
    _open.set(tuple(one for one in _open.get() if one[1] is not indexes))


def record_use(database: Database | None, used: Indexes) -> None:
    for branch, indexes in _open.get():
        if branch == database:
            indexes.update(used)


def embed_again(vectors: Vectors, root: Root, names: list[bytes]) -> Steps[int]:
    """Replace these items' vectors, unless a put does so meanwhile. Return how many had any."""
    found = yield from read_embedded(root.prefix, names)
    puts = [
        PutOp(*parts_of(name), Stored.unpack(packed).value, old.get("fields"))
        for name, packed, old in found
    ]
    for (name, packed, _), new in zip(found, (yield from vectors.documents(puts)), strict=True):
        yield from _REEMBED.call(root.keys(name), [packed, new])
    return len(found)


def reembed(indexes: Indexes, root: Root, name: bytes) -> Steps[None]:
    """Embed an item's current value, if it has vectors and its store's index is known."""
    if (vectors := indexes.get(root.prefix)) is None:
        return
    try:
        yield from embed_again(vectors.elsewhere(), root, [name])
    except Exception as error:
        # The merge has succeeded, and an exception would make the caller repeat the run.
        _LOG.warning(
            "The merged item %s was not embedded again (%r). It has both sides' vectors until its "
            "next put.",
            parts_of(name),
            error,
        )
