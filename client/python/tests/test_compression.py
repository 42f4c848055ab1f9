"""Compressed values, and their compatibility with the released package."""

from __future__ import annotations

import importlib
import io
import pickle
import random
import subprocess
import sys
import tarfile
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
import zstandard
from langchain_core.messages import HumanMessage

import cairn_kv
from cairn_kv.langgraph import AsyncCairnSaver, CairnSaver, _compression

from .test_conformance import passed
from .test_encrypted import AES
from .test_full import THREAD, said, say
from .test_graphs import CHANNELS, graph_with

RELEASED_COMMIT = "7dc2bc77"
TAG = b"zstd (upgrade cairn-kv)\0"
FRAME = zstandard.ZstdCompressor(write_checksum=True).compress(b"bytes\0" + b"text " * 999)


class IgnoresTags:
    """A serializer that would hand a compressed frame to its decoder."""

    def dumps_typed(self, value: Any) -> tuple[str, bytes]:
        return "zstd", pickle.dumps(value)

    def loads_typed(self, data: tuple[str, bytes]) -> Any:
        return pickle.loads(data[1])


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """The released `CairnSaver`, imported from Git under another package name."""
    directory = tmp_path_factory.mktemp("released")
    tree = f"{RELEASED_COMMIT}:client/python/src/cairn_kv"
    command = ["git", "archive", "--prefix=released_kv/", tree]
    archive = subprocess.check_output(command, cwd=Path(__file__).parents[3])
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(directory, filter="data")
    sys.path.append(str(directory))
    yield importlib.import_module("released_kv.langgraph").CairnSaver
    sys.path.remove(str(directory))


@pytest.fixture
def plain_client(url: str) -> Iterator[redis.Redis]:
    with redis.Redis.from_url(url) as client:
        yield client


def _blobs(client: redis.Redis, prefix: str) -> dict[bytes, bytes]:
    fields = client.hgetall(f"{prefix}:thread:{{t}}")
    return {name: blob for name, blob in fields.items() if name.startswith(b"b")}


def _messages(graph: Any, config: Any = THREAD) -> list[Any]:
    return graph.get_state(config).values["messages"]


@pytest.mark.parametrize("channel", CHANNELS)
def test_messages_are_compressed_once_and_any_saver_reads_them(
    plain_client: redis.Redis, prefix: str, channel: str
) -> None:
    other = prefix + "-plain"
    for turn in range(5):
        # A new saver per turn simulates a new process.
        say(graph_with(channel, CairnSaver(plain_client, prefix=prefix, compress=True)), turn, 5000)
        say(plain := graph_with(channel, CairnSaver(plain_client, prefix=other)), turn, 5000)
    small, large = _blobs(plain_client, prefix), _blobs(plain_client, other)
    assert len(small) == len(large)
    assert sum(map(len, small.values())) < sum(map(len, large.values())) / 5
    saver = CairnSaver(plain_client, prefix=prefix)
    reader = graph_with(channel, saver)
    histories = [[one.values for one in g.get_state_history(THREAD)] for g in (reader, plain)]
    assert histories[0] == histories[1]
    saver.prune(["t"])
    saver.copy_thread("t", "u")
    assert _messages(reader, {"configurable": {"thread_id": "u"}}) == _messages(plain)


