"""The local cache of artifacts from other machines, shared by the processes of one user.

A file is named after its artifact's ID, which is random and never reused. It is downloaded as
`ID.part` under an exclusive `flock`, and renamed once it is verified and durable. A reader holds a
shared lock, which lasts as long as its descriptor or any mapping, and eviction skips locked files.
The kernel releases the locks of a killed process.

A file's access time orders eviction. Its modification time is the start of the day on which it was
last verified, so it is verified again after any write, and daily.
"""

from __future__ import annotations

import errno
import logging
import os
import re
import shutil
import sys
import tempfile
import time
import zlib
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import BinaryIO

import redis

from . import _forks

if sys.platform != "win32":
    import fcntl

# A smaller file costs about as much to fetch as to look up.
_FILE_BYTES_MIN = 256 << 10
# Up to this size, a file that finds no space on the disk is kept in memory.
_MEMORY_BYTES_MAX = 16 << 20
# Bounds the dirty pages, which count toward a container's memory limit.
_SYNC_BYTES = 32 << 20
_DAY_NS = 86_400 * 10**9
_POLL_S = 0.02
_NAME = re.compile(r"[0-9a-f]{32}(\.part)?")


def fetch(identity: str, size: int, crc32: int, pieces: Iterable[memoryview]) -> BinaryIO:
    """Open a local copy of an artifact. `pieces` is read only if the cache lacks it."""
    if not _NAME.fullmatch(identity):
        raise redis.InvalidResponse(f"{identity!r} is not the ID of an artifact.")
    if size >= _FILE_BYTES_MIN and (root := _directory()):
        while not (file := _open_cached(root / identity, size, crc32)):
            with _claim(root / f"{identity}.part") as part:
                if part is None:
                    time.sleep(_POLL_S)
                elif not (root / identity).exists():
                    if not _reserve(root, part, size):
                        break
                    _write(part, pieces, crc32, is_durable=True)
                    return _publish(part, root / identity)
        else:
            return file
    with ExitStack() as on_error:
        file = on_error.enter_context(memory_file(size))
        _write(file, pieces, crc32, is_durable=False)
        on_error.pop_all()
    return file


def memory_file(size: int) -> BinaryIO:
    """Create an anonymous file, so that a copy supports the same operations as the original."""
    if hasattr(os, "memfd_create"):
        file = os.fdopen(os.memfd_create("cairn"), "r+b", buffering=0)
    else:
        file = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
    file.truncate(size)
    return file


def _directory() -> Path | None:
    if sys.platform == "win32":
        return None
    name = f"cairn-{os.geteuid()}"
    if chosen := os.environ.get("CAIRN_CACHE_DIR"):
        return _private(Path(chosen, name))
    home = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    # A container's user often has no home. /tmp comes last, because it may be in memory.
    for parent in filter(os.path.isabs, (home, "/var/tmp", os.environ.get("TMPDIR", "/tmp"))):
        with suppress(OSError):
            return _private(Path(parent, name))
    _warn_of_memory()
    return None


def _private(path: Path) -> Path:
    path.mkdir(0o700, parents=True, exist_ok=True)
    about = path.lstat()
    is_own = about.st_uid == os.geteuid() and not about.st_mode & 0o077 and not path.is_symlink()
    if not is_own or os.statvfs(path).f_flag & os.ST_RDONLY:
        raise PermissionError(
            f"The cache {path} must be a writable directory of this user, with mode 700."
        )
    return path


@cache
def _warn_of_memory() -> None:
    logging.getLogger("cairn_kv").warning(
        "This process downloads artifacts into memory, because it finds no writable directory for "
        "a cache. Set CAIRN_CACHE_DIR."
    )


def _open_cached(path: Path, size: int, crc32: int) -> BinaryIO | None:
    """Open and lock a cached file. A corrupt one is deleted."""
    with suppress(FileNotFoundError), ExitStack() as on_miss:
        file = on_miss.enter_context(open(path, "rb", buffering=0))
        fcntl.flock(file, fcntl.LOCK_SH)
        if not _is_at(file, path):
            return None
        about = os.fstat(file.fileno())
        if about.st_size == size and (about.st_mtime_ns == _today_ns() or _crc32(file) == crc32):
            os.utime(file.fileno(), ns=(time.time_ns(), _today_ns()))
            on_miss.pop_all()
            return file
        path.unlink()
    return None


