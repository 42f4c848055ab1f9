"""A model: a named set of files, in versions, of which one is current.

The key `model:{NAME}` has the catalog as JSON: the versions, and the order in which they became
current. One write to it switches all readers. A file lies at `model:{NAME}:ID:FILE`. The ID is new
for each load, so such a key never holds other bytes, and a reader cannot mix two versions.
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

# A file's bytes: a path, the bytes themselves, or the arrays of a safetensors file.
Source = FilePath | bytes | Mapping[str, Any]

# Replaces the catalog if it is still ARGV[1], and deletes the keys from the third on with it.
# They go first, because a full server refuses a script that begins with SET.
# KEYS[2] keeps the reply for ARGV[3] milliseconds, so that a late copy changes nothing.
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
    # The last one is current.
    history: list[str]


class VersionInfo(NamedTuple):
    """A version in a model's list. It is not whole while it loads, or if its loader died."""

    name: str
    files: list[str]
    is_whole: bool
    is_current: bool


class Version:
    """All files of one version, open. They stay as they are, whatever becomes of the model."""

    def __init__(self, name: str, files: dict[str, Artifact]) -> None:
        self.name, self.files = name, files

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def arrays(self) -> dict[str, NDArray[Any]]:
        """The arrays of all its safetensors files, for NumPy."""
        return {name: file.array(name) for name, file in self._homes().items()}

    def tensors(self) -> dict[str, Any]:
        """The same for PyTorch."""
        return {name: file.tensor(name) for name, file in self._homes().items()}

    def pin(self) -> None:
        """Pin all its safetensors files, as `Artifact.pin` does."""
        for file in self._weights():
            file.pin()

    def directory(self) -> AbstractContextManager[Path]:
        """A temporary directory with its files, for any loader. Nothing is copied."""
        return directory(self.files)

    def close(self) -> None:
        """Close its files. Arrays and tensors stay."""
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
    """The versions of one model. `Client.model` makes it."""

    def __init__(self, client: Artifacts, name: str) -> None:
        self._client, self.name = client, name
        self._key = f"model:{{{quote(name)}}}"

    def load(
        self, version: str, files: FilePath | Mapping[str, Source], *, adopt: bool = False
    ) -> list[str]:
        """Store a version beside the others. Readers get it after `switch`.

        Args:
            version: A name that no other version of this model has.
            files: A directory, whose hidden files are left out. Or a source for each file name: a
                path, bytes, or a dict of arrays or tensors.
            adopt: Hand paths over as `adopt_file` does, and copy only where that is impossible.

        Returns:
            The names of the files that were adopted, and so are gone from their paths.
        """
        sources = _checked(files if isinstance(files, Mapping) else _files_in(Path(files)))
        entry = _Entry(id=token_hex(8), files=list(sources), is_whole=False)
        # The catalog names the files first, so `drop` finds them if this process dies.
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
        """Make a version the current one, for all readers at once."""

        def edit(catalog: _Catalog) -> None:
            self._whole(catalog, version)
            catalog["history"] = [
                *(name for name in catalog["history"] if name != version),
                version,
            ]

        self._change(edit)

    def rollback(self) -> str:
        """Go back to the version that was current before, and return its name."""
        leaving = self.current()

        def edit(catalog: _Catalog) -> str:
            history = catalog["history"]
            # A write whose reply was lost must not go back a second time.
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
        """The name of the current version. A reader asks this to learn of a switch."""
        return _current(self._read()[1])

    def versions(self) -> list[VersionInfo]:
        """All versions, the oldest first."""
        _, catalog = self._read()
        return [
            VersionInfo(name, entry["files"], entry["is_whole"], name == _current(catalog))
            for name, entry in catalog["versions"].items()
        ]

    def open(self, version: str | None = None) -> Version:
        """Open all files of the current version, or of a named one."""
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
                        f"The key {missing} was deleted or evicted. Load the version anew."
                    ) from None

    def drop(self, version: str) -> None:
        """Delete a version that is not current. Readers that have it open keep it."""
        self._remove(version, self._entry(self._read()[1], version))

    def _put(self, key: str, source: Source, adopt: bool) -> bool:
        """Store one file, and say whether it was adopted."""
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
                f"Version {version!r} is not whole. Wait for its loader, or drop it if that died."
            )
        return entry

    def _file_key(self, entry: _Entry, name: str) -> str:
        return f"{self._key}:{entry['id']}:{name}"

    def _read(self) -> tuple[Any, _Catalog]:
        text: Any = self._client.get(self._key) or ""
        return text, json.loads(text) if text else _Catalog(versions={}, history=[])

    def _change(self, edit: Callable[[_Catalog], T], *deleted: str) -> T:
        """Edit the catalog, and delete keys with it.

        `edit` runs again if another write came first. That may be its own, whose reply was lost.
        """
        # A silent host may wake and execute its copy after a rollback has restored the catalog.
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
    """Find bad files before the first good one is taken from its path."""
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
