"""Artifacts: zero-copy over the Unix socket, copied over TCP."""

from __future__ import annotations

import ctypes
import json
import os
import subprocess
import sys
import tempfile
import zlib
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import redis

import cairn_kv
from cairn_kv import Client
from cairn_kv._wire import Wire

from .conftest import until

# Larger than a read or write chunk, and not a multiple of either.
LONG = np.random.default_rng(0).bytes((17 << 20) + 3)


def safetensors(header: Any, data_bytes: int) -> bytes:
    text = (header if isinstance(header, str) else json.dumps(header)).encode()
    return len(text).to_bytes(8, "little") + text + bytes(data_bytes)


def entry(first: int, last: int, **other: Any) -> dict[str, Any]:
    return {"dtype": "U8", "shape": [last - first], "data_offsets": [first, last], **other}


def mapping_of(address: int) -> dict[str, str]:
    """Return the smaps entry for an address, or an empty dict if it is unmapped."""
    found: dict[str, str] = {}
    for line in Path("/proc/self/smaps").read_text().splitlines():
        first, _, rest = line.partition(" ")
        if first.endswith(":"):
            found |= {first[:-1]: rest.strip()} if found else {}
        elif found:
            break
        elif int(first.split("-")[0], 16) <= address < int(first.split("-")[1], 16):
            found = {"mode": rest.split()[0], "inode": rest.split()[3]}
    return found


@pytest.mark.parametrize("data", [b"", b"x", LONG], ids=len)
def test_bytes_and_files_come_back(
    client: Client, prefix: str, tmp_path: Path, data: bytes
) -> None:
    (tmp_path / "file").write_bytes(data)
    assert client.put_artifact(prefix, data)
    assert client.put_file(prefix + "file", tmp_path / "file")
    assert bytes(client.artifact(prefix).buffer) == data
    assert client.array(prefix + "file").tobytes() == data
    assert client.artifact(prefix).buffer.readonly
    one, other = client.stat_artifact(prefix), client.stat_artifact(prefix + "file")
    assert (other["bytes"], other["crc32"]) == (one["bytes"], one["crc32"])
    assert (one["bytes"], one["crc32"]) == (len(data), zlib.crc32(data))
    assert one["id"] != other["id"]


def test_a_reader_keeps_its_bytes_and_nx_keeps_a_key(client: Client, prefix: str) -> None:
    assert client.stat_artifact(prefix) is None
    with pytest.raises(KeyError):
        client.artifact(prefix)
    assert client.put_artifact(prefix, np.array([[1, 2]], np.uint16), nx=True)
    assert not client.put_artifact(prefix, b"refused", nx=True)
    old = client.artifact(prefix)
    client.put_artifact(prefix, b"new")
    assert (bytes(old.buffer), bytes(client.artifact(prefix).buffer)) == (b"\1\0\2\0", b"new")
    client.set(prefix, "a string")
    assert bytes(client.artifact(prefix).buffer) == b"a string"


def test_a_draft_is_seen_only_after_its_block(client: Client, prefix: str) -> None:
    with client.write_artifact(prefix, 12) as draft:
        np.frombuffer(draft.buffer, np.int32)[1:] = 7
        assert not client.exists(prefix)
    assert client.array(prefix, np.int32).tolist() == [0, 7, 7]
    with pytest.raises(ValueError, match="has ended"):
        _ = draft.buffer
    with pytest.raises(ZeroDivisionError), client.write_artifact(prefix, 1 << 20) as draft:
        draft.buffer[0] = 1 // 0
    with pytest.raises(BufferError, match="`del`"), client.write_artifact(prefix, 4) as draft:
        kept = np.frombuffer(draft.buffer, np.uint8)
    kept[:] = 1
    del kept
    assert client.array(prefix, np.int32).tolist() == [0, 7, 7]
    until(lambda: client.info("artifacts")["artifacts_draft_bytes"] == 0)


