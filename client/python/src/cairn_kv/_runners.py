"""Runners execute steps on a blocking or asyncio client, for both sync and async callers."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from inspect import iscoroutinefunction
from threading import Lock
from typing import Any, Protocol, TypeVar

import redis.asyncio

from ._steps import Steps, arun, run

T = TypeVar("T")

# Concurrency limit. A higher one would only use more server connections.
_TURNS_MAX = 64


class Runner(Protocol):
    client: Any

    def run(self, steps: Steps[T]) -> T: ...

    async def arun(self, steps: Steps[T]) -> T: ...


class BlockingRunner:
    """Runs steps on a blocking client, in a worker thread for asyncio callers."""

    def __init__(self, client: Any) -> None:
        self.client = _checked(client, asyncio_wanted=False)

    def run(self, steps: Steps[T]) -> T:
        return run(self.client, steps)

    async def arun(self, steps: Steps[T]) -> T:
        return await asyncio.to_thread(run, self.client, steps)


@dataclass
class _Home:
    """The event loop that a client's connections belong to."""

    loop: asyncio.AbstractEventLoop
    turns: asyncio.Semaphore
    beginning: asyncio.Lock = field(default_factory=asyncio.Lock)
    ending: AsyncGenerator[None, None] | None = None


class AsyncRunner:
    """Runs steps on an asyncio client, in one event loop at a time. Other threads submit to it."""

    def __init__(self, client: Any) -> None:
        self.client = _checked(client, asyncio_wanted=True)
        self._lock = Lock()
        self._home: _Home | None = None
        if (loop := _running_loop()) is not None:
            self._home_for(loop)

    def run(self, steps: Steps[T]) -> T:
        here, home = _running_loop(), self._home
        loop = home.loop if home is not None and home.loop.is_running() else here
        if loop is None:
            return asyncio.run(self._alone(steps))
        if loop is here:
            raise asyncio.InvalidStateError(
                "This blocking call would wait for the event loop that it holds up. Await the "
                "asyncio method, which has an `a` before its name (`await graph.ainvoke(...)`), or "
                "use the blocking class."
            )
        return asyncio.run_coroutine_threadsafe(self.arun(steps), loop).result()

    async def arun(self, steps: Steps[T]) -> T:
        here = asyncio.get_running_loop()
        home = self._home_for(here)
        if home.loop is not here:
            there = asyncio.run_coroutine_threadsafe(self.arun(steps), home.loop)
            return await asyncio.wrap_future(there)
        if home.ending is None:
            await self._move_in(home)
        return await arun(self.client, steps, home.turns)

    async def _move_in(self, home: _Home) -> None:
        # Serialized, because contention would bind a cluster client's internal lock to this loop.
        async with home.beginning:
            if home.ending is None:
                await self.client.initialize()
                home.ending = _disconnect_in_the_end(self.client, weakref.ref(home))
                await anext(home.ending)

    def _home_for(self, loop: asyncio.AbstractEventLoop) -> _Home:
        """Return the client's event loop, rebinding to `loop` if none is running."""
        with self._lock:
            if self._home is None or not self._home.loop.is_running():
                self._home = _Home(loop, asyncio.Semaphore(_turns(self.client)))
            return self._home

    async def _alone(self, steps: Steps[T]) -> T:
        """Use a dedicated connection, since the client's may belong to an unknown event loop."""
        pool = getattr(self.client, "connection_pool", None)
        if pool is None:
            raise RuntimeError(
                "No event loop has used this saver or store yet, so a blocking call has none to "
                "wait for. Await its asetup() first, or use the blocking class."
            )
        own = redis.asyncio.ConnectionPool(pool.connection_class, **pool.connection_kwargs)
        async with redis.asyncio.Redis.from_pool(own) as client:
            return await arun(client, steps)


def runner_for(client: Any) -> Runner:
    """Return the runner for a blocking or asyncio client."""
    return (AsyncRunner if iscoroutinefunction(client.execute_command) else BlockingRunner)(client)


def only_blocking(client: Any) -> Runner:
    """Return a runner for a class that supports only blocking clients."""
    if iscoroutinefunction(client.execute_command):
        raise TypeError(
            "This class needs a blocking client, such as cairn_kv.connect(url). Its asyncio "
            "methods use that in other threads."
        )
    return BlockingRunner(client)


async def _disconnect_in_the_end(
    client: Any, home: weakref.ref[_Home]
) -> AsyncGenerator[None, None]:
    """Close a client's connections at loop shutdown, so that the next loop opens new ones.

    Relies on the event loop closing its async generators at shutdown.
    """
    try:
        yield
    finally:
        # The generator is also closed when its runner is collected, while the client is in use.
        if home() is not None:
            pool = getattr(client, "connection_pool", None)
            await (client.aclose() if pool is None else pool.disconnect())


def _turns(client: Any) -> int:
    """Return the concurrency limit, with headroom: the pool may be shared and raises when full."""
    if (pool := getattr(client, "connection_pool", None)) is not None:
        limit = pool.max_connections
    else:
        limit = client.connection_kwargs.get("max_connections") or _TURNS_MAX
    return max(1, min(int(limit) // 4, _TURNS_MAX))


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _checked(client: Any, *, asyncio_wanted: bool) -> Any:
    """Reject a blocking/asyncio mismatch, or a client with `decode_responses`."""
    if iscoroutinefunction(client.execute_command) != asyncio_wanted:
        wanted = "redis.asyncio.Redis" if asyncio_wanted else "redis.Redis"
        other = "without" if asyncio_wanted else "with"
        raise TypeError(
            f"This class needs a {wanted}, or the RedisCluster beside it. For the client that it "
            f"was given there is the class {other} Async in its name."
        )
    if client.get_encoder().decode_responses:
        raise ValueError(
            "The client was made with decode_responses=True, but values are bytes here. Make "
            "another client without it; both can use the same server."
        )
    return client
