"""Connection pools with this package's defaults."""

from __future__ import annotations

from typing import Any

import redis
import redis.asyncio
from redis.asyncio.retry import Retry as AsyncRetry
from redis.backoff import ExponentialWithJitterBackoff
from redis.retry import Retry

from . import _failover
from ._repeats import CONNECTION_ERRORS, REFUSALS

# Retry through a leader failure or server restart. redis-py does the same for clients that are not
# created from a URL.
_RETRIES = 10
_BACKOFF = ExponentialWithJitterBackoff(base=0.01, cap=1)
# Effectively unlimited: the number of threads already bounds the number of connections.
_CONNECTIONS_MAX = 2**31
# Needed to detect an unresponsive node. Older redis-py versions have no default timeout.
_TIMEOUT_S = 5
# Prefixes of the options that blocking and asyncio connections share.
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
    """Create a blocking pool with the hosts, user and database of an asyncio pool."""
    given = pool.connection_kwargs
    options = {name: given[name] for name in given if name.startswith(_PORTABLE)}
    kind = redis.UnixDomainSocketConnection if "path" in given else tcp_kind(pool.connection_class)
    return blocking_pool({**options, "connection_class": kind})


def tcp_kind(kind: type) -> type[redis.Connection]:
    """Return redis-py's blocking connection class, with TLS if `kind` uses it."""
    has_tls = issubclass(kind, redis.SSLConnection | redis.asyncio.SSLConnection)
    return redis.SSLConnection if has_tls else redis.Connection


def _completed(options: dict[str, Any], retry: type, tcp: type) -> dict[str, Any]:
    kind = options.get("connection_class", tcp)
    options = {**options, "connection_class": _failover.KINDS[kind]}
    if "hosts" not in options:
        return {"retry": retry(_BACKOFF, _RETRIES), **options}
    return {
        "retry": retry(
            _BACKOFF, _RETRIES + len(options["hosts"].addresses), CONNECTION_ERRORS + REFUSALS
        ),
        "socket_timeout": _TIMEOUT_S,
        "socket_connect_timeout": options.get("socket_timeout", _TIMEOUT_S),
        **options,
    }