def test_a_child_process_does_not_keep_a_draft_open(near: Client, prefix: str) -> None:
    with near.write_artifact(prefix, 1) as draft:
        draft.buffer[0] = 1
        child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, close_fds=False)
    child.communicate()
    assert near.array(prefix).tolist() == [1]


FORKS = """
import cairn_kv, os, sys
client, key = cairn_kv.connect(sys.argv[1]), sys.argv[2]
client.reads_in_place()
if sys.argv[3] == "another user" and os.getuid() == 0:
    wires = client._nodes.run(lambda node: node.local)
    opened = wires._open(is_patient=True)
    wires._open = lambda is_patient: opened
    os.seteuid(65534)
go_on, tell = os.pipe()
with client.write_artifact(key, 5 << 20) as draft:
    draft.buffer[0] = 1
    if os.fork() == 0:  # This child fills a part, and leaves the block.
        draft.buffer[-1] = 2
        sys.exit()
    os.wait()
    if os.fork() == 0:  # This child outlives the block, and writes too late.
        os.close(tell)
        os.read(go_on, 1)
        draft.buffer[0] = 3
        os._exit(0)
os.write(tell, b"!")
os.wait()
"""


@pytest.mark.parametrize("user", ["the node's user", "another user"])
def test_a_fork_does_not_keep_a_draft_open(
    near_url: str, near: Client, prefix: str, user: str
) -> None:
    subprocess.run([sys.executable, "-c", FORKS, near_url, prefix, user], check=True, timeout=60)
    found = near.array(prefix)
    assert (found[0], found[-1], found.sum(), len(found)) == (1, 2, 3, 5 << 20)


def test_what_cannot_be_stored_is_refused(client: Client, prefix: str, tmp_path: Path) -> None:
    with pytest.raises(redis.ResponseError, match="OOM"), client.write_artifact(prefix, 1 << 46):
        pass
    with pytest.raises(ValueError, match="not a regular file"):
        client.put_file(prefix, tmp_path)
    # This file reports size 0 but has content.
    with pytest.raises(OSError, match="changed its size"):
        client.put_file(prefix, "/proc/self/status")
    with pytest.raises(TypeError, match="only strings"):
        client.put_safetensors(prefix, {}, metadata={"step": 1})
    with pytest.raises(ValueError, match="other than __metadata__"):
        client.put_safetensors(prefix, {"__metadata__": np.ones(1)})
    assert not client.exists(prefix)


