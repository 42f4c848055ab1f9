"""Database-level operations: snapshots, branches and settings."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from typing import Any, Literal, Self

import redis
import redis.asyncio

from ._database_names import number_or_name
from ._merges import Change, Conflict, ConflictError, KeyChanges, Merged
from ._steps import Call, Steps, arun, awaited, blocking, run

Policy = Literal[
    "noeviction", "allkeys-lru", "allkeys-random", "volatile-lru", "volatile-random", "volatile-ttl"
]


@dataclass
class Difference:
    """The keys that differ between two database states."""

    added: set[bytes] = field(default_factory=set)
    changed: set[bytes] = field(default_factory=set)
    removed: set[bytes] = field(default_factory=set)

    def __bool__(self) -> bool:
        """Return whether any key differs."""
        return bool(self.added or self.changed or self.removed)


class _Selected:
    """Database selection, shared by the blocking and asyncio clients."""

    connection_pool: Any

    @property
    def _selected(self) -> int | str:
        return number_or_name(self.connection_pool.connection_kwargs.get("db") or 0)

    @property
    def number(self) -> int:
        """The selected database's number. Raises `AttributeError` if selected by name."""
        if isinstance(selected := self._selected, str):
            raise AttributeError("This client has selected its database by its `name`.")
        return selected

    @property
    def name(self) -> str | None:
        """The selected database's name, or None if selected by number."""
        return selected if isinstance(selected := self._selected, str) else None

    def database(self, number: int | str) -> Self:
        """Return a client with its own pool for a database such as 7, "ada" or "ada/run1"."""
        pool = self.connection_pool
        options = {**pool.connection_kwargs, "db": number_or_name(number)}
        options |= {"connection_class": pool.connection_class}
        kind: Any = type(self)
        other: Self = kind.from_pool(type(pool)(max_connections=pool.max_connections, **options))
        return other


