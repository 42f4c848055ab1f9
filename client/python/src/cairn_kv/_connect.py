"""Client construction from URLs. Errors never include any part of a password."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, TypeVar, cast
from urllib.parse import SplitResult, parse_qs, unquote, urlsplit

import redis
import redis.asyncio

from ._async_client import AsyncClient
from ._client import Client
from ._database_names import NAMING, number_or_name
from ._hosts import Hosts
from ._pools import asyncio_pool, blocking_pool

T = TypeVar("T")

_FORM = "redis://[user:password@]host[:port][,host[:port]...][/database]"
_AROUND_HOSTS = re.compile(r"(rediss?://(?:[^/?#]*@)?)([^/?#]*)(.*)", re.DOTALL)
_DB_OPTION = re.compile(r"(?<=[?&])db=[^&#@]*(?=[^@]*$)")
_PORT = 6379


def connect(url: str) -> Client:
    """Create a blocking client. If the URL lists several hosts, it fails over between them."""
    return cast(Client, Client.from_pool(_pool(url, redis.connection.parse_url, blocking_pool)))


def aconnect(url: str) -> AsyncClient:
    """Like `connect`, for asyncio. The client connects on first use."""
    pool = _pool(url, redis.asyncio.connection.parse_url, asyncio_pool)
    return cast(AsyncClient, AsyncClient.from_pool(pool))


def _pool(
    url: str, parse: Callable[[str], Mapping[str, Any]], make: Callable[[dict[str, Any]], T]
) -> T:
    urls = _one_for_each_host(url)
    for one in urls:
        _check(one)
    database = _database(urlsplit(urls[0]))
    try:
        each = [{**parse(_DB_OPTION.sub("", one)), "db": database} for one in urls]
        if len(each) > 1:
            each[0]["hosts"] = Hosts([(one["host"], int(one.get("port", _PORT))) for one in each])
        return make(each[0])
    except (KeyError, ValueError):
        raise _refusal() from None


def _one_for_each_host(url: str) -> list[str]:
    if (parts := _AROUND_HOSTS.fullmatch(url)) is None:
        return [url]
    return [parts[1] + host.strip() + parts[3] for host in parts[2].split(",")]


def _check(url: str) -> None:
    """Reject a URL that parsers would split inside its password.

    Part of the password would appear as a host or port in errors and logs.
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


def _database(parts: SplitResult) -> int | str:
    """Parse a URL's database strictly. redis-py falls back to 0 on invalid input."""
    named = parse_qs(parts.query, keep_blank_values=True).get("db", [])
    if parts.scheme != "unix" and (path := unquote(parts.path).strip("/")):
        named.append(path)
    if not named and not parts.fragment:
        return 0
    try:
        (only,) = set(map(number_or_name, named))
    except ValueError:
        raise _refusal(f"The server's URL names no database, or names two. {NAMING}") from None
    return only


def _refusal(reason: str = "The server's URL cannot be read.") -> ValueError:
    # Omit the URL: it may contain a password.
    return ValueError(
        f"{reason} A URL has the form {_FORM}, or begins with rediss:// for TLS or unix:// for a "
        "socket. Percent-encode everything except letters and digits in the password: / is %2F, "
        "# is %23, @ is %40."
    )
