"""The local cache of artifacts from other machines."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cairn_kv import Client, _cache
from cairn_kv._wire import Wire

from .test_artifacts import LONG, mapping_of

MIB = 1 << 20


@pytest.fixture
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("CAIRN_CACHE_DIR", str(tmp_path))
    return tmp_path / f"cairn-{os.geteuid()}"


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The sizes of the pieces that this process downloads."""
    receive, sizes = Wire.reply_into, []

    def counted(wire: Wire, buffers: Any) -> bool:
        sizes.append(len(buffers[0]))
        return receive(wire, buffers)

    monkeypatch.setattr(Wire, "reply_into", counted)
    return sizes


def cached(cache: Path) -> set[str]:
    return set(os.listdir(cache)) - {"lock"}


def put(client: Client, key: str, data: bytes) -> str:
    client.put_artifact(key, data)
    return str(client.stat_artifact(key)["id"])


def test_a_file_is_fetched_once_and_mapped(
    far: Client, prefix: str, cache: Path, reads: list[int]
) -> None:
    path = cache / put(far, prefix, LONG)
    far.copy(prefix, prefix + "copy")
    for key in (prefix, prefix + "copy"):
        array = far.array(key)
        assert array.tobytes() == LONG
        assert mapping_of(array.ctypes.data)["inode"] == str(path.stat().st_ino)
    assert (sum(reads), max(reads)) == (len(LONG), 4 * MIB)
    assert (cache.stat().st_mode & 0o777, path.stat().st_mode & 0o777) == (0o700, 0o600)
    far.delete(prefix)
    with pytest.raises(KeyError):
        far.artifact(prefix)


@pytest.mark.parametrize("harm", ["write", "truncate", "rot"])
def test_a_corrupt_copy_is_fetched_again(far: Client, prefix: str, cache: Path, harm: str) -> None:
    path = cache / put(far, prefix, LONG[:MIB])
    far.artifact(prefix).close()
    verified_ns = path.stat().st_mtime_ns
    with path.open("r+b") as file:
        file.truncate(5) if harm == "truncate" else file.write(b"wrong")
    if harm == "rot":
        os.utime(path, ns=(0, verified_ns - _cache._DAY_NS))
    assert far.artifact(prefix).buffer == LONG[:MIB]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_download_whose_file_was_deleted_keeps_its_own_bytes(cache, is_replaced):
    data = bytes(range(256)) * 2048

    def pieces():
        part.unlink()
        if is_replaced:
            part.write_bytes(bytes(len(data)))
        yield memoryview(data)

    part = cache / f"{'a' * 32}.part"
    with _cache.fetch(part.stem, len(data), zlib.crc32(data), pieces()) as file:
        assert file.read() == data
    assert part.exists() == is_replaced


def test_a_corrupt_download_is_refused(
    far: Client, prefix: str, cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    put(far, prefix, LONG[:MIB])
    monkeypatch.setattr(Client, "_pieces", lambda *_: [memoryview(bytes(MIB))])
    with pytest.raises(OSError, match="corrupted"):
        far.artifact(prefix)
    assert not cached(cache)


def test_the_least_recently_opened_unused_files_are_evicted(
    far: Client, prefix: str, cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CAIRN_CACHE_SIZE", "3mb")
    ids = [put(far, f"{prefix}{number}", LONG[:MIB]) for number in range(5)]
    mapped = far.array(prefix + "0")
    for number in (1, 2, 1, 3):
        far.artifact(f"{prefix}{number}").close()
    assert cached(cache) == {ids[0], ids[1], ids[3]}
    del mapped
    far.artifact(prefix + "4").close()
    assert cached(cache) == {ids[1], ids[3], ids[4]}
    monkeypatch.setenv("CAIRN_CACHE_SIZE", "much")
    with pytest.raises(ValueError, match="CAIRN_CACHE_SIZE"):
        far.artifact(prefix + "0")


# Prints a line before each piece but the first, and then waits for a line or the end of its input.
READER = """
import cairn_kv, sys, zlib
pieces = cairn_kv.Client._pieces
def slowly(*given):
    for piece in pieces(*given):
        yield piece
        print("piece", flush=True)
        sys.stdin.readline()
cairn_kv.Client._pieces = slowly
print("ready", flush=True)
file = cairn_kv.connect(sys.argv[1]).artifact(sys.argv[2])
assert zlib.crc32(file.buffer) == cairn_kv.connect(sys.argv[1]).stat_artifact(sys.argv[2])["crc32"]
"""


@pytest.fixture
def start(far_url: str, prefix: str) -> Iterator[Any]:
    started = []

    def start() -> subprocess.Popen[bytes]:
        words = [sys.executable, "-c", READER, far_url + "/3", prefix]
        started.append(subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert started[-1].stdout.readline() == b"ready\n"
        return started[-1]

    yield start
    for reader in started:
        with reader:
            reader.kill()


def test_of_several_processes_one_takes_over_from_a_killed_one(
    far: Client, prefix: str, cache: Path, start: Any
) -> None:
    identity = put(far, prefix, LONG)
    first = start()
    assert first.stdout.readline() == b"piece\n"
    others = [start() for _ in range(3)]
    for reader in others:
        reader.stdin.close()
    first.kill()
    assert sorted(reader.stdout.read().count(b"piece") for reader in others) == [0, 0, 5]
    assert ([reader.wait() for reader in others], cached(cache)) == ([0] * 3, {identity})


def test_a_partial_file_is_deleted_only_after_its_process(
    far: Client, prefix: str, cache: Path, start: Any
) -> None:
    part = put(far, prefix, LONG) + ".part"
    reader = start()
    assert reader.stdout.readline() == b"piece\n"
    for is_alive in (True, False):
        put(far, prefix + "other", LONG[:MIB])
        far.artifact(prefix + "other").close()
        assert (part in cached(cache)) == is_alive
        reader.kill()
        reader.wait()


def test_a_full_disk_is_an_error_unless_the_file_is_small(
    far: Client, prefix: str, cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    put(far, prefix, LONG)
    put(far, prefix + "small", LONG[:MIB])
    with monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", full)
        with pytest.raises(OSError, match="CAIRN_CACHE_DIR"):
            far.artifact(prefix)
        assert far.artifact(prefix + "small").buffer == LONG[:MIB]
    assert not cached(cache)
    assert far.artifact(prefix).buffer == LONG


def test_a_directory_that_others_can_use_is_refused(
    far: Client, prefix: str, cache: Path, tmp_path: Path
) -> None:
    put(far, prefix, LONG[:MIB])
    (tmp_path / "elsewhere").mkdir(0o700)
    cache.symlink_to(tmp_path / "elsewhere")
    with pytest.raises(PermissionError, match="mode 700"):
        far.artifact(prefix)
    cache.unlink()
    cache.mkdir()
    cache.chmod(0o755)
    with pytest.raises(PermissionError, match="mode 700"):
        far.artifact(prefix)


def test_the_cache_is_on_by_default(
    far: Client, prefix: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("CAIRN_CACHE_DIR")
    monkeypatch.delenv("XDG_CACHE_HOME", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    identity = put(far, prefix, LONG[:MIB])
    far.artifact(prefix).close()
    assert cached(tmp_path / f".cache/cairn-{os.geteuid()}") == {identity}
