"""Connections of redis-py that go on at the next host.

redis-py passes commands, pipelines and subscriptions through their connection's `retry`. So the
connection notes what it has sent, and its `retry` asks `_repeats` before each new attempt.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import redis
import redis.asyncio
from redis.exceptions import ClusterDownError

from ._hosts import Hosts
from ._repeats import BREAKS, Repeat

if TYPE_CHECKING:
    # The mixins stand before four classes of redis-py, which have no common type.
    from typing import Any as _Base
else:
    _Base = object

# A closed connection is not among these: a healthy node closes some when its leader dies.
_NODE_FAILURES = (redis.TimeoutError, redis.BusyLoadingError, ClusterDownError)


class _Failover(_Base):  # type: ignore[misc]
    """The part that blocking and asyncio connections share."""

    def __init__(self, *, hosts: Hosts, **options: Any) -> None:
        self._hosts, self._epoch = hosts, hosts.epoch
        self._packed, self._sent = Repeat.NEVER, Repeat.ALWAYS
        self._is_opening = False
        super().__init__(**options)

    @property
    def retry(self) -> Any:
        return _GuardedRetry(self._retry, self._guard)

    @retry.setter
    def retry(self, retry: Any) -> None:
        self._retry = retry

    def send_command(self, *words: Any, **options: Any) -> Any:
        self._packed = Repeat.of([words])
        return super().send_command(*words, **options)

    def pack_commands(self, commands: Iterable[Any]) -> Any:
        commands = list(commands)
        self._packed = Repeat.of(commands)
        return super().pack_commands(commands)

    @property
    def _is_left(self) -> bool:
        return self._epoch != self._hosts.epoch

    @contextmanager
    def _opening(self) -> Iterator[None]:
        """Aim at the current host, and leave it if the handshake fails."""
        self._epoch, self._is_opening = self._hosts.epoch, True
        self.host, self.port = self._hosts.address(self._epoch)
        try:
            yield
        except BREAKS:
            self._hosts.leave(self._epoch)
            raise
        finally:
            self._sent, self._is_opening = Repeat.ALWAYS, False

    def _final_error(self, error: Exception) -> Exception | None:
        if self._is_opening:
            # A retry within the handshake would stay with the same host.
            return error
        if isinstance(error, _NODE_FAILURES):
            self._hosts.leave(self._epoch)
        return self._sent.final_error(error)


class _GuardedRetry:
    """A `Retry` of redis-py, which counts and pauses, with a guard that may end its attempts."""

    def __init__(self, retry: Any, guard: Callable[..., Any]) -> None:
        self._retry, self._guard = retry, guard

    def __getattr__(self, name: str) -> Any:
        return getattr(self._retry, name)

    def call_with_retry(self, do: Any, fail: Any, *more: Any, **options: Any) -> Any:
        return self._retry.call_with_retry(do, partial(self._guard, fail), *more, **options)


class _Blocking(_Failover):
    def connect(self) -> None:
        # A pool calls this before it lends a connection, so no request goes to a host that is left.
        if self._is_left:
            self.disconnect()
        if self._sock is None:
            self.retry.call_with_retry(self.connect_check_health, lambda _: self.disconnect())

    def connect_check_health(self, *args: Any, **options: Any) -> None:
        if self._sock is None:
            with self._opening():
                super().connect_check_health(*args, **options)

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        # The handshake and the health check come first: their failure leaves the command unsent.
        repeat = self._packed
        self.connect_check_health(check_health=False)
        if check_health:
            self.check_health()
        self._packed, self._sent = Repeat.NEVER, repeat
        super().send_packed_command(command, check_health=False)

    def can_read(self, timeout: float = 0) -> Any:
        # A subscriber keeps its connection, so it follows the client when it polls.
        if self._is_left:
            self.connect()
        return super().can_read(timeout)

    def _guard(self, fail: Callable[..., Any], error: Exception, *more: Any) -> None:
        with _ending_with(self._final_error(error)):
            fail(error, *more)


class _Asyncio(_Failover):
    async def connect(self) -> None:
        if self._is_left:
            await self.disconnect()
        if not self.is_connected:
            await self.retry.call_with_retry(self.connect_check_health, lambda _: self.disconnect())

    async def connect_check_health(self, *args: Any, **options: Any) -> None:
        if not self.is_connected:
            with self._opening():
                await super().connect_check_health(*args, **options)

    async def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        repeat = self._packed
        await self.connect_check_health(check_health=False)
        if check_health:
            await self.check_health()
        self._packed, self._sent = Repeat.NEVER, repeat
        await super().send_packed_command(command, check_health=False)

    async def read_response(self, *args: Any, **options: Any) -> Any:
        # Only a subscriber asks for pushes. It follows the client when it polls.
        if options.get("push_request") and self._is_left:
            await self.connect()
        return await super().read_response(*args, **options)

    async def disconnect(self, nowait: bool = False, *args: Any, **options: Any) -> None:
        # A silent node never confirms the end of TLS.
        with suppress(redis.TimeoutError):
            await super().disconnect(nowait or self._is_left, *args, **options)

    async def _guard(self, fail: Callable[..., Any], error: Exception, *more: Any) -> None:
        with _ending_with(self._final_error(error)):
            await fail(error, *more)


@contextmanager
def _ending_with(error: Exception | None) -> Iterator[None]:
    if error is None:
        yield
        return
    # A WatchError would make the caller run its transaction again.
    with suppress(redis.RedisError):
        yield
    raise error


class Connection(_Blocking, redis.Connection):
    pass


class SSLConnection(_Blocking, redis.SSLConnection):
    pass


class AsyncConnection(_Asyncio, redis.asyncio.Connection):
    pass


class AsyncSSLConnection(_Asyncio, redis.asyncio.SSLConnection):
    pass