class _Operations:
    """Sans-I/O operations shared by the blocking and asyncio clients."""

    def snapshot(self, name: str, *, replace: bool = False) -> Steps[None]:
        """Take a snapshot. An existing name is an error unless `replace` is set."""
        yield _call("SNAPSHOT", name, *(["REPLACE"] if replace else []))

    def snapshots(self) -> Steps[list[dict[str, Any]]]:
        """List the database's snapshots, newest first."""
        return [fields(one) for one in (yield _call("SNAPSHOTS"))]

    def drop_snapshot(self, name: str) -> Steps[None]:
        """Delete a snapshot."""
        yield _call("DROP", name)

    def rollback(self, name: str) -> Steps[None]:
        """Restore the database's keys from a snapshot. All snapshots are kept."""
        yield _call("ROLLBACK", name)

    def adopt(self, branch: _Selected, *, if_unchanged: bool = False) -> Steps[None]:
        """Replace the database's keys with those of a branch. The branch is kept.

        With `if_unchanged`, raise `ConflictError` if the database's own changes would be lost.
        """
        yield from _unless_conflict("ADOPT", branch._selected, *_flags(IFUNCHANGED=if_unchanged))

    def merge(
        self,
        branch: _Selected,
        *,
        prefer: Literal["ours", "theirs"] | None = None,
        allow_equal: bool = False,
        dry_run: bool = False,
        forget: bool = False,
    ) -> Steps[Merged]:
        """Merge a branch into this database, its origin, or raise `ConflictError`.

        `prefer` resolves conflicts in favor of this database ("ours") or the branch ("theirs").
        With `allow_equal`, identical results do not conflict; this is unsafe for counters.
        `dry_run` lists the conflicts without changing anything. `forget` deletes the merged branch.
        """
        if prefer not in (None, "ours", "theirs"):
            raise ValueError(f"prefer must be 'ours', 'theirs' or None, got {prefer!r}.")
        flags = _flags(OURS=prefer == "ours", THEIRS=prefer == "theirs", ALLOWEQUAL=allow_equal)
        flags += _flags(DRYRUN=dry_run, FORGET=forget)
        result = fields((yield from _unless_conflict("MERGE", branch._selected, *flags)))
        result["conflicts"] = [
            Conflict(key, _text(kind), at) for key, kind, at in result["conflicts"]
        ]
        return Merged(*(result[name] for name in Merged.__match_args__))

    def changes(
        self,
        key: str | bytes,
        other: str | _Selected | None = None,
        *,
        offset: int = 0,
        count: int = 1000,
        max_bytes: int | None = None,
    ) -> Steps[KeyChanges]:
        """Return a key's old and new values, by field or member. `other` is as in `diff`."""
        page = ["LIMIT", offset, count, *_options(MAXLEN=max_bytes)]
        result = fields((yield _call("CHANGES", key, *_state(other), *page)))
        result["changes"] = [Change(*one) for one in result["changes"]]
        return KeyChanges(*(result[name] for name in KeyChanges.__match_args__))

    def diff(self, other: str | _Selected | None = None) -> Steps[Difference]:
        """Return the keys that differ from a snapshot or another database.

        Without `other`, return the keys that this branch has changed since its fork or last merge.
        """
        which = _state(other)
        found, cursor = Difference(), b"0"
        while True:
            cursor, added, changed, removed = yield _call("DIFF", cursor, *which, "COUNT", 1000)
            found.added.update(added)
            found.changed.update(changed)
            found.removed.update(removed)
            if cursor == b"0":
                return found

    def delete_prefix(self, prefix: str | bytes) -> Steps[int]:
        """Delete the keys that start with `prefix`, which is not a pattern. Return their number.

        This scans the database and is not atomic. After `socket_timeout`, it raises
        `OutcomeUnknownError` while the server continues.
        """
        return int((yield Call("CAIRN.DELPREFIX", prefix)))

    def forget(self) -> Steps[None]:
        """Delete the database, its snapshots and, unless it is itself a branch, its branches."""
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
        """Set the database's TTL, memory limit, eviction policy, and snapshot and branch limits."""
        rules = _options(
            TTL=ttl_ms, MAXMEMORY=max_bytes, POLICY=policy, KEEP=keep, BRANCHES=branches
        )
        if rules:
            yield _call("SET", *rules)

    def schedule_snapshots(self, seconds: int, keep: int) -> Steps[None]:
        """Snapshot every `seconds` if changed, retaining `keep`. Pass 0, 0 to disable."""
        yield _call("SET", "SCHEDULE", seconds, keep)

    def describe(self) -> Steps[dict[str, Any]]:
        """Return the database's size, last access, settings and branch numbers."""
        return fields((yield _call("INFO")))


class Databases(_Selected, redis.Redis):
    """Client methods that operate on the selected database."""

    snapshot = blocking(_Operations.snapshot)
    snapshots = blocking(_Operations.snapshots)
    drop_snapshot = blocking(_Operations.drop_snapshot)
    rollback = blocking(_Operations.rollback)
    adopt = blocking(_Operations.adopt)
    merge = blocking(_Operations.merge)
    changes = blocking(_Operations.changes)
    diff = blocking(_Operations.diff)
    delete_prefix = blocking(_Operations.delete_prefix)
    forget = blocking(_Operations.forget)
    set_rules = blocking(_Operations.set_rules)
    schedule_snapshots = blocking(_Operations.schedule_snapshots)
    describe = blocking(_Operations.describe)

    def at(self, name: str) -> Self:
        """Return a read-only client for a snapshot."""
        return self.database(run(self, _number(name)))

    def branch(
        self, snapshot: str | None = None, *, name: str | None = None, ttl_ms: int | None = None
    ) -> Self:
        """Create a branch of this database or of a snapshot, and return a client for it.

        With `ttl_ms`, the branch expires after being idle for that long. With `name`, other clients
        can select it as `database/name`.
        """
        return self.database(run(self, _branch(snapshot, name, ttl_ms)))

    def databases(self, prefix: str | None = None) -> Iterator[dict[str, Any]]:
        """Iterate over databases (except 0 to 15) and branches, optionally by name `prefix`."""
        cursor: bytes | None = b"0"
        while cursor is not None:
            cursor, page = run(self, _page(cursor, prefix))
            yield from page


