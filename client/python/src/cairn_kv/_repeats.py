"""The rule by which a client with several hosts sends a request again. It uses no socket."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from typing import Any

import redis
from redis.exceptions import ClusterDownError, TryAgainError

BREAKS = (redis.ConnectionError, redis.TimeoutError)
REFUSALS = (ClusterDownError, TryAgainError, redis.BusyLoadingError)

# These commands change no data. A test holds the list against the server's own table.
_READS = """
    BITCOUNT BITFIELD_RO BITPOS DBSIZE DUMP EVALSHA_RO EVAL_RO EXISTS EXPIRETIME FCALL_RO GEODIST
    GEOHASH GEOPOS GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET GETBIT GETRANGE HEXISTS
    HEXPIRETIME HGET HGETALL HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSTRLEN HTTL HVALS
    KEYS LCS LINDEX LLEN LPOS LRANGE MEMORY|USAGE MGET OBJECT PEXPIRETIME PFCOUNT PTTL RANDOMKEY
    SCAN SCARD SDIFF SINTER SINTERCARD SISMEMBER SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN
    STRLEN SUBSTR SUNION TOUCH TTL TYPE XINFO XLEN XPENDING XRANGE XREAD XREVRANGE ZCARD ZCOUNT
    ZDIFF ZINTER ZINTERCARD ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK
    ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION

    JSON.ARRINDEX JSON.ARRLEN JSON.GET JSON.MGET JSON.OBJKEYS JSON.OBJLEN JSON.RESP JSON.STRLEN
    JSON.TYPE FT.AGGREGATE FT.INFO FT.SEARCH FT._LIST

    CAIRN.DB|DIFF CAIRN.DB|INFO CAIRN.DB|LIST CAIRN.DB|NUMBER CAIRN.DB|SNAPSHOTS CAIRN.READ
    CAIRN.STAT

    COMMAND CONFIG|GET ECHO INFO PING PUBSUB SCRIPT|EXISTS SCRIPT|LOAD TIME UNWATCH WATCH
    PSUBSCRIBE PUNSUBSCRIBE SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE
"""
_HARMLESS = frozenset(_READS.split())
# One shard may refuse its part of these commands after another has executed its own.
_OVER_SHARDS = ("DEL", "UNLINK", "MSET", "JSON.MSET", "FLUSH", "SWAPDB", "FT.", "CAIRN.")
# A script may answer with any error after it has written.
_SCRIPTS = ("EVAL", "FCALL")


class OutcomeUnknownError(redis.ConnectionError):
    """A write was sent, and no reply came. It may have been executed, or may still be."""


class Idempotent(str):
    """The name of a command that this package has made safe to execute twice."""


class Repeat(Enum):
    """The failures after which a request may be sent again."""

    ALWAYS = auto()
    IF_REFUSED = auto()
    NEVER = auto()

    @staticmethod
    def of(commands: Sequence[Sequence[Any]]) -> Repeat:
        """The rule for commands that are sent together."""
        is_transaction = len(commands) > 1 and (commands[0], commands[-1]) == _MULTI_EXEC
        if all(map(_is_harmless, commands[1:-1] if is_transaction else commands)):
            return Repeat.ALWAYS
        if len(commands) > 1:
            return Repeat.NEVER
        name = _name(commands[0][0])
        is_whole = name == "CAIRN.DB" or not name.startswith(_OVER_SHARDS + _SCRIPTS)
        return Repeat.IF_REFUSED if is_whole else Repeat.NEVER

    def final_error(self, error: Exception) -> Exception | None:
        """The error for the caller. None if the request is to be sent again."""
        if isinstance(error, redis.AuthenticationError | OutcomeUnknownError):
            return error
        if self is Repeat.ALWAYS:
            return None
        if isinstance(error, REFUSALS):
            return None if self is Repeat.IF_REFUSED else error
        return _unknown(error) if isinstance(error, BREAKS) else error


_MULTI_EXEC = (("MULTI",), ("EXEC",))


@contextmanager
def unrepeatable() -> Iterator[None]:
    """Mark the step of a transfer that changes a key. The steps before it leave no trace."""
    try:
        yield
    except BREAKS as error:
        raise _unknown(error) from error


def _unknown(error: Exception) -> OutcomeUnknownError:
    return OutcomeUnknownError(
        f"A write got no reply ({error}). It may have been executed, or may still be. Send it "
        "again only if a second execution does no harm."
    )


def _is_harmless(words: Sequence[Any]) -> bool:
    # redis-py gives some subcommands in the command's own word.
    name, _, subcommand = _name(words[0]).partition(" ")
    if isinstance(words[0], Idempotent) or name in _HARMLESS:
        return True
    if not subcommand and len(words) > 1:
        subcommand = _name(words[1])
    return f"{name}|{subcommand}" in _HARMLESS


def _name(word: object) -> str:
    # The word may be a long key or script, and no name is that long.
    if isinstance(word, bytes):
        word = word[:32].decode("latin-1")
    return word[:32].upper() if isinstance(word, str) else ""
