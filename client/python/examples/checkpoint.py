"""Two processes share one copy of a model checkpoint in /dev/shm.

Both follow a switch to a new version and a rollback.

    python checkpoint.py
"""

import multiprocessing
import re
import tempfile
from pathlib import Path

import numpy as np

import cairn_kv

SHAPE = (4, 1024, 1024)


def serve(url: str, turn) -> None:
    model = cairn_kv.connect(url).model("tiny")
    for _ in range(3):
        turn.wait()
        with model.open() as version:
            weights = version.arrays()["weights"]  # or version.tensors(), for PyTorch
        mean = weights.mean()
        turn.wait()  # Both have read all weights.
        size, share = memory_mib(weights)
        line = f"reads {version.name}, mean {mean:.0f}: its share of {size} MiB is {share} MiB"
        print(f"{multiprocessing.current_process().name} {line}\n", end="", flush=True)
        turn.wait()


def memory_mib(array: np.ndarray) -> tuple[int, int]:
    """Return the resident (RSS) and proportional (PSS) size of an array's mapping."""
    pattern = r"^(\w+)-(\w+) .*?^Rss: +(\d+).*?^Pss: +(\d+)"
    for start, end, size, share in re.findall(
        pattern, Path("/proc/self/smaps").read_text(), re.MULTILINE | re.DOTALL
    ):
        if int(start, 16) <= array.ctypes.data < int(end, 16):
            return round(int(size) / 1024), round(int(share) / 1024)
    raise LookupError("The array lies in no mapping.")


def train(path: Path) -> None:
    """Write a checkpoint, as `safetensors.numpy.save_file` would."""
    weights = np.ones(SHAPE, np.float32)
    about = f'"dtype":"F32","shape":{list(SHAPE)},"data_offsets":[0,{weights.nbytes}]'
    header = f'{{"weights":{{{about}}}}}'.ljust(120).encode()
    path.write_bytes(len(header).to_bytes(8, "little") + header + weights.tobytes())


def main(shm: Path, url: str) -> None:
    model = cairn_kv.connect(url).model("tiny")
    train(checkpoint := shm / "model.safetensors")
    print("adopted:", model.load("v1", {checkpoint.name: checkpoint}, adopt=True), flush=True)
    model.load("v2", {checkpoint.name: {"weights": np.full(SHAPE, 2, np.float32)}})

    processes = multiprocessing.get_context("spawn")
    turn = processes.Barrier(3, timeout=60)
    servers = [processes.Process(target=serve, args=(url, turn), name=name) for name in "AB"]
    for server in servers:
        server.start()
    for change in (lambda: model.switch("v1"), lambda: model.switch("v2"), model.rollback):
        change()
        for _ in range(3):
            turn.wait()
    for server in servers:
        server.join()


if __name__ == "__main__":
    # A node can only adopt files on the same file system as its directory.
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as shm,
        cairn_kv.server(Path(shm, "node"), options=["--memory", "128mb"]) as url,
    ):
        main(Path(shm), url)
