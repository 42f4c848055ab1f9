"""Models: named, versioned sets of files with one current version.

`model:{NAME}` holds the JSON catalog: the versions and their activation order. One write to it
switches all readers atomically. Files are stored at `model:{NAME}:ID:FILE`. Each load gets a new
ID, so file keys are immutable and a reader cannot mix two versions.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Any, NamedTuple, Self, TypedDict, TypeVar

import redis

from ._artifacts import Artifacts, FilePath, check_file
from ._mapping import Artifact, check_file_name, directory
from ._names import quote
from ._safetensors import parse
from ._steps import Script, run

if TYPE_CHECKING:
    from numpy.typing import NDArray

T = TypeVar("T")

# A file's content: a path, raw bytes, or arrays to encode as safetensors.
Source = FilePath | bytes | Mapping[str, Any]

# Compare-and-swap: replaces the catalog if it still equals ARGV[1], and deletes KEYS[3] onwards.
# Deletes come first because a server that is out of memory rejects a script whose first write is
# SET. KEYS[2] caches the reply for ARGV[3] milliseconds, so that a delayed duplicate is a no-op.
_REPLACE = Script("""
local reply = redis.call('GET', KEYS[2])
if reply then return tonumber(reply) end
reply = (redis.call('GET', KEYS[1]) or '') == ARGV[1] and 1 or 0
if reply == 1 then
    for i = 3, #KEYS do redis.call('DEL', KEYS[i]) end
    if ARGV[2] == '' then redis.call('DEL', KEYS[1]) else redis.call('SET', KEYS[1], ARGV[2]) end
end
if ARGV[3] ~= '0' then redis.pcall('SET', KEYS[2], reply, 'PX', ARGV[3]) end
return reply
""")
_REPLY_TTL_MS = 300_000


class _Entry(TypedDict):
    id: str
    files: list[str]
    is_whole: bool


class _Catalog(TypedDict):
    versions: dict[str, _Entry]
    # The last entry is the current version.
    history: list[str]


class VersionInfo(NamedTuple):
    """A version's summary. `is_whole` is False during loading, or if the loader crashed."""

    name: str
    files: list[str]
    is_whole: bool
    is_current: bool


class Version:
    """The open files of one version. Later changes to the model do not affect them."""

    def __init__(self, name: str, files: dict[str, Artifact]) -> None:
        self.name, self.files = name, files

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def arrays(self) -> dict[str, NDArray[Any]]:
        """Return the NumPy arrays of all safetensors files, by name."""
        return {name: file.array(name) for name, file in self._homes().items()}

    def tensors(self) -> dict[str, Any]:
        """Return the PyTorch tensors of all safetensors files, by name."""
        return {name: file.tensor(name) for name, file in self._homes().items()}

    def pin(self) -> None:
        """Pin all its safetensors files, as `Artifact.pin` does."""
        for file in self._weights():
            file.pin()

    def directory(self) -> AbstractContextManager[Path]:
        """Expose the files in a temporary directory, without copying them."""
        return directory(self.files)

    def close(self) -> None:
        """Close the files. Arrays and tensors remain valid."""
        for file in self.files.values():
            file.close()

    def _weights(self) -> list[Artifact]:
        return [file for name, file in self.files.items() if name.endswith(".safetensors")]

    def _homes(self) -> dict[str, Artifact]:
        homes: dict[str, Artifact] = {}
        for file in self._weights():
            for name in file.places:
                if homes.setdefault(name, file) is not file:
                    raise ValueError(f"Two files have an array {name!r}. Choose one from `files`.")
        return homes


