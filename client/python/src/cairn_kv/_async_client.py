"""The asyncio client.

Commands, snapshots and branches run in the event loop. Array, artifact and model operations would
block it (file reads, memory copies, descriptor passing), so they use a blocking client in threads.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import ExitStack, asynccontextmanager
from functools import cached_property, partial, wraps
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from ._client import Client
from ._databases import AsyncDatabases
from ._drafts import Draft
from ._models import Model
from ._pipelining import Pipelining
from ._pools import blocking_pool_like
from ._steps import arun
from ._tables import AsyncTables
from ._tenants import AsyncTenants
from ._versions import AsyncVersion
from ._wire import Key

P = ParamSpec("P")
T = TypeVar("T")


def _in_thread(
    blocking: Callable[Concatenate[Any, P], T],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Wrap a method of `self._blocking` in a coroutine that runs it in a thread."""

    @wraps(blocking)
    async def method(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        return await asyncio.to_thread(blocking, self._blocking, *args, **options)

    return method


class AsyncModel:
    """`Model` for asyncio. Created by `AsyncClient.model`."""

    def __init__(self, client: AsyncClient, model: Model) -> None:
        self._client, self._blocking, self.name = client, model, model.name
        self._open = partial(model._open, AsyncVersion, client)

    load = _in_thread(Model.load)
    switch = _in_thread(Model.switch)
    rollback = _in_thread(Model.rollback)
    current = _in_thread(Model.current)
    versions = _in_thread(Model.versions)
    drop = _in_thread(Model.drop)

    async def open(self, version: str | None = None) -> AsyncVersion:
        """Open all files of the given version, by default the current one."""
        return await asyncio.to_thread(self._open, version)

    async def follow(self) -> AsyncIterator[AsyncVersion]:
        """Like `Model.follow`. Cancel the task to end it."""
        follower = self._blocking._follower(partial(self._open, None))
        while True:
            if version := await arun(self._client, follower.step()):
                yield version


class AsyncClient(AsyncTenants, AsyncTables, AsyncDatabases, Pipelining):  # type: ignore[misc]
    """`redis.asyncio.Redis` with the same extensions as `Client`.

    Array, artifact and model calls run to completion even if their task is cancelled.
    """

    put_array = _in_thread(Client.put_array)
    array = _in_thread(Client.array)
    tensor = _in_thread(Client.tensor)
    put_artifact = _in_thread(Client.put_artifact)
    put_safetensors = _in_thread(Client.put_safetensors)
    put_file = _in_thread(Client.put_file)
    adopt_file = _in_thread(Client.adopt_file)
    artifact = _in_thread(Client.artifact)
    stat_artifact = _in_thread(Client.stat_artifact)
    reads_in_place = _in_thread(Client.reads_in_place)

    def model(self, name: str) -> AsyncModel:
        """Return a handle for publishing or reading a model: a named, versioned set of files."""
        return AsyncModel(self, self._blocking.model(name))

    @asynccontextmanager
    async def write_artifact(self, key: Key, size: int) -> AsyncIterator[Draft]:
        """Write an artifact in place through the draft's `buffer`.

        The key is set when the block exits. An exception or cancellation inside the block leaves
        the key unchanged.
        """
        writing = self._blocking.write_artifact(key, size)
        draft = await asyncio.to_thread(writing.__enter__)
        with ExitStack() as on_error:
            # Discarding a draft does not block, so it needs no thread.
            on_error.push(writing)
            yield draft
            on_error.pop_all()
        await asyncio.to_thread(writing.__exit__, None, None, None)

    async def aclose(self, close_connection_pool: bool | None = None) -> None:
        """Close all connections. Arrays and open artifacts remain valid."""
        if "_blocking" in vars(self):
            self._blocking.close()
        await super().aclose(close_connection_pool)

    @cached_property
    def _blocking(self) -> Client:
        return cast(Client, Client.from_pool(blocking_pool_like(self.connection_pool)))
