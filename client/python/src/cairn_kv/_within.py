"""Runs steps in another database over the client's existing connections."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from ._commands import Idempotent
from ._steps import Call, Keys, Pipeline, Request, Steps

T = TypeVar("T")

# A number, a name, or a branch as "name/branch".
Database = int | str


def within(database: Database | None, steps: Steps[T]) -> Steps[T]:
    """Prefix each command with CAIRN.IN. This bypasses redis-py's response callbacks."""
    if database is None:
        return (yield from steps)
    try:
        request = next(steps)
        while True:
            try:
                reply = yield from _ask(database, request)
            except Exception as error:
                request = steps.throw(error)
            else:
                request = steps.send(reply)
    except StopIteration as end:
        return cast(T, end.value)


def _ask(database: Database, request: Request) -> Steps[Any]:
    if isinstance(request, Keys):
        return (yield from within(database, _scan(request.pattern)))
    if isinstance(request, Pipeline):
        request = request._replace(calls=[_moved(database, call) for call in request.calls])
    elif isinstance(request, Call):
        request = _moved(database, request)
    return (yield request)


def _moved(database: Database, call: Call) -> Call:
    prefix = Idempotent("CAIRN.IN") if isinstance(call.words[0], Idempotent) else "CAIRN.IN"
    return Call(prefix, database, *call.words, **call.options)


def _scan(pattern: str) -> Steps[list[bytes]]:
    cursor, found = b"0", []
    while True:
        cursor, page = yield Call("SCAN", cursor, "MATCH", pattern, "COUNT", 1000)
        found += page
        if cursor == b"0":
            return found