def test_a_download_begins_anew_when_its_key_changes(
    far: Client, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    far.put_artifact(prefix, LONG)
    receive, waiting = Wire.reply_into, [LONG[::-1]]

    def overtaken(wire: Wire, buffers: Any) -> bool:
        found = receive(wire, buffers)
        if waiting:
            far.put_artifact(prefix, waiting.pop())
        return found

    monkeypatch.setattr(Wire, "reply_into", overtaken)
    assert bytes(far.artifact(prefix).buffer) == LONG[::-1]


def test_an_adopted_file_is_the_one_that_readers_map(
    near: Client, prefix: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    path = Path("a.safetensors")
    path.write_bytes(safetensors({"a": entry(0, 3)}, 3))
    inode = path.stat().st_ino
    near.set(prefix, "taken")
    assert near.adopt_file(prefix, path, nx=True) == "exists"
    assert near.adopt_file(prefix, path, copy=False) == "adopted"
    assert not path.exists()
    array = near.array(prefix)
    assert mapping_of(array.ctypes.data)["inode"] == str(inode)


def test_a_file_that_cannot_be_adopted_is_copied(
    client: Client, prefix: str, tmp_path: Path
) -> None:
    path = tmp_path / "linked"
    path.write_bytes(b"twice")
    os.link(path, tmp_path / "other")
    with pytest.raises(redis.ResponseError, match=r"^NOADOPT"):
        client.adopt_file(prefix, path, copy=False)
    assert not client.exists(prefix)
    assert client.adopt_file(prefix, path) == "copied"
    assert client.adopt_file(prefix, path, nx=True) == "exists"
    assert bytes(client.artifact(prefix).buffer) == path.read_bytes() == b"twice"


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "does not begin"),
        (safetensors(" {}", 0), "does not begin"),
        (safetensors({"a": entry(0, 1)}, 1)[:20], "too long"),
        (safetensors("{no json}", 0), "Expecting"),
        (safetensors({"a": entry(0, 4)}, 3), "header describes"),
        (safetensors({"a": entry(0, 4)}, 5), "header describes"),
        (safetensors({"a": entry(1, 4)}, 4), "gap"),
        (safetensors({"a": entry(0, 3), "b": entry(2, 4)}, 4), "overlaps"),
        (safetensors({"a": entry(0, 4, dtype="F32")}, 4), "does not fit"),
        (safetensors({"a": entry(0, 1, dtype="F4", shape=[3])}, 1), "does not fit"),
        (safetensors({"a": entry(0, 4, shape=[2**63] * 1000)}, 4), "64 elements"),
        (safetensors({"a": entry(0, 4, dtype="U7")}, 4), "unknown type"),
        (safetensors({"a": entry(0, 4, shape=[-2, -2])}, 4), "proper"),
        (safetensors({"a": entry(0, 4, shape=[4.0])}, 4), "proper"),
        (safetensors({"a": 1}, 0), "proper"),
        (safetensors({"__metadata__": {"step": 1}}, 0), "not all strings"),
        (
            safetensors(json.dumps({"a": entry(0, 0), "b": entry(0, 0)}).replace('"b"', '"a"'), 0),
            "twice",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_broken_safetensors_file_stays_outside(
    near: Client, prefix: str, tmp_path: Path, content: bytes, reason: str
) -> None:
    (path := tmp_path / "a.safetensors").write_bytes(content)
    for put in (near.put_file, near.adopt_file):
        with pytest.raises(ValueError, match=f"not a valid safetensors file: .*{reason}"):
            put(prefix, path)
    assert path.exists()
    assert not near.exists(prefix)


def test_arrays_come_back_by_name_and_aligned(client: Client, prefix: str) -> None:
    given = {
        "a": np.array([True, False, True]),
        "b": np.arange(6, dtype=">f8").reshape(2, 3).T,
        "empty": np.zeros((0, 2), np.int32),
        "größe": np.array(3, np.float16),
    }
    client.put_safetensors(prefix, given, metadata={"format": "np"})
    with client.artifact(prefix) as file:
        assert file.metadata == {"format": "np"}
        assert file.places["b"][:2] == ("float64", (3, 2))
        found = file.arrays()
        assert np.shares_memory(found["b"], file.array("b"))
    assert found.keys() == given.keys()
    for name, array in found.items():
        assert np.array_equal(array, given[name])
        assert (array.dtype.name, array.flags.aligned) == (given[name].dtype.name, True)
    assert client.array(prefix, name="größe") == 3


def test_types_that_numpy_lacks_are_listed(near: Client, prefix: str) -> None:
    near.put_artifact(prefix, safetensors({"a": entry(0, 3, dtype="F6_E2M3", shape=[4])}, 3))
    assert near.artifact(prefix).places["a"].shape == (4,)
    with pytest.raises(TypeError, match="NumPy has no type float6_e2m3"):
        near.artifact(prefix).array("a")


def test_tensors_are_private_until_they_are_pinned(client: Client, prefix: str) -> None:
    torch = pytest.importorskip("torch")
    given = {"w": torch.rand(30, 20).to(torch.bfloat16).T, "none": torch.zeros(0, 2)}
    client.put_safetensors(prefix, given)
    file = client.artifact(prefix)
    file.tensor("w").zero_()
    assert torch.equal(client.tensor(prefix, name="w"), given["w"])
    file.pin()
    assert all(torch.equal(tensor, given[name]) for name, tensor in file.tensors().items())
    assert file.tensor("w").data_ptr() == file.tensor("w").data_ptr()


def test_pairs_of_fp4_are_stored_as_safetensors_stores_them(near: Client, prefix: str) -> None:
    torch, judge = pytest.importorskip("torch"), pytest.importorskip("safetensors.torch")
    bits, pair = torch.arange(6, dtype=torch.uint8).reshape(2, 3), torch.float4_e2m1fn_x2
    near.put_artifact(prefix, judge.save({"a": bits.view(pair)}))
    near.put_safetensors(prefix + "ours", {"a": bits.T.contiguous().view(pair).T})
    for key in (prefix, prefix + "ours"):
        assert near.artifact(key).places["a"][:2] == ("float4_e2m1", (2, 6))
        for found in (near.artifact(key).tensor("a"), near.tensor(key, pair)):
            assert found.dtype == pair
            assert torch.equal(found.view(torch.uint8), bits)
    near.put_artifact(prefix, safetensors({"a": entry(0, 3, dtype="F4", shape=[2, 3])}, 3))
    with pytest.raises(TypeError, match="only in pairs"):
        near.tensor(prefix)


def test_a_pin_copies_nothing_and_ends_with_the_last_array(
    near: Client, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "torch", None)
    near.put_safetensors(prefix, {"a": np.ones(30_000, np.uint8)})
    with near.artifact(prefix) as file:
        file.pin()
        array = file.array("a")
    address = array.ctypes.data
    pinned = mapping_of(address)
    assert (pinned["mode"], pinned["Anonymous"]) == ("r--s", "0 kB")
    assert "lo" in pinned["VmFlags"].split()
    del array
    assert mapping_of(address).get("inode") != pinned["inode"]


def test_cuda_gets_the_mapping_and_lets_go_before_it_ends(
    near: Client, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls, errors = [], [0, 801]
    runtime = SimpleNamespace(
        cudaHostRegister=lambda *given: calls.append(given) or errors.pop(),
        cudaHostUnregister=lambda address: calls.append(mapping_of(address).get("mode")),
    )
    cuda = SimpleNamespace(is_available=lambda: True, cudart=lambda: runtime)
    torch = SimpleNamespace(cuda=cuda, __spec__=ModuleSpec("torch", None))
    monkeypatch.setitem(sys.modules, "torch", torch)
    near.put_artifact(prefix, b"weights")
    with near.artifact(prefix) as file:
        with pytest.raises(RuntimeError, match="error 801"):
            file.pin()
        file.pin()
        _, (address, size, flags) = calls
        assert (ctypes.string_at(address, size), flags) == (b"weights", 8)
    assert calls[2:] == ["r--s"]


@pytest.mark.parametrize("limit", [0, 4096])
def test_a_pin_above_the_limit_names_it(
    near_url: str, near: Client, prefix: str, limit: int
) -> None:
    near.put_artifact(prefix, bytes(1 << 20))
    program = f"""
import cairn_kv, ctypes, numpy, os, resource, sys
sys.modules["torch"] = None
file = cairn_kv.connect({near_url!r}).artifact({prefix!r})
resource.setrlimit(resource.RLIMIT_MEMLOCK, ({limit}, {limit}))
if os.getuid() == 0:  # The limit does not bind root.
    os.setuid(65534)
try:
    file.pin()
except OSError as error:
    print(error)
"""
    output = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert f"may lock {limit} bytes in all (RLIMIT_MEMLOCK)" in output


def test_another_process_reads_a_directory(client: Client, prefix: str) -> None:
    client.put_artifact(prefix, b"config")
    file = client.artifact(prefix)
    with cairn_kv.directory({"part/config.json": file}) as root:
        file.close()
        client.delete(prefix)
        with tempfile.TemporaryFile():
            assert subprocess.check_output(["cat", root / "part/config.json"]) == b"config"
    assert not root.exists()
    with pytest.raises(ValueError, match="relative path"), cairn_kv.directory({"../out": file}):
        pass


def test_no_descriptor_is_left(client: Client, prefix: str) -> None:
    def work() -> int:
        client.put_safetensors(prefix, {"a": np.ones(3)})
        with client.artifact(prefix) as file, cairn_kv.directory({"a": file}):
            file.arrays()
        client.array(prefix)
        return len(os.listdir("/proc/self/fd"))

    assert work() >= work()
