"""Search filters for items and namespaces."""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping
from typing import Any

from langgraph.store.base import MatchCondition

_ORDERS: dict[str, Callable[[Any, Any], bool]] = {
    "$gt": operator.gt,
    "$gte": operator.ge,
    "$lt": operator.lt,
    "$lte": operator.le,
}


def matches(value: Mapping[str, Any], filter: Mapping[str, Any]) -> bool:
    """Return whether an item's value satisfies every condition in `filter`."""
    return all(_matches(_at(value, key), wanted) for key, wanted in filter.items())


def _at(value: Any, path: str) -> Any:
    """Look up `path` as a literal key, then as a dotted path."""
    if path in value or not isinstance(path, str):
        return value.get(path)
    for key in path.split("."):
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _matches(value: Any, wanted: Any) -> bool:
    if isinstance(wanted, dict):
        if any(str(key).startswith("$") for key in wanted):
            return all(_compare(value, name, other) for name, other in wanted.items())
        return isinstance(value, dict) and matches(value, wanted)
    if isinstance(wanted, list | tuple):
        return (
            isinstance(value, list)
            and len(value) == len(wanted)
            and all(map(_matches, value, wanted))
        )
    return bool(value == wanted)


def _compare(value: Any, name: str, other: Any) -> bool:
    if name == "$eq":
        return bool(value == other)
    if name == "$ne":
        return bool(value != other)
    if name not in _ORDERS:
        known = ", ".join(["$eq", "$ne", *_ORDERS])
        raise ValueError(f"filter has no operator {name!r}, there are {known}")
    try:
        return _ORDERS[name](value, other)
    except TypeError:
        # Missing values and incomparable types never match.
        return False


def in_namespace(condition: MatchCondition, namespace: tuple[str, ...]) -> bool:
    """Match a namespace against a prefix or suffix. `*` matches any label."""
    path = condition.path
    if condition.match_type not in ("prefix", "suffix"):
        raise ValueError(f'match_type must be "prefix" or "suffix", got {condition.match_type!r}')
    part = namespace[: len(path)] if condition.match_type == "prefix" else namespace[-len(path) :]
    return len(part) == len(path) and all(
        wanted in ("*", label) for wanted, label in zip(path, part, strict=True)
    )
