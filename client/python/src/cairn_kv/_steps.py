"""Sans-I/O operations.

An operation is a generator that yields requests, receives their replies and returns its result.
`run` drives it on a blocking client and `arun` on an asyncio client, so both share the logic.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import nullcontext
from functools import wraps
from typing import Any, Concatenate, NamedTuple, ParamSpec, Protocol, TypeVar, cast

from redis.exceptions import MaxConnectionsError, NoScriptError

from ._commands import Idempotent

P = ParamSpec("P")
T = TypeVar("T")

Word = bytes | str | int | float

# Timeout and poll interval for an exhausted connection pool.
_POOL_WAIT_S = 60
_POOL_PAUSE_S = 0.01


class Client(Protocol):
    """Any redis-py client: standalone or cluster, blocking or asyncio."""

    def execute_command(self, *args: Any, **options: Any) -> Any: ...

    def pipeline(self, transaction: bool = True) -> Any: ...

    def scan_iter(self, match: Any = None, count: int | None = None) -> Any: ...


class Call:
    """One command, with options for redis-py's `execute_command`."""

    def __init__(self, *words: Word, **options: Any) -> None:
        self.words, self.options = words, options


class Pipeline(NamedTuple):
    """A batch of commands. Errors are returned as replies, not raised."""

    calls: list[Call]
    is_transaction: bool = False


def raise_errors(replies: list[Any]) -> list[Any]:
    """Raise the first error among a pipeline's replies, or return them."""
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    return replies


class Keys:
    """A request to scan all nodes for keys that match a pattern."""

    def __init__(self, pattern: str) -> None:
        self.pattern = pattern


class Local:
    """Client-side work, with blocking and asyncio implementations."""

    def __init__(self, do: Callable[[], Any], ado: Callable[[], Awaitable[Any]]) -> None:
        self.do = do
        self.ado = ado


Request = Call | Pipeline | Keys | Local
Steps = Generator[Request, Any, T]


class Script:
    """A Lua script called with EVALSHA, falling back to EVAL. It must be idempotent."""

    def __init__(self, source: str) -> None:
        self.source = source
        self.sha = hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()

    def call(self, keys: list[str], words: list[Word]) -> Steps[Any]:
        try:
            return (yield Call(Idempotent("EVALSHA"), self.sha, len(keys), *keys, *words))
        except NoScriptError:
            # EVAL caches the script on the node that owns these keys.
            return (yield Call(Idempotent("EVAL"), self.source, len(keys), *keys, *words))


def ping() -> Steps[None]:
    """Check connectivity."""
    yield Call("PING")


def pause(seconds: float) -> Local:
    """Sleep without blocking an event loop."""
    return Local(lambda: time.sleep(seconds), lambda: asyncio.sleep(seconds))


def run(client: Client, steps: Steps[T]) -> T:
    """Run `steps` on a blocking client."""
    try:
        request = next(steps)
        while True:
            try:
                reply = request.do() if isinstance(request, Local) else _ask(client, request)
            except Exception as error:
                request = steps.throw(error)
            else:
                request = steps.send(reply)
    except StopIteration as end:
        return cast(T, end.value)


async def arun(client: Client, steps: Steps[T], turns: asyncio.Semaphore | None = None) -> T:
    """Run `steps` on an asyncio client. `turns` limits concurrent requests."""
    try:
        request = next(steps)
        while True:
            try:
                if isinstance(request, Local):
                    reply = await request.ado()
                else:
                    async with turns or nullcontext():
                        reply = await _aask(client, request)
            except Exception as error:
                request = steps.throw(error)
            else:
                request = steps.send(reply)
    except StopIteration as end:
        return cast(T, end.value)


def blocking(
    operation: Callable[Concatenate[Any, P], Steps[T]],
) -> Callable[Concatenate[Any, P], T]:
    """Wrap an operation as a blocking client method."""

    @wraps(operation)
    def method(self: Client, /, *args: P.args, **options: P.kwargs) -> T:
        return run(self, operation(self, *args, **options))

    return method


def awaited(
    operation: Callable[Concatenate[Any, P], Steps[T]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Wrap an operation as an asyncio client method."""

    @wraps(operation)
    async def method(self: Client, /, *args: P.args, **options: P.kwargs) -> T:
        return await arun(self, operation(self, *args, **options))

    return method


def _ask(client: Client, request: Call | Pipeline | Keys) -> Any:
    """Send a request. Pool exhaustion is safe to retry, since nothing has been sent."""
    until = time.monotonic() + _POOL_WAIT_S
    while True:
        try:
            reply = _send(client, request)
            return list(reply) if isinstance(request, Keys) else reply
        except MaxConnectionsError:
            if time.monotonic() > until:
                raise
        time.sleep(_POOL_PAUSE_S)


async def _aask(client: Client, request: Call | Pipeline | Keys) -> Any:
    until = time.monotonic() + _POOL_WAIT_S
    while True:
        try:
            reply = _send(client, request)
            return [key async for key in reply] if isinstance(request, Keys) else await reply
        except MaxConnectionsError:
            if time.monotonic() > until:
                raise
        await asyncio.sleep(_POOL_PAUSE_S)


def _send(client: Client, request: Call | Pipeline | Keys) -> Any:
    if isinstance(request, Keys):
        return client.scan_iter(match=request.pattern, count=1000)
    if isinstance(request, Pipeline):
        pipeline = client.pipeline(transaction=request.is_transaction)
        for call in request.calls:
            pipeline.execute_command(*call.words, **call.options)
        return pipeline.execute(raise_on_error=False)
    return client.execute_command(*request.words, **request.options)
