"""Semantic search: item embeddings and their server-side index.

An embedded item has a JSON document with the same hash tag. One script writes both, and they expire
together. The document contains:

- `within`: tags for the item's namespace and each of its ancestors;
- `vectors`: one vector per text of the item. The nearest determines the score;
- `stamp`: identifies the store that embedded it (`_provenance.py`);
- `fields`: the `index` of the item's put, if it had one, so that a merge can embed it again.
"""

from __future__ import annotations

import copy
import hashlib
import json
import re
import struct
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from langgraph.store.base import IndexConfig, PutOp, ensure_embeddings, get_text_at_path
from redis.exceptions import ResponseError

from .. import _compat
from .._commands import Idempotent
from .._names import as_text, glob
from .._steps import Call, Keys, Local, Pipeline, Steps, Word, pause, raise_errors
from ._items import Namespace, Root, Stored, all_vectors, as_stored, name_of_vectors, parts_of
from ._provenance import ModelMismatchError, Provenance, Sample, Vector

_INDEXING_PAUSE_S = 0.02
_STALLED_S = 30


class CairnIndexConfig(IndexConfig, total=False):
    """LangGraph's `IndexConfig` with a Cairn-specific option."""

    approximate: bool
    """Use approximate search (HNSW): much faster on large stores, with slightly lower recall."""


class Hit(NamedTuple):
    """A result of a vector search."""

    similarity: float
    stamp: str | None


class Vectors:
    """A store's vector index."""

    def __init__(self, config: IndexConfig, prefix: str) -> None:
        if "dims" not in config or "embed" not in config:
            raise ValueError(
                'index needs "dims" and "embed", such as {"dims": 384, "embed": model}'
            )
        self._dims = config["dims"]
        self._model = ensure_embeddings(config["embed"])
        self._fields = config.get("fields") or ["$"]
        self._prefix = prefix
        self._is_approximate = bool(config.get("approximate"))
        # Use a separate index per mode, so that the option also applies to existing items.
        kind = ":approximate" if self._is_approximate else ""
        self._index = f"{all_vectors(prefix)}{self._dims}{kind}"
        self._is_created = False
        self._has_rejected = False
        self._provenance = Provenance()

    def elsewhere(self) -> Vectors:
        """Return a copy for another database, where the index may not exist yet."""
        other = copy.copy(self)
        other._is_created = False
        return other

    def create(self) -> Steps[None]:
        """Create the index if needed, and wait for the backfill."""
        # FT.CREATE fails on a snapshot or when out of memory, even if the index exists.
        try:
            about = yield Call("FT.INFO", self._index)
        except ResponseError:
            yield from self._define()
            about = yield Call("FT.INFO", self._index)
        stalled_s = 0.0
        while int(_pairs(about)[b"indexing"]):
            if stalled_s >= _STALLED_S:
                raise TimeoutError(
                    f"The index {self._index} lacks vectors, and has taken none for {_STALLED_S} "
                    "seconds. If this is a snapshot from while it filled, search a branch of that."
                )
            yield pause(_INDEXING_PAUSE_S)
            before, about = about, (yield Call("FT.INFO", self._index))
            has_grown = _pairs(about)[b"num_docs"] != _pairs(before)[b"num_docs"]
            stalled_s = 0 if has_grown else stalled_s + _INDEXING_PAUSE_S
        self._is_created = True
        self._has_rejected = int(_pairs(about).get(b"hash_indexing_failures", 0)) > 0

    def _define(self) -> Steps[None]:
        kind = ["HNSW", "8", "APPROXIMATE", "YES"] if self._is_approximate else ["FLAT", "6"]
        vector = ["VECTOR", *kind, "TYPE", "FLOAT32", "DIM", str(self._dims)]
        try:
            yield Call(
                Idempotent("FT.CREATE"),
                *(self._index, "ON", "JSON", "PREFIX", 1, all_vectors(self._prefix)),
                *("SCHEMA", "$.within[*]", "AS", "within", "TAG"),
                *("$.vectors[*]", "AS", "vectors", *vector, "DISTANCE_METRIC", "COSINE"),
            )
        except ResponseError as error:
            if _compat.lacks_command(error):
                raise NotImplementedError(
                    "This server has no vector search: use Cairn, or leave `index` out."
                ) from error
            if not _compat.is_duplicate_index(error):
                raise

    def _can_search(self) -> Steps[bool]:
        """Create the index. If that is rejected and there are no vectors, return False."""
        try:
            yield from self.create()
        except ResponseError:
            if (yield Keys(f"{glob(all_vectors(self._prefix))}*")):
                raise
            return False
        return True

    def documents(self, ops: Sequence[PutOp]) -> Steps[list[bytes]]:
        """The document for each of these writes; empty where the item gets no vectors."""
        texts = [self._texts(op) for op in ops]
        if any(texts) and not self._is_created:
            yield from self.create()
        vectors = yield from self._embed_all(text for some in texts for text in some)
        return [
            _document(op, [vectors[text] for text in some], self._provenance.stamp(some[0]))
            if some
            else b""
            for op, some in zip(ops, texts, strict=True)
        ]

    def _embed_all(self, texts: Iterable[str]) -> Steps[dict[str, Vector]]:
        if not (different := list(dict.fromkeys(texts))):
            return {}
        made = yield Local(
            lambda: self._model.embed_documents(different),
            lambda: self._model.aembed_documents(different),
        )
        return dict(zip(different, map(self._checked, made), strict=True))

    def check_model(self, namespace: Namespace, stamps: dict[bytes, str | None]) -> Steps[None]:
        """Raise unless this store's model has embedded the items that have these names and stamps.

        Items of an earlier model may rank too low to be among them, so this adds the first one in
        each index.
        """
        for index in (yield from self._indexes()):
            first = ("FT.SEARCH", index, _among(namespace), "RETURN", 1, "$.stamp")
            rows = _rows((yield Call(*first, "LIMIT", 0, 1, "DIALECT", 2)))
            stamps = stamps | {name_of_vectors(self._prefix, key): _stamp(row) for key, row in rows}
        names = [name for name, stamp in stamps.items() if not self._provenance.is_known(stamp)]
        samples = []
        for name, packed, document in (yield from read_embedded(self._prefix, names)):
            value, stamp = Stored.unpack(packed).value, document.get("stamp")
            if not self._provenance.is_known(stamp):
                texts = self._texts(PutOp(*parts_of(name), value, document.get("fields")))
                samples.append(Sample(name, value, texts, stamp, document["vectors"]))
        if foreign := (yield from self._provenance.first_foreign(samples, self._embed_all)):
            raise ModelMismatchError(
                f"The item {parts_of(foreign.name)} was embedded by another model, so it cannot be "
                "ranked. Use that model, or call reembed() on this store to switch to its own."
            )

    def _indexes(self) -> Steps[list[str]]:
        """Return this index, and those for other lengths if it has rejected any vector."""
        if not (self._is_created and self._has_rejected):
            return [self._index] if self._is_created else []
        pattern = re.compile(rf"{re.escape(all_vectors(self._prefix))}\d+(:approximate)?")
        names = yield Call("FT._LIST")
        return [name for name in map(as_text, names) if pattern.fullmatch(name)]

    def embed(self, query: str) -> Steps[bytes]:
        """Embed a query as a little-endian float32 vector."""
        vector = yield Local(
            lambda: self._model.embed_query(query), lambda: self._model.aembed_query(query)
        )
        return struct.pack(f"<{self._dims}f", *self._checked(vector))

    def nearest(self, namespace: Namespace, vector: bytes, count: int) -> Steps[dict[bytes, Hit]]:
        """Return the nearest items in or below a namespace, by name."""
        query = f"{_among(namespace)}=>[KNN {count} @vectors $vector AS distance]"
        search = Call(
            *("FT.SEARCH", self._index, query, "PARAMS", 2, "vector", vector, "SORTBY", "distance"),
            *("RETURN", 2, "distance", "$.stamp", "LIMIT", 0, count, "DIALECT", 2),
        )
        if not (self._is_created or (yield from self._can_search())):
            return {}
        try:
            reply = yield search
        except ResponseError as error:
            if not _compat.is_missing_index(error):
                raise
            # FLUSHDB drops the index, and so may a rollback.
            self._is_created = False
            if not (yield from self._can_search()):
                return {}
            reply = yield search
        return {
            name_of_vectors(self._prefix, key): Hit(_cosine(float(row[b"distance"])), _stamp(row))
            for key, row in _rows(reply)
        }

    def _texts(self, op: PutOp) -> list[str]:
        if op.value is None or op.index is False:
            return []
        value = as_stored(op.value)
        paths = self._fields if op.index is None else op.index
        return [text for path in paths for text in get_text_at_path(value, path)]

    def _checked(self, vector: Sequence[float]) -> list[float]:
        if len(vector) != self._dims:
            raise ValueError(
                f'The model makes vectors of {len(vector)} numbers, and "dims" says {self._dims}'
            )
        # Nine significant digits round-trip any float32.
        return [float(f"{number:.9g}") for number in vector]


