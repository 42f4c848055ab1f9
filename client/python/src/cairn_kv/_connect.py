"""Clients made of URLs, without a word of a password in any error."""

from __future__ import annotations

import re
from typing import cast
from urllib.parse import SplitResult, parse_qs, unquote, urlsplit

import redis
import redis.asyncio
from redis.asyncio.retry import Retry as AsyncRetry
from redis.backoff import ExponentialWithJitterBackoff
from redis.retry import Retry

from ._client import Client

_FORM = "redis://[user:password@]host[:port][/database]"

# When a leader dies, or a server is started anew, that is a delay and no error. redis-py does the
# same for clients that are not made of URLs.
_RETRIES = 10
_BACKOFF = ExponentialWithJitterBackoff(base=0.01, cap=1)
# A thread uses one connection at a time, so the number of threads is limit enough.
_CONNECTIONS_MAX = 2**31


def connect(url: str) -> Client:
    """A blocking client, which also reads arrays in place."""
    _check(url)
    try:
        retry = Retry(_BACKOFF, _RETRIES)
        return cast(Client, Client.from_url(url, retry=retry, max_connections=_CONNECTIONS_MAX))
    except ValueError:
        raise _refusal() from None


def aconnect(url: str) -> redis.asyncio.Redis:
    """An asyncio client."""
    _check(url)
    try:
        return redis.asyncio.Redis.from_url(url, retry=AsyncRetry(_BACKOFF, _RETRIES))
    except ValueError:
        raise _refusal() from None


def _check(url: str) -> None:
    """Refuse a URL that parsers would take apart in the middle of its password.

    They would show a part of it as a host or a port, in errors and in logs.
    """
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError:
        raise _refusal() from None
    if parts.scheme not in ("redis", "rediss", "unix"):
        raise _refusal()
    if parts.scheme != "unix" and "@" in parts.path + parts.query + parts.fragment:
        raise _refusal()
    if not _names_one_database(parts):
        raise _refusal(
            "The server's URL names no database by a number, or names two. Databases have "
            "numbers, not names: give each agent one, as in redis://host/100."
        )


def _names_one_database(parts: SplitResult) -> bool:
    """Whether it is clear which database is meant. redis-py takes 0 for what it cannot read."""
    named = parse_qs(parts.query, keep_blank_values=True).get("db", [])
    if parts.scheme != "unix" and (path := unquote(parts.path).strip("/")):
        named.append(path)
    if not named:
        return not parts.fragment
    are_numbers = all(re.fullmatch("[0-9]{1,20}", one) for one in named)
    return are_numbers and len(set(map(int, named))) == 1


def _refusal(reason: str = "The server's URL cannot be read.") -> ValueError:
    # The URL is not shown, because it may have a password.
    return ValueError(
        f"{reason} A URL has the form {_FORM}, or begins with rediss:// for TLS or unix:// for a "
        "socket. Percent-encode what else than letters and digits is in the password: / is %2F, "
        "# is %23, @ is %40."
    )
