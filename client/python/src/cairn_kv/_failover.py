"""redis-py connections with failover and write deduplication.

redis-py runs commands, pipelines and subscriptions through the connection's `retry`. Each such call
is one `Request`, which observes commands and replies and decides whether to retry.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

import redis
import redis.asyncio
from redis.exceptions import ClusterDownError

from . import _gathers
from ._commands import Batch, Words
from ._hosts import Hosts
from ._repeats import CONNECTION_ERRORS, REFUSALS, RefusedError, Request, Session

if TYPE_CHECKING:
    # The mixins extend six redis-py classes that have no common base type.
    from typing import Any as _Base
else:
    _Base = object

# A client's `parse_response`.
Parse = Callable[..., Awaitable[Any]]

# Excludes closed connections, which also occur with healthy nodes.
_NODE_FAILURES = (redis.TimeoutError, redis.BusyLoadingError, ClusterDownError)

# The current connection and request. Threads or tasks may share a subscriber's connection.
_current: ContextVar[tuple[object, Request | None]] = ContextVar("request", default=(None, None))


class _Serving:
    """Context manager that sets or clears a connection's current request."""

    def __init__(self, connection: object, request: Request | None) -> None:
        self._inner, self._outer = (connection, request), _current.get()

    def __enter__(self) -> None:
        _current.set(self._inner)

    def __exit__(self, *_: object) -> None:
        # The garbage collector may close an abandoned coroutine during an unrelated request.
        if _current.get() is self._inner:
            _current.set(self._outer)


class _GuardedRetry:
    """Wraps redis-py's `Retry` (attempt count, backoff) in the connection's retry policy."""

    def __init__(self, retry: Any, call_with_retry: Callable[..., Any]) -> None:
        self._retry, self.call_with_retry = retry, call_with_retry

    def __getattr__(self, name: str) -> Any:
        return getattr(self._retry, name)


class SharedCall:
    """A command that shares a connection with those of other callers."""

    def __init__(
        self, batch: Batch, name: Any, options: dict[str, Any], reply: asyncio.Future[Any]
    ) -> None:
        self.batch, self.name, self.options, self.reply = batch, name, options, reply
        self.request: Request | None = None
        # Why its last attempt has failed.
        self.error: Exception | None = None

    def fail(self, error: Exception) -> None:
        if not self.reply.done():
            self.reply.set_exception(self.request.outcome(error) if self.request else error)

    def fail_attempt(self, error: Exception) -> None:
        """Leave the call open for another attempt, if that is safe."""
        self.error = error
        is_passing = isinstance(error, CONNECTION_ERRORS + REFUSALS)
        if not (is_passing and self.request and self.request.should_retry(error)):
            self.fail(error)


class _Failover(_Base):  # type: ignore[misc]
    """Failover logic shared by blocking and asyncio connections."""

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
        # The CAIRN.ONCE prefix depends on the server, so defer packing until connected.
        return Batch(list(commands)) if self._request else super().pack_commands(commands)

    def _packed(self, command: Any) -> Any:
        if isinstance(command, Batch) and (request := self._request):
            commands = request.sending(command)
            return _gathers.packed(commands) or super().pack_commands(commands)
        return command

    def _wants_time(self, command: Any) -> bool:
        return isinstance(command, Batch) and self._session.wants_time(command)

    def _record_reply(self, error: Exception | None) -> None:
        if request := self._request:
            request.record_reply(error)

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

    def _leave_after(self, error: Exception) -> None:
        if isinstance(error.refusal if isinstance(error, RefusedError) else error, _NODE_FAILURES):
            self._leave()

    @contextmanager
    def _opening(self) -> Iterator[None]:
        """Target the current host, and fail over if the handshake fails."""
        if self._hosts is not None:
            self._epoch = self._hosts.epoch
            self.host, self.port = self._hosts.address(self._epoch)
        self._session.open()
        self._is_opening = True
        try:
            with _Serving(self, None):
                yield
        except CONNECTION_ERRORS:
            self._leave()
            raise
        finally:
            self._is_opening = False

    @contextmanager
    def _failing(self, request: Request, error: Exception) -> Iterator[None]:
        """Wrap redis-py's cleanup after a failed attempt. Raises to stop retrying."""
        self._leave_after(error)
        # A retry inside the handshake would use the same host again.
        if self._is_opening or not request.should_retry(error):
            # A WatchError would make the caller run its transaction again.
            with suppress(redis.RedisError), _Serving(self, None):
                yield
            raise error
        try:
            with _Serving(self, None):
                yield
        except redis.WatchError:
            if not request.should_retry_without_watch():
                raise


