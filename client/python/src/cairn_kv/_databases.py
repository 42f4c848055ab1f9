"""A database as a whole: its snapshots, branches and rules."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Literal, TypeVar

import redis

_Self = TypeVar("_Self", bound="Databases")

Policy = Literal[
    "noeviction", "allkeys-lru", "allkeys-random", "volatile-lru", "volatile-random", "volatile-ttl"
]


@dataclass
class Difference:
    """The keys in which a database differs from another state."""

    added: set[bytes] = field(default_factory=set)
    changed: set[bytes] = field(default_factory=set)
    removed: set[bytes] = field(default_factory=set)

    def __bool__(self) -> bool:
        """Whether they differ at all."""
        return bool(self.added or self.changed or self.removed)


class Databases(redis.Redis):
    """The methods of a client that are about the database of its URL."""

    @property
    def number(self) -> int:
        """The number by which this client has selected its database."""
        return int(self.connection_pool.connection_kwargs.get("db") or 0)

    def database(self: _Self, number: int) -> _Self:
        """A client for another database of the same server, with connections of its own."""
        # redis-py would take None or "" for database 0.
        if not (str(number).isascii() and str(number).isdigit()):
            raise ValueError(f"A database has a number from 0 on, got {number!r}.")
        pool = self.connection_pool
        options = {**pool.connection_kwargs, "db": int(number)}
        options |= {"connection_class": pool.connection_class}
        other = type(self)(
            connection_pool=type(pool)(max_connections=pool.max_connections, **options)
        )
        other.auto_close_connection_pool = True
        return other

    def snapshot(self, name: str, *, replace: bool = False) -> None:
        """Keep the database as it is now. A name that is taken is an error, unless `replace`."""
        self._ask("SNAPSHOT", name, *(["REPLACE"] if replace else []))

    def snapshots(self) -> list[dict[str, Any]]:
        """Its snapshots, the newest first."""
        return [fields(one) for one in self._ask("SNAPSHOTS")]

    def drop_snapshot(self, name: str) -> None:
        """Delete a snapshot."""
        self._ask("DROP", name)

    def rollback(self, name: str) -> None:
        """Give the database the keys of a snapshot again. All snapshots stay."""
        self._ask("ROLLBACK", name)

    def at(self: _Self, name: str) -> _Self:
        """A client that reads a snapshot."""
        return self.database(self._ask("NUMBER", name))

    def branch(self: _Self, snapshot: str | None = None, *, ttl_ms: int | None = None) -> _Self:
        """A client for a new database that begins with the keys of this one, or of a snapshot.

        With `ttl_ms` the branch goes by itself once nobody has used it for so long.
        """
        return self.database(self._ask("BRANCH", *_options(SNAPSHOT=snapshot, TTL=ttl_ms)))

    def adopt(self, branch: Databases) -> None:
        """Give the database the keys of a branch, which stays."""
        self._ask("ADOPT", branch.number)

    def diff(self, other: str | Databases) -> Difference:
        """What this database has beyond, and in the place of, a snapshot or another database."""
        which = ["SNAPSHOT", other] if isinstance(other, str) else ["DB", other.number]
        found, cursor = Difference(), b"0"
        while True:
            cursor, added, changed, removed = self._ask("DIFF", cursor, *which, "COUNT", 1000)
            found.added.update(added)
            found.changed.update(changed)
            found.removed.update(removed)
            if cursor == b"0":
                return found

    def forget(self) -> None:
        """Delete the database with its snapshots, and with its branches unless it is one."""
        self._ask("FORGET")

    def set_rules(
        self,
        *,
        ttl_ms: int | None = None,
        max_bytes: int | None = None,
        policy: Policy | None = None,
        keep: int | None = None,
        branches: int | None = None,
    ) -> None:
        """Set its time to live, its memory limit, and how many snapshots and branches it has."""
        rules = _options(
            TTL=ttl_ms, MAXMEMORY=max_bytes, POLICY=policy, KEEP=keep, BRANCHES=branches
        )
        if rules:
            self._ask("SET", *rules)

    def describe(self) -> dict[str, Any]:
        """Its size, last use and rules, and the numbers of its branches."""
        return fields(self._ask("INFO"))

    def databases(self) -> Iterator[dict[str, Any]]:
        """All databases from 16 on and all branches, with size and last use, in no order."""
        cursor = b"0"
        while True:
            cursor, page = self._ask("LIST", cursor, "COUNT", 1000)
            yield from map(fields, page)
            if cursor == b"0":
                return

    def _ask(self, *words: Any) -> Any:
        return self.execute_command("CAIRN.DB", *words, NEVER_DECODE=True)  # type: ignore[no-untyped-call]


def _options(**given: object) -> list[object]:
    return [word for pair in given.items() if pair[1] is not None for word in pair]


def fields(reply: Any) -> dict[str, Any]:
    """A map of either protocol, with names as Python writes them."""
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
    return {name.decode().replace("-", "_"): _text(value) for name, value in pairs}


def _text(value: Any) -> Any:
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else value
