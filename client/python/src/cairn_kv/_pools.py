"""Pools of connections, with this package's defaults."""

from __future__ import annotations

from typing import Any

import redis
import redis.asyncio
from redis.asyncio.retry import Retry as AsyncRetry
from redis.backoff import ExponentialWithJitterBackoff
from redis.retry import Retry

from . import _failover
from ._repeats import BREAKS, REFUSALS

# When a leader dies, or a server is started anew, that is a delay and no error. redis-py does the
# same for clients that are not made of URLs.
_RETRIES = 10
_BACKOFF = ExponentialWithJitterBackoff(base=0.01, cap=1)
# A thread uses one connection at a time, so the number of threads is limit enough.
_CONNECTIONS_MAX = 2**31
# Only a timeout shows that a node is silent, and older versions of redis-py have none.
_TIMEOUT_S = 5
# Options that begin so mean the same to blocking and to asyncio connections.
_PORTABLE = (
    *("host", "port", "path", "db", "username", "password", "credential_provider"),
    *("client_name", "protocol", "encoding", "socket_", "ssl_"),
)


def blocking_pool(options: dict[str, Any]) -> redis.ConnectionPool:
    options = _completed(options, Retry, redis.Connection)
    options.setdefault("max_connections", _CONNECTIONS_MAX)
    return redis.ConnectionPool(**options)


def asyncio_pool(options: dict[str, Any]) -> redis.asyncio.ConnectionPool:
    return redis.asyncio.ConnectionPool(**_completed(options, AsyncRetry, redis.asyncio.Connection))


def blocking_pool_like(pool: redis.asyncio.ConnectionPool) -> redis.ConnectionPool:
    """A blocking pool for the hosts, the user and the database of an asyncio one."""
    given = pool.connection_kwargs
    options = {name: given[name] for name in given if name.startswith(_PORTABLE)}
    kind = redis.UnixDomainSocketConnection if "path" in given else tcp_kind(pool.connection_class)
    return blocking_pool({**options, "connection_class": kind})


def tcp_kind(kind: type) -> type[redis.Connection]:
    """redis-py's own blocking connection, with TLS if `kind` has it."""
    has_tls = issubclass(kind, redis.SSLConnection | redis.asyncio.SSLConnection)
    return redis.SSLConnection if has_tls else redis.Connection


def _completed(options: dict[str, Any], retry: type, tcp: type) -> dict[str, Any]:
    kind = options.get("connection_class", tcp)
    options = {**options, "connection_class": _failover.KINDS[kind]}
    if "hosts" not in options:
        return {"retry": retry(_BACKOFF, _RETRIES), **options}
    return {
        "retry": retry(_BACKOFF, _RETRIES + len(options["hosts"].addresses), BREAKS + REFUSALS),
        "socket_timeout": _TIMEOUT_S,
        "socket_connect_timeout": options.get("socket_timeout", _TIMEOUT_S),
        **options,
    }
