"""Connections of redis-py that send each write once, and go on at the next host.

redis-py passes commands, pipelines and subscriptions through their connection's `retry`. Each such
call is one `Request` here. The connection tells it what is sent and heard, and obeys its decisions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

import redis
import redis.asyncio
from redis.exceptions import ClusterDownError

from ._commands import Batch
from ._hosts import Hosts
from ._repeats import BREAKS, RefusedError, Request, Session

if TYPE_CHECKING:
    # The mixins stand before six classes of redis-py, which have no common type.
    from typing import Any as _Base
else:
    _Base = object

# A closed connection is not among these: a healthy node may close one.
_NODE_FAILURES = (redis.TimeoutError, redis.BusyLoadingError, ClusterDownError)

# A connection and its request. A subscriber's connection serves several threads or tasks at once.
_current: ContextVar[tuple[object, Request | None]] = ContextVar("request", default=(None, None))


class _Serving:
    """A block in which a connection's commands belong to a request, or to none."""

    def __init__(self, connection: object, request: Request | None) -> None:
        self._inner, self._outer = (connection, request), _current.get()

    def __enter__(self) -> None:
        _current.set(self._inner)

    def __exit__(self, *_: object) -> None:
        # The collector may close an abandoned coroutine in the middle of another's request.
        if _current.get() is self._inner:
            _current.set(self._outer)


class _GuardedRetry:
    """A `Retry` of redis-py, which counts and pauses, with the connection's rules around it."""

    def __init__(self, retry: Any, call_with_retry: Callable[..., Any]) -> None:
        self._retry, self.call_with_retry = retry, call_with_retry

    def __getattr__(self, name: str) -> Any:
        return getattr(self._retry, name)


class _Failover(_Base):  # type: ignore[misc]
    """The part that blocking and asyncio connections share."""

    def __init__(self, *, hosts: Hosts | None = None, **options: Any) -> None:
        self._hosts, self._epoch = hosts, hosts.epoch if hosts else 0
        self._session = Session(has_one_host=hosts is None)
        self._is_opening = False
        super().__init__(**options)

    @property
    def retry(self) -> Any:
        return _GuardedRetry(self._retry, self._call_with_retry)

    @retry.setter
    def retry(self, retry: Any) -> None:
        self._retry = retry

    def send_command(self, *words: Any, **options: Any) -> Any:
        check_health = options.get("check_health", True)
        return self.send_packed_command(self.pack_commands([words]), check_health)

    def pack_commands(self, commands: Iterable[Any]) -> Any:
        # A request's words depend on the server, so they are packed once the connection is open.
        return Batch(list(commands)) if self._request else super().pack_commands(commands)

    def _packed(self, command: Any) -> Any:
        if isinstance(command, Batch) and (request := self._request):
            return super().pack_commands(request.sending(command))
        return command

    def _wants_time(self, command: Any) -> bool:
        return isinstance(command, Batch) and self._session.wants_time(command)

    def _heard(self, error: Exception | None) -> None:
        if request := self._request:
            request.heard(error)

    @property
    def _request(self) -> Request | None:
        connection, request = _current.get()
        return request if connection is self else None

    @property
    def _is_left(self) -> bool:
        return self._hosts is not None and self._epoch != self._hosts.epoch

    def _leave(self) -> None:
        if self._hosts is not None:
            self._hosts.leave(self._epoch)

    @contextmanager
    def _opening(self) -> Iterator[None]:
        """Aim at the current host, and leave it if the handshake fails."""
        if self._hosts is not None:
            self._epoch = self._hosts.epoch
            self.host, self.port = self._hosts.address(self._epoch)
        self._session.open()
        self._is_opening = True
        try:
            with _Serving(self, None):
                yield
        except BREAKS:
            self._leave()
            raise
        finally:
            self._is_opening = False

    @contextmanager
    def _failing(self, request: Request, error: Exception) -> Iterator[None]:
        """Surround redis-py's cleanup after a failed attempt. An exception ends the attempts."""
        if isinstance(error.refusal if isinstance(error, RefusedError) else error, _NODE_FAILURES):
            self._leave()
        # A retry within the handshake would stay with the same host.
        if self._is_opening or not request.goes_on_after(error):
            # A WatchError would make the caller run its transaction again.
            with suppress(redis.RedisError), _Serving(self, None):
                yield
            raise error
        try:
            with _Serving(self, None):
                yield
        except redis.WatchError:
            if not request.goes_on_without_watch():
                raise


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
        # A failure before the last line leaves the command unsent.
        self.connect_check_health(check_health=False)
        if check_health:
            self.check_health()
        if self._wants_time(command):
            super().send_packed_command(self.pack_command("CAIRN.ONCE"), check_health=False)
            try:
                self._session.clock.learn(super().read_response())
            except redis.ResponseError as error:
                self._session.clock.learn(error)
        super().send_packed_command(self._packed(command), check_health=False)

    def read_response(self, *args: Any, **options: Any) -> Any:
        try:
            reply = super().read_response(*args, **options)
        except redis.ResponseError as error:
            self._heard(error)
            raise
        self._heard(None)
        return reply

    def can_read(self, timeout: float = 0) -> Any:
        # A subscriber keeps its connection, so it follows the client when it polls.
        if self._is_left:
            self.connect()
        return super().can_read(timeout)

    def _call_with_retry(self, do: Any, fail: Any, *more: Any, **options: Any) -> Any:
        def guard(error: Exception, *count: int) -> None:
            with self._failing(request, error):
                fail(error, *count)

        with Request(self._session) as request, _Serving(self, request):
            return self._retry.call_with_retry(do, guard, *more, **options)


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
        await self.connect_check_health(check_health=False)
        if check_health:
            await self.check_health()
        if self._wants_time(command):
            await super().send_packed_command(self.pack_command("CAIRN.ONCE"), check_health=False)
            try:
                self._session.clock.learn(await super().read_response())
            except redis.ResponseError as error:
                self._session.clock.learn(error)
        await super().send_packed_command(self._packed(command), check_health=False)

    async def read_response(self, *args: Any, **options: Any) -> Any:
        # Only a subscriber asks for pushes. It follows the client when it polls.
        if options.get("push_request") and self._is_left:
            await self.connect()
        try:
            reply = await super().read_response(*args, **options)
        except redis.ResponseError as error:
            self._heard(error)
            raise
        self._heard(None)
        return reply

    async def disconnect(self, nowait: bool = False, *args: Any, **options: Any) -> None:
        # A silent node never confirms the end of TLS.
        with suppress(redis.TimeoutError):
            await super().disconnect(nowait or self._is_left, *args, **options)

    async def _call_with_retry(self, do: Any, fail: Any, *more: Any, **options: Any) -> Any:
        async def guard(error: Exception, *count: int) -> None:
            with self._failing(request, error):
                await fail(error, *count)

        with Request(self._session) as request, _Serving(self, request):
            return await self._retry.call_with_retry(do, guard, *more, **options)


# This package's connection for each of redis-py's.
KINDS: dict[type, type] = {
    kind: type(kind.__name__, (mixin, kind), {"__module__": __name__})
    for mixin, module in ((_Blocking, redis), (_Asyncio, redis.asyncio))
    for kind in (module.Connection, module.SSLConnection, module.UnixDomainSocketConnection)
}