class AsyncDatabases(_Selected, redis.asyncio.Redis):  # type: ignore[misc]
    """`Databases` for asyncio."""

    snapshot = awaited(_Operations.snapshot)
    snapshots = awaited(_Operations.snapshots)
    drop_snapshot = awaited(_Operations.drop_snapshot)
    rollback = awaited(_Operations.rollback)
    adopt = awaited(_Operations.adopt)
    merge = awaited(_Operations.merge)
    changes = awaited(_Operations.changes)
    diff = awaited(_Operations.diff)
    delete_prefix = awaited(_Operations.delete_prefix)
    forget = awaited(_Operations.forget)
    set_rules = awaited(_Operations.set_rules)
    schedule_snapshots = awaited(_Operations.schedule_snapshots)
    describe = awaited(_Operations.describe)

    async def at(self, name: str) -> Self:
        """Return a read-only client for a snapshot."""
        return self.database(await arun(self, _number(name)))

    async def branch(
        self, snapshot: str | None = None, *, name: str | None = None, ttl_ms: int | None = None
    ) -> Self:
        """Create a branch of this database or of a snapshot, and return a client for it.

        With `ttl_ms`, the branch expires after being idle for that long. With `name`, other clients
        can select it as `database/name`.
        """
        return self.database(await arun(self, _branch(snapshot, name, ttl_ms)))

    async def databases(self, prefix: str | None = None) -> AsyncIterator[dict[str, Any]]:
        """Iterate over databases (except 0 to 15) and branches, optionally by name `prefix`."""
        cursor: bytes | None = b"0"
        while cursor is not None:
            cursor, page = await arun(self, _page(cursor, prefix))
            for database in page:
                yield database


def _number(snapshot: str) -> Steps[int]:
    return int((yield _call("NUMBER", snapshot)))


def _branch(snapshot: str | None, name: str | None, ttl_ms: int | None) -> Steps[int]:
    return int((yield _call("BRANCH", *_options(NAME=name, SNAPSHOT=snapshot, TTL=ttl_ms))))


def _page(cursor: bytes, prefix: str | None) -> Steps[tuple[bytes | None, list[dict[str, Any]]]]:
    """Return the next cursor (None at the end) and a page of databases."""
    cursor, page = yield _call("LIST", cursor, *_options(PREFIX=prefix, COUNT=1000))
    return None if cursor == b"0" else cursor, [fields(one) for one in page]


def _state(other: str | _Selected | None) -> list[object]:
    if other is None:
        return ["BASE"]
    return ["SNAPSHOT", other] if isinstance(other, str) else ["DB", other._selected]


def _unless_conflict(*words: Any) -> Steps[Any]:
    try:
        return (yield _call(*words))
    except redis.ResponseError as error:
        if str(error).startswith("CONFLICT "):
            raise ConflictError(*error.args) from None
        raise


def _flags(**given: bool) -> list[str]:
    return [word for word, is_set in given.items() if is_set]


def _call(*words: Any) -> Call:
    return Call("CAIRN.DB", *words, NEVER_DECODE=True)


def _options(**given: object) -> list[object]:
    return [word for pair in given.items() if pair[1] is not None for word in pair]


def fields(reply: Any) -> dict[str, Any]:
    """Convert a RESP2 or RESP3 map to a dict with snake_case keys."""
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
    return {name.decode().replace("-", "_"): _text(value) for name, value in pairs}


def _text(value: Any) -> Any:
    if isinstance(value, list):
        # Rows hold keys and values, which stay bytes.
        return [one if isinstance(one, list) else _text(one) for one in value]
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else value
