"""New embeddings for items whose fields a merge has combined.

The merge itself keeps both sides' vectors, so it never waits for a model or fails with one.
"""

from __future__ import annotations

import json
import logging
from contextvars import ContextVar

from langgraph.store.base import PutOp

from .._steps import Call, Pipeline, Steps, raise_errors
from .._within import Database
from ._items import Root, Stored, parts_of
from ._thread import script
from ._vectors import Vectors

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


def reembed(indexes: Indexes, root: Root, name: bytes) -> Steps[None]:
    """Embed an item's current value, if it has vectors and its store's index is known."""
    if (vectors := indexes.get(root.prefix)) is None:
        return
    keys = root.keys(name)
    try:
        reads = [Call("GET", keys[0]), Call("JSON.GET", keys[1], "$.fields")]
        packed, fields = raise_errors((yield Pipeline(reads)))
        if packed is None or fields is None:
            return
        [index] = json.loads(fields) or [None]
        put = PutOp(*parts_of(name), Stored.unpack(packed).value, index)
        [document] = yield from vectors.elsewhere().documents([put])
        yield from _REEMBED.call(keys, [packed, document])
    except Exception as error:
        # The merge has succeeded, and an exception would make the caller repeat the run.
        _LOG.warning(
            "The merged item %s was not embedded again (%r). It has both sides' vectors until its "
            "next put.",
            parts_of(name),
            error,
        )
