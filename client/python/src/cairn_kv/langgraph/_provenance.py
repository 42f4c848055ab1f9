"""Checks that stored vectors come from a store's model.

A model is an arbitrary function without a name, and may vary slightly between calls. So it is
recognized by embedding a stored text again. Each store stamps its vectors with a random ID, and one
such check covers all vectors with that ID.
"""

from __future__ import annotations

import hashlib
import json
import math
import secrets
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, NamedTuple

from .._names import as_bytes
from .._steps import Steps

# One model stays above this across hardware and quantizations, and two models far below.
_SIMILARITY_MIN = 0.97
_REMEMBERED_MAX = 100_000
_GUESSES_MAX = 64

Vector = list[float]


class ModelMismatchError(ValueError):
    """A search met items that another embedding model has embedded. Call `reembed` on the store."""


class Sample(NamedTuple):
    """An embedded item."""

    name: bytes
    value: Any
    # The texts that the checking store would embed.
    texts: list[str]
    # None if the package version that wrote the vectors had no stamps.
    stamp: str | None
    vectors: list[Vector]


class Provenance:
    """The stamps that are known to mean this store's model."""

    def __init__(self) -> None:
        self._id = secrets.token_hex(6)
        self._known: set[str | bytes] = set()

    def stamp(self, text: str) -> str:
        """Return the stamp for an item's vectors. It also identifies one of their texts."""
        return f"{self._id}:{_digest(text)}"

    def is_known(self, stamp: str | None) -> bool:
        writer = (stamp or "").partition(":")[0]
        return writer == self._id or writer in self._known

    def first_foreign(
        self, samples: Sequence[Sample], embed: Callable[[list[str]], Steps[dict[str, Vector]]]
    ) -> Steps[Sample | None]:
        """Return a sample that another model has embedded."""
        doubtful: dict[str | bytes, tuple[Sample, list[str]]] = {}
        for one in samples:
            if one.stamp is None:
                mark: str | bytes = _digest(repr(one.vectors)).encode()
                texts = one.texts[:1] or _guesses(one)
            else:
                # A merge may have replaced the text, which leaves nothing to check.
                mark, _, digest = one.stamp.partition(":")
                texts = [text for text in _texts_in(one.value) if _digest(text) == digest][:1]
            if texts and mark not in self._known:
                doubtful.setdefault(mark, (one, texts))
        made = yield from embed([text for _, texts in doubtful.values() for text in texts])
        for mark, (one, texts) in doubtful.items():
            if one.stamp is None and not _has_any(one, [made[text] for text in texts]):
                # Its store may have had other `fields`.
                made |= yield from embed(texts := _guesses(one))
            if not _has_any(one, [made[text] for text in texts]):
                return one
            if len(self._known) >= _REMEMBERED_MAX:
                self._known.clear()
            if any(map(any, one.vectors)):
                self._known.add(mark)
        return None


def _guesses(sample: Sample) -> list[str]:
    return list(islice(filter(None, _texts_in(sample.value)), _GUESSES_MAX))


def _texts_in(value: Any) -> Iterator[str]:
    """Yield each text that a path in `fields` can select, the outermost first."""
    queue = [value]
    for one in queue:
        if isinstance(one, dict | list):
            yield json.dumps(one, sort_keys=True, ensure_ascii=False)
            queue += one.values() if isinstance(one, dict) else one
        elif one is not None:
            yield str(one)


def _has_any(sample: Sample, vectors: list[Vector]) -> bool:
    return any(_is_alike(own, stored) for own in vectors for stored in sample.vectors)


def _is_alike(one: Vector, other: Vector) -> bool:
    if len(one) != len(other) or not (any(one) and any(other)):
        return one == other
    product = math.fsum(a * b for a, b in zip(one, other, strict=True))
    return product >= _SIMILARITY_MIN * math.hypot(*one) * math.hypot(*other)


def _digest(text: str) -> str:
    return hashlib.blake2b(as_bytes(text), digest_size=6).hexdigest()
