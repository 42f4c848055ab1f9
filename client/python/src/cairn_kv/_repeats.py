"""The retry policy. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import redis
from redis import exceptions

from . import _compat
from ._commands import Batch, Words
from ._once import Clock, Stamp


class OutcomeUnknownError(redis.ConnectionError):
    """A write was sent but got no reply. It may have executed, or may still execute."""


class RefusedError(redis.ConnectionError):
    """Propagates a rejection through redis-py's pipelines, which would treat it as a reply."""

    def __init__(self, refusal: Exception) -> None:
        super().__init__(str(refusal))
        self.refusal = refusal


CONNECTION_ERRORS = (redis.ConnectionError, redis.TimeoutError)
REFUSALS = (exceptions.ClusterDownError, exceptions.TryAgainError, redis.BusyLoadingError)
FINAL = (redis.AuthenticationError, OutcomeUnknownError)

# redis-py strips the error code from these errors' messages.
_CODES: dict[type, str] = {
    exceptions.ClusterCrossSlotError: "CROSSSLOT",
    exceptions.ClusterDownError: "CLUSTERDOWN",
    exceptions.NoPermissionError: "NOPERM",
    exceptions.OutOfMemoryError: "OOM",
    exceptions.TryAgainError: "TRYAGAIN",
}
# In reply to a retry, none of these errors reveals the outcome of the first attempt.
_TRANSIENT = ("CLUSTERDOWN", "TRYAGAIN", "BUSY", "NOONCE")
_PERMANENT = ("NOREPLY", "TOOLATE", "OOM", "TIMELIMIT", "MISCONF", "NOPERM", "CROSSSLOT")


class Session:
    """Connection state that persists across requests."""

    def __init__(self, *, has_one_host: bool) -> None:
        self.has_one_host = has_one_host
        # Consecutive rejected stamps. Counted per session because a transaction under WATCH is
        # retried as a new request.
        self.refused_stamps = 0
        self.open()

    def open(self) -> None:
        self.clock = Clock()
        self.is_queuing = False

    def wants_time(self, batch: Batch) -> bool:
        return not (batch.is_harmless or self.is_queuing) and self.clock.is_due

    def stamp(self) -> Stamp | None:
        """Return a stamp for the next write, or None to send it without the prefix."""
        if self.refused_stamps > 1:
            # Retrying with a new timestamp did not help.
            self.refused_stamps = 0
            self.clock.learn(None)
        now_us = self.clock.now_us()
        return None if now_us is None or self.is_queuing else Stamp.take(now_us)

    def note(self, batch: Batch) -> None:
        """Track a MULTI that is sent separately. Queued commands cannot take the prefix."""
        for command in batch.commands:
            if command.name in ("MULTI", "EXEC", "DISCARD", "RESET"):
                self.is_queuing = command.name == "MULTI"


