"""A model's keys and catalog. `cairn model` uses the same format.

- `model:{NAME}` is the JSON catalog. One write to it switches all readers atomically.
- `model:{NAME}:ID:FILE` is a file. Each load gets a new ID, so file keys are immutable and a
  reader cannot mix two versions.
- `model:{NAME}:switches` is a stream that wakes readers after a switch.
- `model:{NAME}:readers` is a hash of leases (`_readers.py`).
- The branch `model-ID` keeps a version's tables, whatever becomes of the snapshot that it was
  made from. Readers use the branch's own snapshot, which cannot be written or evicted.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from secrets import token_hex
from typing import Any, NotRequired, TypedDict, TypeVar

import redis

from ._databases import Databases
from ._names import quote
from ._steps import Script, run

T = TypeVar("T")

# Compare-and-swap: replaces the catalog if it still equals ARGV[1], and deletes KEYS[4] onwards.
# Deletes come first because a server that is out of memory rejects a script whose first write is
# SET. KEYS[2] caches the reply for ARGV[3] milliseconds, so that a delayed duplicate is a no-op.
# ARGV[4], if given, is the version to announce in the stream KEYS[3].
_REPLACE = Script("""
local reply = redis.call('GET', KEYS[2])
if reply then return tonumber(reply) end
reply = (redis.call('GET', KEYS[1]) or '') == ARGV[1] and 1 or 0
if reply == 1 then
    for i = 4, #KEYS do redis.call('DEL', KEYS[i]) end
    if ARGV[2] == '' then redis.call('DEL', KEYS[1]) else redis.call('SET', KEYS[1], ARGV[2]) end
    if ARGV[4] then redis.pcall('XADD', KEYS[3], 'MAXLEN', 1, '*', 'version', ARGV[4]) end
end
if ARGV[3] ~= '0' then redis.pcall('SET', KEYS[2], reply, 'PX', ARGV[3]) end
return reply
""")
_REPLY_TTL_MS = 300_000
_BRANCH_SNAPSHOT = "tables"


class Tables(TypedDict):
    snapshot: str
    # The database that has the branch. Empty for the model's own, whose name depends on the user.
    family: str


class Entry(TypedDict):
    id: str
    files: list[str]
    is_whole: bool
    pushed_ms: NotRequired[int]
    # Digests by file name.
    sha256: NotRequired[dict[str, str]]
    tables: NotRequired[Tables]


class Retired(TypedDict):
    version: str
    family: str


class Catalog(TypedDict):
    versions: dict[str, Entry]
    # The last entry is the current version.
    history: list[str]
    # Dropped versions whose branch is yet to be deleted, by ID.
    retired: NotRequired[dict[str, Retired]]


def parse(text: bytes | str | None) -> Catalog:
    catalog: Catalog = json.loads(text) if text else Catalog(versions={}, history=[])
    return catalog


def current(catalog: Catalog) -> str | None:
    return catalog["history"][-1] if catalog["history"] else None


def has(catalog: Catalog, version: str, entry: Entry) -> bool:
    return version in catalog["versions"] and catalog["versions"][version]["id"] == entry["id"]


def text_of(reply: bytes | str) -> str:
    """Decode a reply, unless `decode_responses` has done so."""
    return reply if isinstance(reply, str) else reply.decode(errors="replace")


class Store:
    """Reads and writes one model's keys."""

    def __init__(self, client: Databases, name: str) -> None:
        self.client, self.name = client, name
        self.key = f"model:{{{quote(name)}}}"
        self.switches_key, self.readers_key = f"{self.key}:switches", f"{self.key}:readers"

    def call(self, *words: object) -> Any:
        return self.client.execute_command(*words)  # type: ignore[no-untyped-call]

    def file_key(self, entry: Entry, name: str) -> str:
        return f"{self.key}:{entry['id']}:{name}"

    def read(self) -> Catalog:
        return parse(self.call("GET", self.key))

    def change(self, edit: Callable[[Catalog], T], *deleted: str) -> T:
        """Atomically edit the catalog and delete the given keys.

        `edit` is retried after a conflicting write, which may be its own if a reply was lost.
        """
        # ABA: a stalled host may execute a duplicate after a rollback has restored the catalog.
        ttl_ms = _REPLY_TTL_MS if "hosts" in self.client.get_connection_kwargs() else 0
        while True:
            before = self.call("GET", self.key) or ""
            catalog = parse(before)
            leaving, result = current(catalog), edit(catalog)
            is_needed = catalog["versions"] or catalog.get("retired")
            after = json.dumps(catalog, separators=(",", ":")) if is_needed else ""
            news = [] if current(catalog) == leaving else [quote(catalog["history"][-1])]
            keys = [self.key, f"{self.key}:write:{token_hex(8)}", self.switches_key, *deleted]
            if run(self.client, _REPLACE.call(keys, [before, after, ttl_ms, *news])):
                return result

    def readers(self) -> dict[str, list[str]]:
        """Return the live readers by version ID."""
        found: dict[str, set[str]] = {}
        for field, reader in self.call("HGETALL", self.readers_key).items():
            found.setdefault(text_of(field).partition(" ")[0], set()).add(text_of(reader))
        return {identity: sorted(readers) for identity, readers in found.items()}

    def keep_tables(self, entry: Entry, database: int | str | None) -> None:
        """Create a version's branch. If that is refused, `entry` loses its tables."""
        within = [] if database is None else ["CAIRN.IN", database]
        name, snapshot = f"model-{entry['id']}", entry["tables"]["snapshot"]
        try:
            branch = self.call(*within, "CAIRN.DB", "BRANCH", "NAME", name, "SNAPSHOT", snapshot)
        except redis.ResponseError:
            # Deleting the branch could be refused too, and fail every later drop.
            del entry["tables"]
            raise
        self.call("CAIRN.IN", branch, "CAIRN.DB", "SNAPSHOT", _BRANCH_SNAPSHOT)

    def find_tables(self, entry: Entry) -> int:
        """Return the number of the database with a version's tables, or raise `KeyError`."""
        branch = f"{entry['tables']['family']}/model-{entry['id']}"
        try:
            return int(self.call("CAIRN.IN", branch, "CAIRN.DB", "NUMBER", _BRANCH_SNAPSHOT))
        except redis.ResponseError as error:
            if str(error).startswith(("NOSUCHDB", "NOSUCHSNAPSHOT")):
                raise KeyError(branch) from None
            raise

    def delete_retired(self) -> None:
        """Delete the tables of the dropped versions that nobody serves."""
        if not (retired := self.read().get("retired")):
            return
        # A reader takes its lease and then reads the catalog, so one of us sees the other.
        if not (unused := retired.keys() - self.readers().keys()):
            return
        # If this database is a branch, its origin may still have the version.
        theirs = self._text_in_origin()
        for identity in (one for one in unused if one not in theirs):
            branch = f"{retired[identity]['family']}/model-{identity}"
            try:
                self.call("CAIRN.IN", branch, "CAIRN.DB", "FORGET")
            except redis.ResponseError as error:
                if not str(error).startswith("NOSUCHDB"):
                    raise

        def edit(catalog: Catalog) -> None:
            left = catalog.get("retired", {}).items()
            catalog["retired"] = {identity: one for identity, one in left if identity not in unused}

        self.change(edit)

    def _text_in_origin(self) -> str:
        """Return the catalog's text in the database that this one is a branch of, if any."""
        origin = self.client.describe()["merges_into"]
        return "" if origin < 0 else text_of(self.call("CAIRN.IN", origin, "GET", self.key) or "")
