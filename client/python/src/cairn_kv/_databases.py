"""A database as a whole: its snapshots, branches and rules."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from typing import Any, Literal, Self

import redis
import redis.asyncio

from ._steps import Call, Steps, arun, awaited, blocking, run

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


class _Selected:
    """The database of a client of either kind."""

    connection_pool: Any

    @property
    def number(self) -> int:
        """The number by which this client has selected its database."""
        return int(self.connection_pool.connection_kwargs.get("db") or 0)

    def database(self, number: int) -> Self:
        """A client for another database of the same server, with connections of its own."""
        # redis-py would take None or "" for database 0.
        if not (str(number).isascii() and str(number).isdigit()):
            raise ValueError(f"A database has a number from 0 on, got {number!r}.")
        pool = self.connection_pool
        options = {**pool.connection_kwargs, "db": int(number)}
        options |= {"connection_class": pool.connection_class}
        kind: Any = type(self)
        other: Self = kind.from_pool(type(pool)(max_connections=pool.max_connections, **options))
        return other


class _Operations:
    """The methods that both kinds of client get, as steps."""

    def snapshot(self, name: str, *, replace: bool = False) -> Steps[None]:
        """Keep the database as it is now. A name that is taken is an error, unless `replace`."""
        yield _call("SNAPSHOT", name, *(["REPLACE"] if replace else []))

    def snapshots(self) -> Steps[list[dict[str, Any]]]:
        """Its snapshots, the newest first."""
        return [fields(one) for one in (yield _call("SNAPSHOTS"))]

    def drop_snapshot(self, name: str) -> Steps[None]:
        """Delete a snapshot."""
        yield _call("DROP", name)

    def rollback(self, name: str) -> Steps[None]:
        """Give the database the keys of a snapshot again. All snapshots stay."""
        yield _call("ROLLBACK", name)

    def adopt(self, branch: _Selected) -> Steps[None]:
        """Give the database the keys of a branch, which stays."""
        yield _call("ADOPT", branch.number)

    def diff(self, other: str | _Selected) -> Steps[Difference]:
        """The keys in which this database differs from a snapshot or another database."""
        which = ["SNAPSHOT", other] if isinstance(other, str) else ["DB", other.number]
        found, cursor = Difference(), b"0"
        while True:
            cursor, added, changed, removed = yield _call("DIFF", cursor, *which, "COUNT", 1000)
            found.added.update(added)
            found.changed.update(changed)
            found.removed.update(removed)
            if cursor == b"0":
                return found

    def forget(self) -> Steps[None]:
        """Delete the database with its snapshots, and with its branches unless it is one."""
        yield _call("FORGET")

    def set_rules(
        self,
        *,
        ttl_ms: int | None = None,
        max_bytes: int | None = None,
        policy: Policy | None = None,
        keep: int | None = None,
        branches: int | None = None,
    ) -> Steps[None]:
        """Set its time to live, its memory limit, and how many snapshots and branches it has."""
        rules = _options(
            TTL=ttl_ms, MAXMEMORY=max_bytes, POLICY=policy, KEEP=keep, BRANCHES=branches
        )
        if rules:
            yield _call("SET", *rules)

    def describe(self) -> Steps[dict[str, Any]]:
        """Its size, last use and rules, and the numbers of its branches."""
        return fields((yield _call("INFO")))


class Databases(_Selected, redis.Redis):
    """The methods of a client that are about the database of its URL."""

    snapshot = blocking(_Operations.snapshot)
    snapshots = blocking(_Operations.snapshots)
    drop_snapshot = blocking(_Operations.drop_snapshot)
    rollback = blocking(_Operations.rollback)
    adopt = blocking(_Operations.adopt)
    diff = blocking(_Operations.diff)
    forget = blocking(_Operations.forget)
    set_rules = blocking(_Operations.set_rules)
    describe = blocking(_Operations.describe)

    def at(self, name: str) -> Self:
        """A client that reads a snapshot."""
        return self.database(run(self, _number(name)))

    def branch(self, snapshot: str | None = None, *, ttl_ms: int | None = None) -> Self:
        """A client for a new database that begins with the keys of this one, or of a snapshot.

        With `ttl_ms` the branch goes by itself once nobody has used it for so long.
        """
        return self.database(run(self, _branch(snapshot, ttl_ms)))

    def databases(self) -> Iterator[dict[str, Any]]:
        """All databases from 16 on and all branches, with size and last use, in no order."""
        cursor: bytes | None = b"0"
        while cursor is not None:
            cursor, page = run(self, _page(cursor))
            yield from page


class AsyncDatabases(_Selected, redis.asyncio.Redis):  # type: ignore[misc]
    """The same for asyncio."""

    snapshot = awaited(_Operations.snapshot)
    snapshots = awaited(_Operations.snapshots)
    drop_snapshot = awaited(_Operations.drop_snapshot)
    rollback = awaited(_Operations.rollback)
    adopt = awaited(_Operations.adopt)
    diff = awaited(_Operations.diff)
    forget = awaited(_Operations.forget)
    set_rules = awaited(_Operations.set_rules)
    describe = awaited(_Operations.describe)

    async def at(self, name: str) -> Self:
        """A client that reads a snapshot."""
        return self.database(await arun(self, _number(name)))

    async def branch(self, snapshot: str | None = None, *, ttl_ms: int | None = None) -> Self:
        """A client for a new database that begins with the keys of this one, or of a snapshot.

        With `ttl_ms` the branch goes by itself once nobody has used it for so long.
        """
        return self.database(await arun(self, _branch(snapshot, ttl_ms)))

    async def databases(self) -> AsyncIterator[dict[str, Any]]:
        """All databases from 16 on and all branches, with size and last use, in no order."""
        cursor: bytes | None = b"0"
        while cursor is not None:
            cursor, page = await arun(self, _page(cursor))
            for database in page:
                yield database


def _number(snapshot: str) -> Steps[int]:
    return int((yield _call("NUMBER", snapshot)))


def _branch(snapshot: str | None, ttl_ms: int | None) -> Steps[int]:
    return int((yield _call("BRANCH", *_options(SNAPSHOT=snapshot, TTL=ttl_ms))))


def _page(cursor: bytes) -> Steps[tuple[bytes | None, list[dict[str, Any]]]]:
    """The next cursor, which is None at the end, and some databases."""
    cursor, page = yield _call("LIST", cursor, "COUNT", 1000)
    return None if cursor == b"0" else cursor, [fields(one) for one in page]


def _call(*words: Any) -> Call:
    return Call("CAIRN.DB", *words, NEVER_DECODE=True)


def _options(**given: object) -> list[object]:
    return [word for pair in given.items() if pair[1] is not None for word in pair]


def fields(reply: Any) -> dict[str, Any]:
    """A map of either protocol, with names as Python writes them."""
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
    return {name.decode().replace("-", "_"): _text(value) for name, value in pairs}


def _text(value: Any) -> Any:
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else value
