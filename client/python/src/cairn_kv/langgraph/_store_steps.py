"""Sans-I/O operations shared by both stores."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from itertools import islice

from langgraph.store.base import (
    GetOp,
    Item,
    ListNamespacesOp,
    Op,
    PutOp,
    Result,
    SearchItem,
    SearchOp,
    validate_op_namespace,
)
from redis.exceptions import OutOfMemoryError

from .._scripts import WRITE_ID_MS
from .._steps import Call, Keys, Steps, Word
from ._deadlines import to_ms
from ._filters import in_namespace, matches
from ._items import (
    Namespace,
    Root,
    Stored,
    all_roots,
    as_stored,
    label_of,
    name_of,
    now_us,
    pack_value,
    parts_of,
    ranges,
)
from ._reembedding import embed_again
from ._thread import script
from ._vectors import Vectors

_WRITE = script("store.lua", whole=True)
_TOUCH = script("touch.lua")
_NAMES = script("names.lua")
_PAGE = 100
_NO_INDEX = 'needs a store with an index, such as index={"dims": 384, "embed": model}'


def batch(prefix: str, vectors: Vectors | None, ops: Iterable[Op]) -> Steps[list[Result]]:
    """Execute reads, then writes. Only the last write to each item is applied."""
    results: list[Result] = []
    puts: dict[tuple[Namespace, str], PutOp] = {}
    for op in ops:
        validate_op_namespace(op)
        result: Result = None
        if isinstance(op, GetOp):
            result = yield from _get(prefix, op)
        elif isinstance(op, SearchOp):
            result = yield from _search(prefix, vectors, op)
        elif isinstance(op, ListNamespacesOp):
            result = yield from _list_namespaces(prefix, op)
        elif isinstance(op, PutOp):
            _check_put(op, vectors)
            puts[op.namespace, op.key] = op
        else:
            raise TypeError(f"A store has no operation {type(op).__name__}")
        results.append(result)
    yield from _put(prefix, vectors, list(puts.values()))
    return results


def reembed_all(prefix: str, vectors: Vectors | None, namespace: Namespace) -> Steps[int]:
    """Embed the items in and below a namespace again, and return their number."""
    if vectors is None:
        raise ValueError(f"reembed {_NO_INDEX}")
    count = 0
    for root in (yield from _roots(prefix, namespace)):
        for start, end in ranges(namespace):
            while start:
                names = yield from _names(root, start, end, _PAGE)
                start = b"(" + names[-1] if len(names) == _PAGE else b""
                count += yield from embed_again(vectors, root, names)
    return count


def _check_put(op: PutOp, vectors: Vectors | None) -> None:
    if not op.namespace:
        raise ValueError("An item needs a namespace with at least one label")
    if op.index and vectors is None:
        raise ValueError(f"`index` of an item {_NO_INDEX}")


def _put(prefix: str, vectors: Vectors | None, ops: list[PutOp]) -> Steps[None]:
    """Write items. Those with the same first label are written atomically."""
    values = [b"" if op.value is None else pack_value(op.value) for op in ops]
    documents = [b""] * len(ops) if vectors is None else (yield from vectors.documents(ops))
    by_root: dict[str, list[tuple[PutOp, bytes, bytes]]] = {}
    for write in zip(ops, values, documents, strict=True):
        by_root.setdefault(write[0].namespace[0], []).append(write)
    for label, some in by_root.items():
        root = Root(prefix, label)
        keys = [root.index, root.deadlines, root.write_id()]
        words: list[Word] = [WRITE_ID_MS, now_us()]
        for op, value, document in some:
            name = name_of(op.namespace, op.key)
            keys += root.keys(name)
            words += [name, to_ms(op.ttl), value, document]
        yield from _WRITE.call(keys, words)


def _get(prefix: str, op: GetOp) -> Steps[Item | None]:
    if not op.namespace:
        return None
    root = Root(prefix, op.namespace[0])
    name = name_of(op.namespace, op.key)
    packed = yield Call("GET", root.item(name))
    if packed is None:
        return None
    stored = Stored.unpack(packed)
    if op.refresh_ttl:
        yield from _touch(root, [(name, stored)])
    return Item(
        value=stored.value,
        key=op.key,
        namespace=op.namespace,
        created_at=stored.created_at,
        updated_at=stored.updated_at,
    )


def _search(prefix: str, vectors: Vectors | None, op: SearchOp) -> Steps[list[SearchItem]]:
    if op.limit < 0 or op.offset < 0:
        raise ValueError(f"limit and offset must be 0 or more, got {op.limit} and {op.offset}")
    op = op._replace(filter=as_stored(op.filter))
    if not op.query:
        return (yield from _list(prefix, op))
    if vectors is None:
        raise ValueError(f"`query` {_NO_INDEX}")
    return (yield from _nearest(prefix, vectors, op, (yield from vectors.embed(op.query))))


def _nearest(prefix: str, vectors: Vectors, op: SearchOp, vector: bytes) -> Steps[list[SearchItem]]:
    """Return the items nearest to a vector, followed by items without vectors.

    Filtering is client-side, so the query repeats with a larger count until enough items match.
    """
    end = count = op.offset + op.limit
    stored: dict[bytes, Stored] = {}
    while True:
        near = yield from vectors.nearest(op.namespace_prefix, vector, count)
        for root, names in _by_root(prefix, (name for name in near if name not in stored)):
            stored.update((yield from _items(root, names)))
        passed = [name for name in near if name in stored and _passes(stored[name], op)]
        if len(passed) >= end or len(near) < count:
            break
        count *= 4
    chosen = passed[op.offset : end]
    if op.refresh_ttl:
        for root, names in _by_root(prefix, chosen):
            yield from _touch(root, [(name, stored[name]) for name in names])
    found = [_search_item(name, stored[name], near[name].similarity) for name in chosen]
    if len(found) < op.limit:
        rest = op._replace(offset=max(0, op.offset - len(passed)), limit=op.limit - len(found))
        found += yield from _list(prefix, rest, near)
    # An item without a score may have vectors of another length.
    names = [name_of(item.namespace, item.key) for item in found]
    stamps = {name: near[name].stamp if name in near else None for name in names}
    yield from vectors.check_model(op.namespace_prefix, stamps)
    return found


def _by_root(prefix: str, names: Iterable[bytes]) -> list[tuple[Root, list[bytes]]]:
    by_label: dict[str, list[bytes]] = {}
    for name in names:
        by_label.setdefault(parts_of(name)[0][0], []).append(name)
    return [(Root(prefix, label), some) for label, some in by_label.items()]


def _passes(stored: Stored, op: SearchOp) -> bool:
    return not op.filter or matches(stored.value, op.filter)


def _list(prefix: str, op: SearchOp, but: Container[bytes] = ()) -> Steps[list[SearchItem]]:
    """Scan a namespace and its descendants, ordered by namespace and key."""
    found: list[SearchItem] = []
    to_skip = op.offset
    for root in (yield from _roots(prefix, op.namespace_prefix)):
        for start, end in ranges(op.namespace_prefix):
            while start and len(found) < op.limit:
                names: list[bytes] = yield from _names(root, start, end, _PAGE)
                start = b"(" + names[-1] if len(names) == _PAGE else b""
                items = yield from _items(root, [name for name in names if name not in but])
                chosen = ((name, stored) for name, stored in items if _passes(stored, op))
                to_skip -= sum(1 for _ in islice(chosen, to_skip))
                here = list(islice(chosen, op.limit - len(found)))
                found += (_search_item(name, stored) for name, stored in here)
                if op.refresh_ttl:
                    yield from _touch(root, here)
    return found


def _search_item(name: bytes, stored: Stored, score: float | None = None) -> SearchItem:
    namespace, key = parts_of(name)
    return SearchItem(
        namespace=namespace,
        key=key,
        value=stored.value,
        created_at=stored.created_at,
        updated_at=stored.updated_at,
        score=score,
    )


def _items(root: Root, names: list[bytes]) -> Steps[list[tuple[bytes, Stored]]]:
    """Fetch items by name, skipping any that have just expired."""
    if not names:
        return []
    packed = yield Call("MGET", *map(root.item, names))
    return [
        (name, Stored.unpack(one))
        for name, one in zip(names, packed, strict=True)
        if one is not None
    ]


def _touch(root: Root, items: list[tuple[bytes, Stored]]) -> Steps[None]:
    """Refresh the items' TTLs."""
    if mortal := [name for name, stored in items if stored.ttl_ms]:
        keys = [root.deadlines, *(key for name in mortal for key in root.keys(name))]
        # When out of memory, Cairn may reject the whole script.
        with suppress(OutOfMemoryError):
            yield from _TOUCH.call(keys, [*mortal])