def read_embedded(prefix: str, names: list[bytes]) -> Steps[list[tuple[bytes, bytes, Any]]]:
    """Return the name, stored form and document of those items that have vectors."""
    reads = []
    for name in names:
        item, vectors = Root(prefix, parts_of(name)[0][0]).keys(name)
        reads += [Call("GET", item), Call("JSON.GET", vectors)]
    replies = raise_errors((yield Pipeline(reads))) if reads else []
    found = zip(names, replies[::2], replies[1::2], strict=True)
    return [(name, packed, json.loads(text)) for name, packed, text in found if packed and text]


def _among(namespace: Namespace) -> str:
    return f"@within:{{{_tag(namespace)}}}" if namespace else "*"


def _stamp(row: dict[Word, Any]) -> str | None:
    return str(row[b"$.stamp"].decode()) if b"$.stamp" in row else None


def _tag(namespace: Namespace) -> str:
    """Hash a namespace to an alphanumeric tag that needs no escaping in queries."""
    path = ".".join(namespace).encode("utf-8", "surrogatepass")
    return hashlib.blake2b(path, digest_size=16).hexdigest()


def _document(op: PutOp, vectors: list[Vector], stamp: str) -> bytes:
    within = [_tag(op.namespace[: depth + 1]) for depth in range(len(op.namespace))]
    fields = {"fields": list(op.index)} if op.index else {}
    document = {"within": within, "vectors": vectors, "stamp": stamp, **fields}
    return json.dumps(document, separators=(",", ":"), allow_nan=False).encode()


def _cosine(distance: float) -> float:
    """Convert distance to similarity. NaN (a zero vector) becomes 0, as in LangGraph."""
    return 1 - distance if distance == distance else 0.0


def _pairs(reply: Any) -> dict[Word, Any]:
    """Convert a RESP2 or RESP3 map to a dict."""
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))


def _rows(reply: Any) -> list[tuple[bytes, dict[Word, Any]]]:
    """The keys and fields of a reply to FT.SEARCH, in either protocol."""
    if isinstance(reply, dict):
        return [(row[b"id"], row[b"extra_attributes"]) for row in reply[b"results"]]
    return list(zip(reply[1::2], map(_pairs, reply[2::2]), strict=True))