class Request:
    """Retry state for one batch."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._stamp: Stamp | None = None
        self._positions: list[int] = []
        self._is_transaction = self._has_lost_watch = False
        # Set when an attempt got no reply, or was rejected after possible partial execution.
        self._is_in_doubt = self._has_begun = False
        # The in-flight attempt, and the error (or None) of each reply so far.
        self._sent: Batch | None = None
        self._errors: list[Exception | None] = []

    def __enter__(self) -> Request:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, Exception) and (seen := self.outcome(error)) is not error:
            raise seen from seen.__cause__

    def outcome(self, error: Exception) -> Exception:
        """Return the error that the caller sees after the last attempt."""
        if not isinstance(error, redis.RedisError) or isinstance(error, OutcomeUnknownError):
            return error
        if self._is_in_doubt:
            unknown = _unknown(error)
            unknown.__cause__ = error
            return unknown
        return error.refusal if isinstance(error, RefusedError) else error

    def sending(self, batch: Batch) -> list[Words]:
        """Return the commands to send in the next attempt."""
        if self._stamp is None:
            self._positions, self._is_transaction = batch.places_of_prefix(), batch.is_transaction
            self._stamp = self._session.stamp() if self._positions else None
        self._sent, self._errors = batch, []
        self._session.note(batch)
        words: list[Words] = [command.words for command in batch.commands]
        if self._has_lost_watch:
            # Fetches the original EXEC's reply, or prevents it from executing later.
            words[-1] = ("DISCARD",)
        if self._stamp is not None:
            for step, position in enumerate(self._positions):
                words[position] = (*self._stamp.prefix(step), *words[position])
        return words

    def record_reply(self, error: Exception | None) -> None:
        """Record a reply. On the last one, raise if the replies are not a definite outcome."""
        if self._stamp is None or self._sent is None:
            return
        self._errors.append(error)
        if len(self._errors) < len(self._sent.commands):
            return
        if any(self._errors):
            self._check_errors()
        self._stamp.free()
        self._stamp, self._is_in_doubt, self._has_begun = None, False, False
        self._session.refused_stamps = 0

    def should_retry(self, error: Exception) -> bool:
        """Record a failed attempt and return whether to retry."""
        sent, self._sent = self._sent, None
        if isinstance(error, FINAL):
            return False
        if sent is None or sent.is_harmless or isinstance(error, RefusedError):
            return True
        if isinstance(error, REFUSALS) and sent.is_refused_whole:
            return True
        if self._stamp is None and self._retries_like_redis_py(sent, error):
            return True
        self._is_in_doubt |= isinstance(error, CONNECTION_ERRORS)
        return self._stamp is not None

    def should_retry_without_watch(self) -> bool:
        """Record that a WATCH was lost, and return whether to query the outcome."""
        self._has_lost_watch = self._is_transaction and (self._is_in_doubt or self._has_begun)
        # A write before MULTI cannot be queried: redis-py has released its connection.
        self._is_in_doubt |= self._has_begun and not self._is_transaction
        return self._has_lost_watch

    def _retries_like_redis_py(self, sent: Batch, error: Exception) -> bool:
        """Whether to retry as redis-py does, for restarts and long blocking calls on one host."""
        has_waited = sent.only_blocks and isinstance(error, redis.TimeoutError)
        return self._session.has_one_host and (self._session.clock.is_unsupported or has_waited)

    def _check_errors(self) -> None:
        if self._is_in_doubt or self._has_begun:
            for error in filter(None, self._errors[: self._positions[-1] + 1]):
                if _code(error) in _PERMANENT:
                    raise _unknown(error) from error
                if _code(error) in _TRANSIENT:
                    raise RefusedError(error)
                if self._has_lost_watch:
                    # After a rejected command, DISCARD does not reveal the original EXEC's outcome.
                    raise _unknown(error) from error
            return
        # Do not retry a partially rejected pipeline: that would reorder its commands.
        errors = [one for position in self._positions if (one := self._errors[position])]
        if len(errors) < len(self._positions):
            return
        codes = set(map(_code, errors))
        if all(_code(one) == "NOONCE" or _compat.is_stale_stamp(one) for one in errors):
            self._stamp = None
            self._session.refused_stamps += 1
            raise RefusedError(errors[0])
        if codes <= {"CLUSTERDOWN", "TRYAGAIN"}:
            self._has_begun = True
            raise RefusedError(errors[0])


@contextmanager
def unrepeatable() -> Iterator[None]:
    """Mark a transfer's key-modifying step as not retryable. Earlier steps have no effect."""
    try:
        yield
    except CONNECTION_ERRORS as error:
        raise _unknown(error) from error


def _code(error: Exception) -> str:
    if _compat.lacks_once_prefix(error):
        return "NOONCE"
    return _CODES.get(type(error)) or str(error).partition(" ")[0]


def _unknown(error: Exception) -> OutcomeUnknownError:
    return OutcomeUnknownError(
        f"A write got no reply ({error}). It may have been executed, or may still be. Send it "
        "again only if a second execution does no harm."
    )