class Model:
    """The versions of one model. Created by `Client.model`."""

    def __init__(self, client: Artifacts, name: str) -> None:
        self._client, self.name = client, name
        self._key = f"model:{{{quote(name)}}}"

    def load(
        self, version: str, files: FilePath | Mapping[str, Source], *, adopt: bool = False
    ) -> list[str]:
        """Store a new version. It becomes current only after `switch`.

        Args:
            version: A name that is unique within this model.
            files: A directory (hidden files are skipped), or a mapping from file name to a path,
                bytes, or a dict of arrays or tensors.
            adopt: Move paths into the node as `adopt_file` does, falling back to a copy.

        Returns:
            The names of the adopted files, which no longer exist at their original paths.
        """
        sources = _checked(files if isinstance(files, Mapping) else _files_in(Path(files)))
        entry = _Entry(id=token_hex(8), files=list(sources), is_whole=False)
        # Record the files in the catalog first, so that `drop` finds them after a crash.
        self._change(lambda catalog: self._begin(catalog, version, entry))
        adopted: list[str] = []
        try:
            for name, source in sources.items():
                if self._put(self._file_key(entry, name), source, adopt):
                    adopted.append(name)
        except BaseException as error:
            # An adopted file may be the only copy. An error can hide an adoption that succeeded.
            if adopt:
                error.add_note(f"Version {version!r} keeps its files until you drop it.")
            else:
                with suppress(redis.RedisError):
                    self._remove(version, entry)
            raise
        if not self._change(lambda catalog: _finish(catalog, version, entry)):
            self._remove(version, entry)
            raise KeyError(f"Version {version!r} was dropped while it was loaded. Load it again.")
        return adopted

    def switch(self, version: str) -> None:
        """Atomically make a version current for all readers."""

        def edit(catalog: _Catalog) -> None:
            self._whole(catalog, version)
            catalog["history"] = [
                *(name for name in catalog["history"] if name != version),
                version,
            ]

        self._change(edit)

    def rollback(self) -> str:
        """Switch to the previously current version and return its name."""
        leaving = self.current()

        def edit(catalog: _Catalog) -> str:
            history = catalog["history"]
            # A retry after a lost reply must not roll back twice.
            if history[-1:] in ([], [leaving]):
                if len(history) < 2:
                    raise LookupError(
                        f"{self.name!r} has no version that was current before. Choose one of "
                        "versions() with switch()."
                    )
                history.pop()
            return history[-1]

        return self._change(edit)

    def current(self) -> str | None:
        """Return the current version's name, or None. Poll this to detect a switch."""
        return _current(self._read()[1])

    def versions(self) -> list[VersionInfo]:
        """List all versions, oldest first."""
        _, catalog = self._read()
        return [
            VersionInfo(name, entry["files"], entry["is_whole"], name == _current(catalog))
            for name, entry in catalog["versions"].items()
        ]

    def open(self, version: str | None = None) -> Version:
        """Open all files of the given version, by default the current one."""
        _, catalog = self._read()
        while True:
            name = _current(catalog) if version is None else version
            if name is None:
                raise KeyError(f"{self.name!r} has no current version. Load one, and switch to it.")
            entry = self._whole(catalog, name)
            try:
                return Version(name, self._open(entry))
            except KeyError as missing:
                # The version may have been dropped since the catalog was read.
                _, catalog = self._read()
                if _has(catalog, name, entry):
                    raise KeyError(
                        f"The key {missing} was deleted or evicted. Load the version again."
                    ) from None

    def drop(self, version: str) -> None:
        """Delete a non-current version. Readers that have it open are unaffected."""
        self._remove(version, self._entry(self._read()[1], version))

    def _put(self, key: str, source: Source, adopt: bool) -> bool:
        """Store one file and return whether it was adopted."""
        if isinstance(source, Mapping):
            self._client.put_safetensors(key, source)
        elif isinstance(source, bytes):
            self._client.put_artifact(key, source)
        elif adopt:
            return self._client.adopt_file(key, source) == "adopted"
        else:
            self._client.put_file(key, source)
        return False

    def _open(self, entry: _Entry) -> dict[str, Artifact]:
        with ExitStack() as opened:
            files = {
                name: opened.enter_context(self._client.artifact(self._file_key(entry, name)))
                for name in entry["files"]
            }
            opened.pop_all()
        return files

    def _begin(self, catalog: _Catalog, version: str, entry: _Entry) -> None:
        if catalog["versions"].setdefault(version, entry)["id"] != entry["id"]:
            raise ValueError(
                f"{self.name!r} has a version {version!r} already. Choose another name, or drop it."
            )

    def _remove(self, version: str, entry: _Entry) -> None:
        def edit(catalog: _Catalog) -> None:
            if _has(catalog, version, entry):
                if version == _current(catalog):
                    raise ValueError(f"Version {version!r} is current. Switch to another first.")
                del catalog["versions"][version]
                catalog["history"] = [name for name in catalog["history"] if name != version]

        self._change(edit, *(self._file_key(entry, name) for name in entry["files"]))

    def _entry(self, catalog: _Catalog, version: str) -> _Entry:
        if version not in catalog["versions"]:
            raise KeyError(
                f"{self.name!r} has no version {version!r}, only {list(catalog['versions'])}."
            )
        return catalog["versions"][version]

    def _whole(self, catalog: _Catalog, version: str) -> _Entry:
        if not (entry := self._entry(catalog, version))["is_whole"]:
            raise ValueError(
                f"Version {version!r} is incomplete. Wait for its loader, or drop it if that died."
            )
        return entry

    def _file_key(self, entry: _Entry, name: str) -> str:
        return f"{self._key}:{entry['id']}:{name}"

    def _read(self) -> tuple[Any, _Catalog]:
        text: Any = self._client.get(self._key) or ""
        return text, json.loads(text) if text else _Catalog(versions={}, history=[])

    def _change(self, edit: Callable[[_Catalog], T], *deleted: str) -> T:
        """Atomically edit the catalog and delete the given keys.

        `edit` is retried after a conflicting write, which may be its own if a reply was lost.
        """
        # ABA: a stalled host may execute a duplicate after a rollback has restored the catalog.
        ttl_ms = _REPLY_TTL_MS if "hosts" in self._client.get_connection_kwargs() else 0
        while True:
            before, catalog = self._read()
            result = edit(catalog)
            after = json.dumps(catalog, separators=(",", ":")) if catalog["versions"] else ""
            keys = [self._key, f"{self._key}:write:{token_hex(8)}", *deleted]
            if run(self._client, _REPLACE.call(keys, [before, after, ttl_ms])):
                return result


def _current(catalog: _Catalog) -> str | None:
    return catalog["history"][-1] if catalog["history"] else None


def _has(catalog: _Catalog, version: str, entry: _Entry) -> bool:
    return version in catalog["versions"] and catalog["versions"][version]["id"] == entry["id"]


def _finish(catalog: _Catalog, version: str, entry: _Entry) -> bool:
    if is_there := _has(catalog, version, entry):
        catalog["versions"][version]["is_whole"] = True
    return is_there


def _files_in(root: Path) -> dict[str, Source]:
    def fail(error: OSError) -> None:
        raise error

    found: dict[str, Source] = {}
    for folder, folders, names in os.walk(root, onerror=fail, followlinks=True):
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        paths = (Path(folder, name) for name in sorted(names) if not name.startswith("."))
        found |= {path.relative_to(root).as_posix(): path for path in paths}
    return found


def _checked(sources: Mapping[str, Source]) -> Mapping[str, Source]:
    """Validate all sources before any file is moved."""
    if not sources:
        raise ValueError("A version needs at least one file.")
    for name, source in sources.items():
        check_file_name(name)
        if isinstance(source, bytes):
            if name.endswith(".safetensors"):
                parse(memoryview(source), name)
        elif not isinstance(source, Mapping):
            check_file(source, name)
    return sources
