"""Sends the commands of an asyncio client's concurrent callers together.

They share only the connection. Each has its own request ID, retry policy and error.
"""

from __future__ import annotations

import asyncio
from functools import cached_property
from typing import Any

import redis.asyncio

from ._commands import Batch
from ._failover import Parse, SharedCall, can_share

# Together, they bound the deduplication records that one client needs.
_CALLS_MAX = 128
_CONNECTIONS_MAX = 16


class Pipelining(redis.asyncio.Redis):
    """Pipelines a command if another is in progress."""

    _callers = 0

    async def execute_command(self, *words: Any, **options: Any) -> Any:
        self._callers += 1
        try:
            if self._callers > 1 and (queue := self._queue):
                batch = Batch([words])
                if batch.commands[0].is_shareable:
                    return await queue.add(batch, words[0], options, self.parse_response)
            return await super().execute_command(*words, **options)  # type: ignore[no-untyped-call]
        finally:
            self._callers -= 1

    @cached_property
    def _queue(self) -> _Queue | None:
        is_possible = can_share(self.connection_pool) and not self.single_connection_client
        return _Queue(self.connection_pool) if is_possible else None


class _Queue:
    """The calls that have not been sent.

    It has no reference to its client, since a cycle would delay the client's finalizers.
    """

    def __init__(self, pool: redis.asyncio.ConnectionPool) -> None:
        self._pool = pool
        self._calls: list[SharedCall] = []
        self._tasks: set[asyncio.Task[None]] = set()
        # One connection is left for the caller that came first.
        self._turns = asyncio.Semaphore(
            max(1, min(_CONNECTIONS_MAX, self._pool.max_connections - 1))
        )

    def add(
        self, batch: Batch, name: Any, options: dict[str, Any], parse: Parse
    ) -> asyncio.Future[Any]:
        """Queue a command, and return its future reply."""
        loop = asyncio.get_running_loop()
        if not self._calls or len(self._calls) == _CALLS_MAX:
            self._calls = []
            self._tasks.add(task := loop.create_task(self._send(self._calls, parse)))
            task.add_done_callback(self._tasks.discard)
        self._calls.append(call := SharedCall(batch, name, options, loop.create_future()))
        return call.reply

    async def _send(self, calls: list[SharedCall], parse: Parse) -> None:
        try:
            async with self._turns:
                connection: Any = await self._pool.get_connection()  # type: ignore[no-untyped-call]
                try:
                    self._close(calls)
                    await connection.exchange(calls, parse)
                finally:
                    await self._pool.release(connection)
        except Exception as error:
            for call in calls:
                call.fail(call.error or error)
        finally:
            self._close(calls)
            for call in calls:
                call.reply.cancel()

    def _close(self, calls: list[SharedCall]) -> None:
        """Make later callers start another list."""
        if self._calls is calls:
            self._calls = []