def test_known_values_are_not_compressed_again(
    plain_client: redis.Redis, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    say(graph_with("add_messages", CairnSaver(plain_client, prefix=prefix, compress=True)), 7)
    compressed, compress = [], _compression.compress

    def record(payload: bytes, **options: bool) -> bytes:
        compressed.append(payload)
        return compress(payload, **options)

    monkeypatch.setattr(_compression, "compress", record)
    say(graph_with("add_messages", CairnSaver(plain_client, prefix=prefix, compress=True)), 8)
    assert any(b"8 8 8" in payload for payload in compressed)
    assert not any(b"7 7 7" in payload for payload in compressed)


def test_forks_diffs_and_merges(near: cairn_kv.Client, prefix: str) -> None:
    saver = CairnSaver(near, compress=True).database(prefix)
    say(graph := graph_with("add_messages", saver), 0)
    first = graph.get_state(THREAD).config
    say(graph, 1)
    graph.invoke({"messages": [HumanMessage("fork " * 500, id="fork")]}, first)
    assert said(graph) == ["human-0", "fork"]
    routed = CairnSaver(near, compress=True)
    with routed.branch({"configurable": {"thread_id": "t", "cairn_database": prefix}}) as run:
        message = HumanMessage("branch " * 500, id="branch")
        graph_with("add_messages", routed).invoke({"messages": [message]}, run.config)
        assert [(one.thread_id, one.kind) for one in run.diff().threads] == [("t", "changed")]
        assert said(graph) == ["human-0", "fork"]
    assert _messages(graph)[-2] == message


async def test_asyncio_compresses_and_conforms(near_url: str, prefix: str) -> None:
    async with AsyncCairnSaver.from_conn_string(near_url, prefix=prefix, compress=True) as saver:
        graph, message = graph_with("add_messages", saver), HumanMessage("a " * 500, id="a")
        await graph.ainvoke({"messages": [message]}, THREAD)
        assert (await graph.aget_state(THREAD)).values["messages"][0] == message
        with redis.Redis.from_url(near_url) as client:
            assert any(blob.startswith(TAG) for blob in _blobs(client, prefix).values())
        await saver.adelete_thread("t")
        assert await passed("compressed", lambda: saver) == 81


@pytest.mark.parametrize("channel", CHANNELS)
def test_without_the_option_both_versions_share_a_thread(
    plain_client: redis.Redis, prefix: str, released: Any, channel: str
) -> None:
    for turn, saver in enumerate([released, CairnSaver, released, CairnSaver]):
        say(graph_with(channel, saver(plain_client, prefix=prefix)), turn)
        say(graph_with(channel, released(plain_client, prefix=prefix + "-old")), turn)
    assert _blobs(plain_client, prefix) == _blobs(plain_client, prefix + "-old")
    assert len(said(graph_with(channel, released(plain_client, prefix=prefix)))) == 4


@pytest.mark.parametrize(
    ("serde", "error", "text"),
    [(None, NotImplementedError, "upgrade cairn-kv"), (IgnoresTags(), UnicodeDecodeError, "0xff")],
    ids=["default", "custom"],
)
def test_the_released_package_rejects_compressed_values_and_preserves_them(
    plain_client: redis.Redis, prefix: str, released: Any, serde: Any, error: Any, text: str
) -> None:
    old_saver = released(plain_client, prefix=prefix, serde=serde)
    say(old := graph_with("add_messages", old_saver), 0)
    before = old.get_state(THREAD)
    saver = CairnSaver(plain_client, prefix=prefix, serde=serde, compress=True)
    say(new := graph_with("add_messages", saver), 1)
    assert _messages(old, before.config) == before.values["messages"]
    with pytest.raises(error, match=text):
        old.get_state(THREAD)
    old_saver.prune(["t"])
    old_saver.copy_thread("t", "u")
    assert said(new) == ["human-0", "human-1"]
    assert _messages(new, {"configurable": {"thread_id": "u"}}) == _messages(new)


def test_encryption_is_rejected() -> None:
    with pytest.raises(ValueError, match="EncryptedSerializer"):
        CairnSaver(redis.Redis(), serde=AES, compress=True)


def test_incompressible_values_stay_plain() -> None:
    payload = b"bytes\0" + random.Random(0).randbytes(5000)
    assert _compression.compress(payload, has_custom_serde=False) == payload


def test_a_value_larger_than_the_window_round_trips() -> None:
    payload = b"bytes\0" + random.Random(0).randbytes(100_000) * 100
    blob = _compression.compress(payload, has_custom_serde=False)
    assert len(blob) < len(payload) / 10
    assert _compression.decompress(blob) == payload


def _frame(declared_bytes: int, window_log: int, blocks: int, block_bytes: int) -> bytes:
    """A frame of run-length blocks, with arbitrary sizes in its header (RFC 8878)."""
    header = zstandard.FRAME_HEADER + bytes([0xC0, (window_log - 10) << 3])
    heads = [block_bytes << 3 | 2 | (at == blocks - 1) for at in range(blocks)]
    body = b"".join(head.to_bytes(3, "little") + b"x" for head in heads)
    return header + declared_bytes.to_bytes(8, "little") + body


CORRUPT = {
    "empty": b"",
    "truncated": FRAME[:-1],
    "trailing": FRAME + b"x",
    "two frames": FRAME * 2,
    "checksum": FRAME[:-1] + bytes([FRAME[-1] ^ 1]),
    "claims 500 MiB": _frame(500 << 20, 20, 1, 10),
    "claims 1 TiB": _frame(1 << 40, 20, 1, 10),
    "claims a large window": _frame(100 << 20, 27, 1, 10),
    "exceeds its claim": _frame(2 << 20, 17, 100_000, 4096),
}


@pytest.mark.parametrize("name", CORRUPT)
def test_a_corrupt_frame_fails_without_a_large_allocation(name: str) -> None:
    assert _compression.decompress(TAG + _frame(20, 20, 2, 10)) == b"x" * 20
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match="corrupt"):
            _compression.decompress(TAG + CORRUPT[name])
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()