class _Blocking(_Failover):
    # For each unread reply that can bypass the parser, its number of IDs.
    _row_counts: Sequence[int] = ()

    def connect(self) -> None:
        # The pool calls this on checkout, so no request goes to the old host after a failover.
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
        self._row_counts = _gathers.row_counts(command, self._sock)

    def _receive_rows(self) -> Any:
        # Once the parser has read a reply, it may have buffered the following ones.
        counts, self._row_counts = self._row_counts, ()
        try:
            reply = _gathers.receive(self._sock, counts[0]) if counts and self._sock else None
        except BaseException:
            self.disconnect()
            raise
        self._row_counts = counts[1:] if reply else ()
        return reply

    def read_response(self, *args: Any, **options: Any) -> Any:
        try:
            reply = self._receive_rows() or super().read_response(*args, **options)
        except redis.ResponseError as error:
            self._record_reply(error)
            raise
        self._record_reply(None)
        return reply

    def can_read(self, timeout: float = 0) -> Any:
        # A subscriber holds on to its connection, so it fails over when it polls.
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
    socket_timeout: float | None
    # Has the unread replies that bypass the parser.
    _receiver: _gathers.Receiver | None = None

    async def connect(self) -> None:
        if self._is_left:
            await self.disconnect()
        if not self.is_connected:
            await self.retry.call_with_retry(self.connect_check_health, lambda _: self.disconnect())

    async def connect_check_health(self, *args: Any, **options: Any) -> None:
        if not self.is_connected:
            with self._opening():
                await super().connect_check_health(*args, **options)

    async def _prepare(self, commands: Iterable[Any], *, check_health: bool = True) -> None:
        await self.connect_check_health(check_health=False)
        if check_health:
            await self.check_health()
        if any(map(self._wants_time, commands)):
            await super().send_packed_command(self.pack_command("CAIRN.ONCE"), check_health=False)
            try:
                self._session.clock.learn(await super().read_response())
            except redis.ResponseError as error:
                self._session.clock.learn(error)

    async def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        await self._prepare([command], check_health=check_health)
        packed = self._packed(command)
        self._receiver = _gathers.Receiver.before(command, self._writer)
        await super().send_packed_command(packed, check_health=False)

    async def exchange(self, calls: list[SharedCall], parse: Parse) -> None:
        """Resolve the calls. If this raises, the rest have run out of attempts."""

        async def attempt() -> None:
            await self._attempt([call for call in calls if not call.reply.done()], parse)
            errors = [call.error for call in calls if call.error and not call.reply.done()]
            if errors:
                # With one host, only these are retried.
                raise next((it for it in errors if isinstance(it, CONNECTION_ERRORS)), errors[0])

        for call in calls:
            call.request = Request(self._session)
        await self._retry.call_with_retry(attempt, lambda _: self.disconnect())

    async def _attempt(self, calls: list[SharedCall], parse: Parse) -> None:
        unanswered = deque(calls)
        try:
            await self._prepare(call.batch for call in calls)
            self._receiver, (unanswered, packed) = None, self._pack_calls(calls)
            await super().send_packed_command(packed, check_health=False)
            await self._answer_all(unanswered, parse)
        except CONNECTION_ERRORS as error:
            self._leave_after(error)
            for call in unanswered:
                call.fail_attempt(error)

    async def _answer_all(self, calls: deque[SharedCall], parse: Parse) -> None:
        # They were sent at once, so one timer does for all.
        timeout_s, self.socket_timeout = self.socket_timeout, None
        try:
            async with asyncio.timeout(timeout_s):
                while calls:
                    await self._answer(calls[0], parse)
                    error = calls.popleft().error
                    if not self.is_connected:
                        # A refusal would say that the later commands have not run.
                        raise redis.ConnectionError(str(error)) from error
        except TimeoutError:
            raise redis.TimeoutError(f"Timeout reading from {self._host_error()}") from None
        finally:
            self.socket_timeout = timeout_s

    def _pack_calls(self, calls: list[SharedCall]) -> tuple[deque[SharedCall], list[bytes]]:
        """Return the calls to send, and their encoding."""
        sent, packed = deque[SharedCall](), list[bytes]()
        for call in calls:
            try:
                if call.request and not call.reply.done():
                    [words] = call.request.sending(call.batch)
                    packed.append(_pack(words, self.encoder))
                    sent.append(call)
            except Exception as error:
                call.fail(error)
        return sent, packed

    async def _answer(self, call: SharedCall, parse: Parse) -> None:
        try:
            with _Serving(self, call.request):
                reply = await parse(self, call.name, **call.options)
        except Exception as error:
            self._leave_after(error)
            call.fail_attempt(error)
        else:
            if not call.reply.done():
                call.reply.set_result(reply)

    async def _receive_rows(self, receiver: _gathers.Receiver) -> Any:
        try:
            return await receiver.receive(self.socket_timeout)
        except BaseException:
            await self.disconnect(nowait=True)
            raise

    async def read_response(self, *args: Any, **options: Any) -> Any:
        # Only subscribers request pushes. They fail over when they poll.
        if options.get("push_request") and self._is_left:
            await self.connect()
        try:
            rows = self._receiver and await self._receive_rows(self._receiver)
            reply = rows or await super().read_response(*args, **options)
        except redis.ResponseError as error:
            self._record_reply(error)
            raise
        self._record_reply(None)
        return reply

    async def disconnect(self, nowait: bool = False, *args: Any, **options: Any) -> None:
        self._receiver = None
        # An unresponsive node never completes the TLS shutdown.
        with suppress(redis.TimeoutError):
            await super().disconnect(nowait or self._is_left, *args, **options)

    async def _call_with_retry(self, do: Any, fail: Any, *more: Any, **options: Any) -> Any:
        async def guard(error: Exception, *count: int) -> None:
            with self._failing(request, error):
                await fail(error, *count)

        with Request(self._session) as request, _Serving(self, request):
            return await self._retry.call_with_retry(do, guard, *more, **options)


def _pack(words: Words, encoder: Any) -> bytes:
    """Encode a command. Only the rarer types take the way through redis-py's slow encoder."""
    parts = [b"*%d\r\n" % len(words)]
    for word in words:
        if type(word) is str:
            word = word.encode(encoder.encoding, encoder.encoding_errors)
        elif type(word) is not bytes:
            word = encoder.encode(word)
        parts.append(b"$%d\r\n%b\r\n" % (len(word), word))
    return b"".join(parts)


# Maps each redis-py connection class to its failover subclass.
KINDS: dict[type, type] = {
    kind: type(kind.__name__, (mixin, kind), {"__module__": __name__})
    for mixin, module in ((_Blocking, redis), (_Asyncio, redis.asyncio))
    for kind in (module.Connection, module.SSLConnection, module.UnixDomainSocketConnection)
}


def can_share(pool: redis.asyncio.ConnectionPool) -> bool:
    """Whether a pool's connections have `exchange`."""
    return issubclass(pool.connection_class, _Asyncio)