@contextmanager
def _claim(path: Path) -> Iterator[BinaryIO | None]:
    """Lock a partial file, and delete it unless it gets published. None if another has the lock."""
    with open(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b", buffering=0) as part:
        _forks.close_in_children(part)
        if not (_try_lock(part) and _is_at(part, path)):
            yield None
            return
        try:
            yield part
        finally:
            if _is_at(part, path):
                path.unlink()


def _reserve(root: Path, part: BinaryIO, size: int) -> bool:
    """Evict unused files, and allocate the new one. Return False if it is to stay in memory."""
    part.truncate(0)
    with _locked(root):
        files = []
        for name in filter(_NAME.fullmatch, os.listdir(root)):
            with suppress(FileNotFoundError):
                about = (root / name).stat()
                files.append((not name.endswith(".part"), about.st_atime_ns, name, about.st_size))
        disk = shutil.disk_usage(root)
        excess = sum(file[-1] for file in files) + size - _limit_bytes(disk.total)
        excess = max(excess, size - disk.free)
        # The partial files of killed processes go first, and in any case.
        for is_whole, _, name, file_size in sorted(files):
            if is_whole and excess <= 0:
                break
            with suppress(FileNotFoundError), open(root / name, "r+b", buffering=0) as file:
                if _try_lock(file) and _is_at(file, root / name):
                    (root / name).unlink()
                    excess -= file_size
        try:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(part.fileno(), 0, size)
            part.truncate(size)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            if size <= _MEMORY_BYTES_MAX:
                return False
            advice = "Free some, or set CAIRN_CACHE_DIR to a directory on another disk."
            why = f"The cache {root} has no space for {size} bytes. {advice}"
            raise OSError(error.errno, why) from None
    return True


def _limit_bytes(disk_bytes: int) -> int:
    text = os.environ.get("CAIRN_CACHE_SIZE") or str(disk_bytes // 4)
    if not (found := re.fullmatch(r"(\d+)(|kb|mb|gb|tb)", text.lower())):
        raise ValueError(f"CAIRN_CACHE_SIZE must be a size such as 500mb or 20gb, got {text!r}.")
    return int(found[1]) << 10 * ["", "kb", "mb", "gb", "tb"].index(found[2])


def _write(file: BinaryIO, pieces: Iterable[memoryview], crc32: int, *, is_durable: bool) -> None:
    found, unsynced_bytes = 0, 0
    for piece in pieces:
        found, unsynced_bytes = zlib.crc32(piece, found), unsynced_bytes + len(piece)
        while piece:
            piece = piece[file.write(piece) :]
        if is_durable and unsynced_bytes >= _SYNC_BYTES:
            os.fsync(file.fileno())
            unsynced_bytes = 0
    if found != crc32:
        raise OSError(errno.EIO, "An artifact was corrupted in transit. Open it again.")
    file.seek(0)


def _publish(part: BinaryIO, path: Path) -> BinaryIO:
    os.fsync(part.fileno())
    os.utime(part.fileno(), ns=(time.time_ns(), _today_ns()))
    # No eviction may run while the file passes from one lock to the other.
    with suppress(FileNotFoundError), _locked(path.parent), ExitStack() as on_miss:
        if _is_at(part, path.with_suffix(".part")):
            path.with_suffix(".part").rename(path)
            file = on_miss.enter_context(open(path, "rb", buffering=0))
            if os.path.sameopenfile(file.fileno(), part.fileno()):
                fcntl.flock(part, fcntl.LOCK_UN)
                fcntl.flock(file, fcntl.LOCK_SH)
                on_miss.pop_all()
                return file
    # Someone has deleted the file, and its name may now be that of another download.
    fcntl.flock(part, fcntl.LOCK_SH)
    return open(os.dup(part.fileno()), "rb", buffering=0)


@contextmanager
def _locked(root: Path) -> Iterator[None]:
    with open(root / "lock", "ab", buffering=0) as lock:
        _forks.close_in_children(lock)
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _try_lock(file: BinaryIO) -> bool:
    with suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


def _is_at(file: BinaryIO, path: Path) -> bool:
    """Return whether a file has kept its name while we were locking it."""
    with suppress(FileNotFoundError):
        return os.path.samestat(os.fstat(file.fileno()), path.stat())
    return False


def _crc32(file: BinaryIO) -> int:
    found = 0
    for piece in iter(partial(file.read, 1 << 20), b""):
        found = zlib.crc32(piece, found)
    file.seek(0)
    return found


def _today_ns() -> int:
    return time.time_ns() // _DAY_NS * _DAY_NS
