"""Node selection for artifact transfers. Each transfer uses a single node."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from typing import Any, TypeVar

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ._hosts import Hosts
from ._pools import tcp_kind
from ._repeats import CONNECTION_ERRORS, FINAL
from ._wire import Wires

T = TypeVar("T")

_THIS_MACHINE = ("localhost", "127.0.0.1", "::1")
_SHARED_OPTIONS = ("username", "password", "socket_timeout")
# Marker files that Docker, Podman and Kubernetes create in a container.
_CONTAINER_MARKS = ("/.dockerenv", "/run/.containerenv", "/var/run/secrets/kubernetes.io")


class _NoSocketError(Exception):
    """Explains why zero-copy reads are unavailable from a possibly local node."""


class Node:
    """The connections to one node. `local` uses its Unix socket, if reachable."""

    def __init__(self, kind: Any, options: dict[str, Any], *, is_watched: bool) -> None:
        self.remote = Wires(kind, options, is_watched=is_watched)
        self.local: Wires | None = None
        self._obstacle = ""
        try:
            local = _local_options(kind, options)
        except _NoSocketError as error:
            local, self._obstacle = None, str(error)
        if local is not None:
            self.local = Wires(redis.UnixDomainSocketConnection, local, is_watched=is_watched)

    def warn_of_copies(self) -> None:
        if self._obstacle:
            logging.getLogger("cairn_kv").warning(
                "This process gets copies of arrays and artifacts, because %s. To "
                "map them in place, share the node's socket and connect by a unix:// URL: see "
                "'Other users and containers' in docs/guides/zero-copy-arrays.md.",
                self._obstacle,
            )
            self._obstacle = ""

    def close(self) -> None:
        self.remote.close()
        if self.local is not None:
            self.local.close()


class Nodes:
    """Tracks a connection pool's current node across failovers."""

    def __init__(self, pool: redis.ConnectionPool) -> None:
        self._pool = pool
        self._hosts: Hosts | None = pool.connection_kwargs.get("hosts")
        self._last: tuple[int, Node] | None = None

    def run(self, transfer: Callable[[Node], T]) -> T:
        """Run `transfer` on the current node, restarting it on the next if the node fails."""
        if self._hosts is None:
            return transfer(self._node(0))
        retries = len(self._hosts.addresses)
        while True:
            epoch = self._hosts.epoch
            try:
                return transfer(self._node(epoch))
            except redis.RedisError as error:
                if not (
                    isinstance(error, CONNECTION_ERRORS) or str(error).startswith("CLUSTERDOWN")
                ):
                    raise
                self._hosts.leave(epoch)
                if not retries or isinstance(error, FINAL):
                    raise
            retries -= 1

    def close(self) -> None:
        if self._last is not None:
            self._last[1].close()

    def _node(self, epoch: int) -> Node:
        if (last := self._last) is None or last[0] != epoch:
            self.close()
            last = self._last = epoch, self._open(epoch)
        return last[1]

    def _open(self, epoch: int) -> Node:
        kind, options = self._pool.connection_class, self._pool.connection_kwargs
        if self._hosts is None:
            return Node(kind, options, is_watched=False)
        host, port = self._hosts.address(epoch)
        options = {**options, "host": host, "port": port, "retry": None}
        del options["hosts"]
        return Node(tcp_kind(kind), options, is_watched=True)


def _local_options(kind: Any, options: dict[str, Any]) -> dict[str, Any] | None:
    """Return connection options for the node's Unix socket, if reachable."""
    # A remote server must not choose which local socket receives the password.
    if "path" not in options and options.get("host") not in _THIS_MACHINE:
        if any(map(os.path.exists, _CONTAINER_MARKS)):
            raise _NoSocketError("it runs in a container, and reaches the node over TCP")
        return None
    try:
        with redis.Redis.from_pool(redis.ConnectionPool(kind, **options)) as client:
            server: Any = client.info("server")
    except redis.exceptions.NoPermissionError:
        # Without INFO, the socket path can only come from the URL.
        if "path" not in options:
            raise _NoSocketError("its user may not ask INFO for the node's socket") from None
        server = {"unixsocket": options["path"]}
    path = server.get("unixsocket") and options.get("path", server["unixsocket"])
    if not path:
        return None
    if not os.access(path, os.W_OK):
        raise _NoSocketError(f"it cannot see the node's socket {path}, or may not write to it")
    # Omit unset options: passing None would override redis-py's defaults.
    same = {name: options[name] for name in _SHARED_OPTIONS if name in options}
    if "path" not in options:
        # A containerized node may report a path that belongs to a different node on this host.
        with redis.Redis(unix_socket_path=path, retry=Retry(NoBackoff(), 0), **same) as there:
            try:
                theirs: Any = there.info("server")
            except redis.RedisError as error:
                raise _NoSocketError(f"the socket {path} has failed ({error})") from None
        if theirs["run_id"] != server["run_id"]:
            raise _NoSocketError(f"another node listens at {path} here")
    return {"path": path, "db": options.get("db", 0), **same}
