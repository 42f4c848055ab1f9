"""Tenant management. Each tenant sees an isolated server."""

from __future__ import annotations

import logging
from dataclasses import dataclass, field
from typing import Any, TypedDict, Unpack
from urllib.parse import quote

import redis
import redis.asyncio

from ._databases import Policy, fields
from ._steps import Call, Steps, awaited, blocking


class Limits(TypedDict, total=False):
    """Tenant quotas. 0 means unlimited, except for `branches`, which uses -1.

    `ops` and `cpu_ms` are per second. They and `connections` apply per node.
    """

    max_bytes: int | None
    policy: Policy | None
    connections: int | None
    ops: int | None
    cpu_ms: int | None
    time_limit_ms: int | None
    keep: int | None
    branches: int | None


_OPTIONS = {name: name.upper() for name in Limits.__annotations__}
_OPTIONS |= {"max_bytes": "MAXMEMORY", "cpu_ms": "CPU", "time_limit_ms": "TIMELIMIT"}


@dataclass(frozen=True)
class Credentials:
    """A tenant's credentials. The token cannot be retrieved again, and `repr` omits it.

    `url` has the hosts of the operator's client, without its options. The operator can access the
    tenant's keys by selecting `database`.
    """

    name: str
    token: str = field(repr=False)
    url: str = field(repr=False)
    database: str
    warning: str | None


class _Operations:
    """Sans-I/O operations shared by the blocking and asyncio clients."""

    connection_pool: Any

    def create_tenant(self, name: str, **limits: Unpack[Limits]) -> Steps[Credentials]:
        """Create a tenant. Omitted limits use the server's defaults."""
        return _credentials(self.connection_pool, (yield _call("CREATE", name, *_words(limits))))

    def tenants(self) -> Steps[list[str]]:
        """Return all tenant names, sorted."""
        names, cursor = set[bytes](), b"0"
        while True:
            cursor, page = yield _call("LIST", cursor, "COUNT", 1000)
            names.update(page)
            if cursor == b"0":
                return sorted(name.decode() for name in names)

    def describe_tenant(self, name: str | None = None) -> Steps[dict[str, Any]]:
        """Return a tenant's limits and its usage. Defaults to the calling tenant."""
        return fields((yield _call("INFO", *([] if name is None else [name]))))

    def set_tenant_limits(self, name: str, **limits: Unpack[Limits]) -> Steps[None]:
        """Update the given limits of a tenant, leaving the others unchanged."""
        yield _call("SET", name, *_words(limits))

    def suspend_tenant(self, name: str) -> Steps[None]:
        """Close a tenant's connections and reject new ones. Its data is kept."""
        yield _call("SUSPEND", name)

    def resume_tenant(self, name: str) -> Steps[None]:
        """Allow a suspended tenant to connect again."""
        yield _call("RESUME", name)

    def renew_tenant_token(self, name: str, *, keep_old: bool = False) -> Steps[Credentials]:
        """Rotate a tenant's token. `keep_old` keeps the old one valid until the next rotation."""
        reply = yield _call("RENEW", name, *(["KEEP"] if keep_old else []))
        return _credentials(self.connection_pool, reply)

    def delete_tenant(self, name: str) -> Steps[bool]:
        """Delete a tenant and all its data. Return False if it does not exist."""
        return bool((yield _call("DELETE", name)))


class Tenants:
    """Client methods for tenants."""

    create_tenant = blocking(_Operations.create_tenant)
    tenants = blocking(_Operations.tenants)
    describe_tenant = blocking(_Operations.describe_tenant)
    set_tenant_limits = blocking(_Operations.set_tenant_limits)
    suspend_tenant = blocking(_Operations.suspend_tenant)
    resume_tenant = blocking(_Operations.resume_tenant)
    renew_tenant_token = blocking(_Operations.renew_tenant_token)
    delete_tenant = blocking(_Operations.delete_tenant)


class AsyncTenants:
    """`Tenants` for asyncio."""

    create_tenant = awaited(_Operations.create_tenant)
    tenants = awaited(_Operations.tenants)
    describe_tenant = awaited(_Operations.describe_tenant)
    set_tenant_limits = awaited(_Operations.set_tenant_limits)
    suspend_tenant = awaited(_Operations.suspend_tenant)
    resume_tenant = awaited(_Operations.resume_tenant)
    renew_tenant_token = awaited(_Operations.renew_tenant_token)
    delete_tenant = awaited(_Operations.delete_tenant)


def _call(*words: Any) -> Call:
    return Call("CAIRN.TENANT", *words, NEVER_DECODE=True)


def _words(limits: Limits) -> list[object]:
    if unknown := limits.keys() - _OPTIONS.keys():
        raise TypeError(f"A tenant's limits are {', '.join(_OPTIONS)}. Got {min(unknown)!r}.")
    given = [(_OPTIONS[name], value) for name, value in limits.items() if value is not None]
    return [word for pair in given for word in pair]


def _credentials(pool: Any, reply: Any) -> Credentials:
    result = fields(reply)
    if result["warning"]:
        logging.getLogger("cairn_kv").warning("Tenant %s: %s", result["name"], result["warning"])
    result["url"] = _url(pool, f"{result['name']}:{result['token']}")
    return Credentials(*(result[name] for name in Credentials.__match_args__))


def _url(pool: Any, login: str) -> str:
    options = pool.connection_kwargs
    if "path" in options:
        return f"unix://{login}@{quote(options['path'])}"
    addresses = [(options.get("host", "localhost"), options.get("port", 6379))]
    if "hosts" in options:
        addresses = options["hosts"].addresses
    hosts = (f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in addresses)
    is_tls = issubclass(pool.connection_class, redis.SSLConnection | redis.asyncio.SSLConnection)
    return f"{'rediss' if is_tls else 'redis'}://{login}@{','.join(hosts)}"