def _list_namespaces(prefix: str, op: ListNamespacesOp) -> Steps[list[Namespace]]:
    conditions = op.match_conditions or ()
    fixed = [one.path for one in conditions if one.match_type == "prefix" and one.path]
    below = fixed[0][:1] if fixed and fixed[0][0] != "*" else ()
    found: set[Namespace] = set()
    for root in (yield from _roots(prefix, below)):
        start = b"-"
        while start:
            names = yield from _names(root, start, b"+", _PAGE, one_each=True)
            namespaces = [parts_of(name)[0] for name in names]
            found.update(
                namespace[: op.max_depth]
                for namespace in namespaces
                if all(in_namespace(condition, namespace) for condition in conditions)
            )
            last = names[-1].partition(b"\0")[0] if len(names) == _PAGE else None
            start = b"" if last is None else b"(" + last + b"\1"
    return sorted(found)[op.offset : op.offset + op.limit]


def _names(
    root: Root, start: bytes, end: bytes, limit: int, *, one_each: bool = False
) -> Steps[list[bytes]]:
    words: list[Word] = [start, end, limit, int(one_each)]
    names: list[bytes] = yield from _NAMES.call([root.index, root.deadlines], words)
    return names


def _roots(prefix: str, namespace: Namespace) -> Steps[Iterator[Root]]:
    """Return a namespace's root, or all roots if the namespace is empty."""
    if namespace:
        return iter([Root(prefix, namespace[0])])
    names = yield Keys(all_roots(prefix))
    return (Root(prefix, label) for label in sorted({label_of(name) for name in names}))
