"""Arrays: zero-copy on Cairn, copied from other servers."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import redis

import cairn_kv
from cairn_kv._wire import Wire

from .conftest import until

ARRAYS = [
    np.arange(1 << 20, dtype=np.float32).reshape(1024, 1024),
    np.arange(12, dtype=">i4").reshape(3, 4).T,
    np.array([True, False]),
    np.array(2.5),
    np.arange(6, dtype=np.float32).reshape(1, 6)[:, 2],
    np.zeros((0, 3), np.float16),
]


def mapped_bytes(client: redis.Redis) -> int:
    memory: Any = client.info("memory")
    return int(memory["used_memory_mapped"])


@pytest.mark.parametrize("array", ARRAYS)
def test_an_array_comes_back_with_its_type_and_shape(url: str, prefix: str, array: Any) -> None:
    with cairn_kv.connect(url + "?decode_responses=True") as client:
        client.put_array(prefix, array, ex=60)
        found = client.array(prefix)
        assert client.reads_in_place() == ("cairn_version" in client.info())
    assert (found.shape, found.dtype.name) == (array.shape, array.dtype.name)
    assert np.array_equal(found, array)
    assert not found.flags.writeable


def test_bare_bytes_and_files_with_several_arrays(url: str, prefix: str) -> None:
    client, elements = cairn_kv.connect(url), np.arange(6, dtype=np.int16).tobytes()
    client.set(prefix, elements)
    assert client.array(prefix, np.int16, (2, 3)).tolist() == [[0, 1, 2], [3, 4, 5]]
    parts = {"a": [0, 4], "b": [4, 12]}
    about = {
        name: {"dtype": "I16", "shape": [(last - first) // 2], "data_offsets": [first, last]}
        for name, (first, last) in parts.items()
    }
    text = json.dumps({"__metadata__": {"format": "pt"}, **about}).encode()
    client.set(prefix, len(text).to_bytes(8, "little") + text + elements)
    assert client.array(prefix, name="b").tolist() == [2, 3, 4, 5]
    with pytest.raises(ValueError, match="choose one"):
        client.array(prefix)
    with pytest.raises(TypeError, match="of int16, not of float32"):
        client.array(prefix, np.float32, name="a")
    with pytest.raises(KeyError):
        client.array(prefix + "missing")
    client.sadd(prefix + "set", "member")
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        client.array(prefix + "set")


def test_tensors(url: str, prefix: str) -> None:
    torch = pytest.importorskip("torch")
    client, weights = cairn_kv.connect(url), torch.rand(300, 200).to(torch.bfloat16).T
    client.put_array(prefix, weights)
    client.tensor(prefix).zero_()
    assert torch.equal(client.tensor(prefix), weights)


def test_tensors_with_any_strides(near: cairn_kv.Client, prefix: str) -> None:
    torch = pytest.importorskip("torch")
    row = torch.rand(1, 6)
    views = [row[:, 2], row[0, 2], row[0, ::2], row[0, 1].expand(1), row[0, 1].expand(3), row > 0.5]
    for view in (*views, torch.rand(1, dtype=torch.complex64).conj().imag):
        near.put_array(prefix, view)
        assert torch.equal(near.tensor(prefix), view)


def test_an_array_holds_no_descriptor(client: cairn_kv.Client, prefix: str) -> None:
    client.put_array(prefix, np.arange(3))
    client.put_safetensors(prefix + "file", {"a": np.arange(3)})
    held = [client.array(prefix), client.array(prefix + "file")]
    before = len(os.listdir("/proc/self/fd"))
    held += [client.array(key) for key in (prefix, prefix + "file") * 10]
    with client.artifact(prefix + "file") as file:
        file.pin()
        held.append(file.array("a"))
    assert len(os.listdir("/proc/self/fd")) <= before
    assert all(array.tolist() == [0, 1, 2] for array in held)


def test_a_node_that_hangs_is_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    with cairn_kv.server(options=["--memory", "64mb"]) as url, cairn_kv.connect(url) as client:
        client.put_artifact("file", b"x")
        pid = client.info("server")["process_id"]
        # The URL sets no timeout, so redis-py's default applies. Shorten it for this test.
        start = redis.UnixDomainSocketConnection.__init__
        assert start.__defaults__ == ("", 5)
        monkeypatch.setattr(start, "__defaults__", ("", 1))
        assert client.array("file").size == 1
        os.kill(pid, signal.SIGSTOP)
        go_on = threading.Timer(20, os.kill, (pid, signal.SIGCONT))
        go_on.start()
        try:
            with pytest.raises(redis.TimeoutError):
                client.array("file")
        finally:
            go_on.cancel()
            os.kill(pid, signal.SIGCONT)
        assert client.array("file").size == 1


def test_a_node_that_fetches_a_file_is_waited_for(
    near: cairn_kv.Client, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    near.put_artifact(prefix, b"x")
    receive, silences = Wire._receive, [TimeoutError()]

    def slow(wire: Wire) -> bytes:
        if silences:
            raise silences.pop()
        return receive(wire)

    monkeypatch.setattr(Wire, "_receive", slow)
    assert (near.array(prefix).size, silences) == (1, [])


def test_readers_share_one_copy_until_the_last_is_dead(tmp_path: Path) -> None:
    with cairn_kv.server(tmp_path, options=["--memory", "64mb"]) as url:
        client = cairn_kv.connect(url)
        client.put_array("weights", np.ones(20 << 20, np.uint8))
        hold = "import cairn_kv, sys; a = cairn_kv.connect(sys.argv[1]).array('weights'); "
        words = [sys.executable, "-uc", hold + "print(a.sum()); input()", url]
        pipe = subprocess.PIPE
        with subprocess.Popen(words, stdin=pipe, stdout=pipe) as reader:
            assert reader.stdout is not None
            assert int(reader.stdout.readline()) == 20 << 20
            old = client.array("weights")
            assert 20 << 20 < mapped_bytes(client) < 21 << 20
            client.put_array("weights", np.zeros(24 << 20, np.uint8))
            with pytest.raises(redis.ResponseError, match="OOM"):
                client.array("weights")
            assert old.all()
            del old
            os.kill(reader.pid, signal.SIGKILL)
        until(lambda: mapped_bytes(client) == 0)
        assert not client.array("weights").any()


def test_a_user_maps_what_it_may_read_in_its_database(tmp_path: Path) -> None:
    with cairn_kv.server(tmp_path, options=["--memory", "64mb"]) as url:
        owner = cairn_kv.connect(url + "/2")
        owner.mset({"own": "a", "other": "b"})
        owner.execute_command("ACL SETUSER reader on >secret ~own +@read +@connection +info")
        reader = cairn_kv.connect(url.replace("//", "//reader:secret@") + "/2")
        assert reader.reads_in_place()
        assert bytes(reader.array("own")) == b"a"
        with pytest.raises(redis.ResponseError, match="NOPERM"):
            reader.array("other")


def test_the_example_computes_once(url: str) -> None:
    words = [sys.executable, str(Path(__file__).parents[1] / "examples/arrays.py"), url]
    first, second = (subprocess.check_output(words, text=True) for _ in range(2))
    assert first == "computing\n" + second
    assert second.startswith("(10000, 384)")
