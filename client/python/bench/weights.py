"""Measures memory use while a safetensors file in /dev/shm is adopted, mapped and pinned, and the
latency of publishing and rolling back with active readers.

    CAIRN_BIN=target/release/cairn python bench/weights.py [GB]

Needs space for two versions and permission to lock one (`ulimit -l`). Memory figures are
machine-wide (/proc/meminfo), so other programs add noise.
"""

from __future__ import annotations

import multiprocessing
import os
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np

import cairn_kv
from cairn_kv._safetensors import encode

TENSORS = 200
READERS = 2
SWITCHES = 20
FILE = "model.safetensors"


def memory_mb() -> np.ndarray:
    lines = dict(line.split(":") for line in Path("/proc/meminfo").read_text().splitlines())
    names = ("Shmem", "AnonPages", "Mlocked")
    return np.array([int(lines[name].split()[0]) * 1024 // 10**6 for name in names])


@contextmanager
def step(name: str) -> Iterator[None]:
    """Print a step's duration and its initial, peak and final memory use."""
    seen, is_done = [memory_mb()], threading.Event()

    def watch() -> None:
        while not is_done.wait(0.005):
            seen.append(memory_mb())

    (watcher := threading.Thread(target=watch)).start()
    start = time.monotonic()
    try:
        yield
        seconds = time.monotonic() - start
    finally:
        is_done.set()
        watcher.join()
    seen.append(memory_mb())
    columns = zip(seen[0], np.max(seen, axis=0), seen[-1], strict=True)
    figures = " | ".join(" / ".join(map(str, column)) for column in columns)
    print(f"| {name} | {seconds:.3f} | {figures} |", flush=True)


def weights(size: int, value: int) -> dict[str, Any]:
    one = np.full(size // TENSORS // 4, value, np.float32)
    return {f"layer.{number}": one for number in range(TENSORS)}


def follow(url: str, told: Any, is_done: Any) -> None:
    """Read the current version, polling for a switch every 5 ms."""
    model, name, arrays = cairn_kv.connect(url).model("bench"), None, {}
    while not is_done.wait(0.005):
        if is_new := model.current() != name:
            with model.open() as version:
                name, arrays = version.name, version.arrays()
        assert all(array[-1] == int(name) for array in arrays.values())
        if is_new:
            told.put(time.monotonic())


def switch_under_readers(url: str, model: cairn_kv.Model) -> None:
    processes = multiprocessing.get_context("spawn")
    told, is_done = processes.Queue(), processes.Event()
    readers = [processes.Process(target=follow, args=(url, told, is_done)) for _ in range(READERS)]
    for reader in readers:
        reader.start()
    changes = {"switch": lambda: model.switch("2"), "rollback": model.rollback}
    times_ms: dict[str, list[float]] = {}
    try:
        for _ in readers:
            told.get(timeout=60)
        for name, change in [*changes.items()] * SWITCHES:
            start = time.monotonic()
            change()
            ends = {"the call": time.monotonic()}
            ends["all readers have it"] = max(told.get(timeout=60) for _ in readers)
            for what, end in ends.items():
                times_ms.setdefault(f"{name}, {what}", []).append((end - start) * 1000)
    finally:
        is_done.set()
        for reader in readers:
            reader.join()
    for name, times in times_ms.items():
        print(f"{name}: median {statistics.median(times):.1f} ms, at most {max(times):.1f} ms")


def main(shm: Path, url: str, size: int) -> None:
    model = cairn_kv.connect(url).model("bench")
    print("Memory in MB: before / highest / after.\n")
    print("| step | seconds | Shmem | AnonPages | Mlocked |\n|---|---|---|---|---|")
    with step("write the file"), open(shm / FILE, "wb") as file:
        file.writelines(encode(weights(size, 1))[1])
    with step("adopt"):
        adopted = model.load("1", {FILE: shm / FILE}, adopt=True)
    assert adopted == [FILE]
    model.switch("1")
    with step("map all tensors"):
        version = model.open()
        arrays = version.arrays()
    with step("read each page"):
        assert all(array[::1024].all() for array in arrays.values())
    with step("pin"):
        version.pin()
    with step("close"):
        version.close()
        arrays.clear()
    with step("write a second version from arrays"):
        model.load("2", {FILE: weights(size, 2)})
    print()
    switch_under_readers(url, model)
    print(f"load average {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    size = int(float(sys.argv[1]) * 10**9) if len(sys.argv) > 1 else 4 * 10**9
    options = ["--memory", f"{2 * size // 2**20 + 1024}mb"]
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as shm,
        cairn_kv.server(Path(shm, "node"), options=options) as url,
    ):
        main(Path(shm), url, size)
