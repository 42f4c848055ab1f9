"""Clients made of URLs, without a word of a password in any error."""

from __future__ import annotations

from typing import cast
from urllib.parse import urlsplit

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


def connect(url: str) -> Client:
    """A blocking client, which also reads arrays in place."""
    _check(url)
    try:
        return cast(Client, Client.from_url(url, retry=Retry(_BACKOFF, _RETRIES)))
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


def _refusal() -> ValueError:
    # The URL is not shown, because it may have a password.
    return ValueError(
        f"The server's URL cannot be read. It has the form {_FORM}, or begins with rediss:// for "
        "TLS or unix:// for a socket. Percent-encode what else than letters and digits is in the "
        "password: / is %2F, # is %23, @ is %40."
    )
