"""A file backend for deepagents."""

from __future__ import annotations

import base64
from datetime import UTC, datetime

import redis

try:
    from deepagents.backends import protocol, utils
    from deepagents.backends.sandbox import MAX_BINARY_BYTES
except ImportError as error:
    raise ImportError(
        "cairn_kv.deepagents needs deepagents: pip install 'cairn-kv[deepagents]'"
    ) from error

from ._files import File, Stat, Volume, pages
from ._runners import only_blocking
from .langgraph._routed import Routed

__all__ = ["CairnBackend"]


class CairnBackend(Routed, protocol.BackendProtocol):
    """Stores an agent's files in the database or branch named in the run's config.

    ```python
    agent = create_deep_agent(model, backend=CairnBackend(cairn_kv.connect(url)))
    ```

    Directories exist implicitly while they contain files. Server errors are raised, not shown to
    the model.

    Args:
        client: A blocking client. The asyncio methods run it in worker threads.
        volume: The name of this file tree. A volume occupies one cluster slot.
        prefix, require_database: As for `CairnSaver`.
    """

    def __init__(
        self,
        client: redis.Redis | redis.RedisCluster,
        *,
        volume: str = "deepagents",
        prefix: str = "cairn",
        require_database: bool = False,
    ) -> None:
        super().__init__(only_blocking(client), require_database)
        self._volume = Volume(prefix, volume)

    def ls(self, path: str) -> protocol.LsResult:
        """List the direct children of `path`, without reading file contents."""
        paths = self._run(self._volume.paths(_directory(path), is_shallow=True))
        files = self._run(self._volume.stat([one for one in paths if not one.endswith("/")]))
        entries = [*map(_info, files)] + [
            protocol.FileInfo(path=one, is_dir=True, size=0, modified_at="")
            for one in paths
            if one.endswith("/")
        ]
        return protocol.LsResult(entries=sorted(entries, key=lambda entry: entry["path"]))

    def read(self, file_path: str, offset: int = 0, limit: int = 2000) -> protocol.ReadResult:
        """Read a range of lines from a text file, or a whole binary file as base64."""
        if (file := self._file(file_path)) is None:
            return protocol.ReadResult(error=f"File '{file_path}' not found")
        data = _data(file, is_media=utils._get_backend_read_file_type(file_path) != "text")
        if data["encoding"] == "utf-8":
            return utils.slice_read_response(data, offset, limit)
        if len(file.content) > MAX_BINARY_BYTES:
            reason = f"Binary file exceeds maximum preview size of {MAX_BINARY_BYTES} bytes"
            return protocol.ReadResult(error=f"File '{file_path}': {reason}")
        return protocol.ReadResult(file_data=data)

    def write(self, file_path: str, content: str) -> protocol.WriteResult:
        """Create a file, or replace it."""
        if not _is_file_path(file_path):
            return protocol.WriteResult(error=f"Error: '{file_path}' is not an absolute file path")
        self._run(self._volume.write(_normal(file_path), content.encode(errors="replace")))
        return protocol.WriteResult(path=file_path)

    def edit(
        self, file_path: str, old_string: str, new_string: str, replace_all: bool = False
    ) -> protocol.EditResult:
        """Replace text in a file. Concurrent edits are serialized."""
        while (file := self._file(file_path)) is not None:
            data = _data(file)
            if data["encoding"] != "utf-8":
                return protocol.EditResult(error=f"Error: '{file_path}' is a binary file")
            text = data["content"]
            # A read shows each CRLF as LF, and the model quotes what it was shown.
            old, new = old_string, new_string
            if old not in text and "\r\n" in text:
                old, new = old.replace("\n", "\r\n"), new.replace("\n", "\r\n")
            edited = utils.perform_string_replacement(text, old, new, replace_all)
            if isinstance(edited, str):
                return protocol.EditResult(error=edited)
            content = edited[0].encode(errors="replace")
            if self._run(self._volume.write(_normal(file_path), content, replacing=file)):
                return protocol.EditResult(path=file_path, occurrences=edited[1])
        return protocol.EditResult(error=f"Error: File '{file_path}' not found")

    def delete(self, file_path: str) -> protocol.DeleteResult:
        """Delete a file, or a directory with all its files."""
        if not (file_path.startswith("/") and (paths := self._tree(file_path))):
            return protocol.DeleteResult(error=f"Error: File '{file_path}' not found")
        self._run(self._volume.delete(paths))
        return protocol.DeleteResult(path=file_path)

    def glob(self, pattern: str, path: str | None = None) -> protocol.GlobResult:
        """List matching files, newest first, without reading their contents."""
        try:
            files = self._run(self._volume.stat(self._matching(path or "/", pattern)))
        except utils.InvalidGlobPatternError as error:
            return protocol.GlobResult(error=str(error))
        files.sort(key=lambda file: -file.modified_us)
        return protocol.GlobResult(matches=[*map(_info, files)])

    def grep(
        self,
        pattern: str,
        path: str | None = None,
        glob: str | None = None,
        *,
        max_count: int | None = None,
    ) -> protocol.GrepResult:
        """Find lines that contain a literal string. Reads the files matching `path` and `glob`."""
        try:
            paths = self._matching(path or "/", glob) if glob else self._tree(path or "/")
        except utils.InvalidGlobPatternError as error:
            return protocol.GrepResult(error=str(error))
        matches: list[protocol.GrepMatch] = []
        for some in pages(paths):
            files = {at: _data(file) for at, file in self._run(self._volume.read(some)).items()}
            matches += utils.grep_matches_from_files(files, pattern).matches or []
            if max_count is not None and len(matches) > max_count:
                return protocol.GrepResult(matches=matches[:max_count], truncated=True)
        return protocol.GrepResult(matches=matches)

    def upload_files(self, files: list[tuple[str, bytes]]) -> list[protocol.FileUploadResponse]:
        """Store text or binary files sequentially."""
        responses = []
        for path, content in files:
            if is_valid := _is_file_path(path):
                self._run(self._volume.write(_normal(path), bytes(content)))
            error = None if is_valid else protocol.INVALID_PATH
            responses.append(protocol.FileUploadResponse(path, error))
        return responses

    def download_files(self, paths: list[str]) -> list[protocol.FileDownloadResponse]:
        """Return the contents of files as bytes."""
        files = self._run(self._volume.read([*map(_normal, paths)]))

        def response(path: str) -> protocol.FileDownloadResponse:
            if not _is_file_path(path):
                return protocol.FileDownloadResponse(path, error=protocol.INVALID_PATH)
            if (file := files.get(_normal(path))) is None:
                return protocol.FileDownloadResponse(path, error=protocol.FILE_NOT_FOUND)
            return protocol.FileDownloadResponse(path, file.content)

        return [*map(response, paths)]

    def _file(self, path: str) -> File | None:
        return self._run(self._volume.read([_normal(path)])).get(_normal(path))

    def _tree(self, path: str) -> list[str]:
        """The file at a path, and all files below it."""
        itself = [file.path for file in self._run(self._volume.stat([_normal(path)]))]
        return itself + self._run(self._volume.paths(_directory(path)))

    def _matching(self, path: str, pattern: str) -> list[str]:
        matches, start = utils.compile_grep_include_glob(pattern), len(_directory(path))
        return [one for one in self._tree(path) if matches(one[start:] or one.rpartition("/")[2])]


def _normal(path: str) -> str:
    return "/" + "/".join(part for part in path.split("/") if part not in ("", "."))


def _directory(path: str) -> str:
    return _normal(path).rstrip("/") + "/"


def _is_file_path(path: str) -> bool:
    parts = path.split("/")
    return parts[0] == "" and parts[-1] not in ("", ".") and ".." not in parts


def _data(file: File, *, is_media: bool = False) -> protocol.FileData:
    try:
        text = None if is_media else file.content.decode()
    except UnicodeDecodeError:
        text = None
    return protocol.FileData(
        content=base64.b64encode(file.content).decode() if text is None else text,
        encoding="base64" if text is None else "utf-8",
        created_at=_iso(file.created_us),
        modified_at=_iso(file.modified_us),
    )


def _info(file: Stat) -> protocol.FileInfo:
    return protocol.FileInfo(
        path=file.path, is_dir=False, size=file.size_bytes, modified_at=_iso(file.modified_us)
    )


def _iso(time_us: int) -> str:
    return datetime.fromtimestamp(time_us / 1e6, UTC).isoformat()
