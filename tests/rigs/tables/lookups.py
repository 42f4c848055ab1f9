"""Measures lookups of 1,000 rows from Python: Cairn's tables, Redis's MGET and numpy.memmap."""

import argparse
import itertools
import multiprocessing
import os
import socket
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import cairn_kv
import kit
import numpy as np
import redis

ROWS_PER_LOOKUP = 1000
# More IDs than any cache holds, so that repeating them does not help.
BATCHES = 4000
# What a node needs besides the page cache.
PROCESS_BYTES = 64 << 20

Lookup = Callable[[np.ndarray], np.ndarray]


class Result(NamedTuple):
    per_s: float
    client_us: float
    server_us: float


def distributions(count: int, exponent: float) -> dict[str, np.ndarray]:
    """Return batches of IDs. Popular rows are scattered, unless the table is sorted by rank."""
    rng, shape = np.random.default_rng(1), (BATCHES, ROWS_PER_LOOKUP)
    cumulative = (np.arange(1, count + 1) ** -exponent).cumsum()
    ranks = cumulative.searchsorted(rng.random(shape) * cumulative[-1])
    uniform, scattered = rng.integers(count, size=shape), rng.permutation(count)[ranks]
    return {"uniform": uniform, "Zipf": scattered, "Zipf, sorted": ranks}


def cpu_s(pid: int | None) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() if pid else ()
    return sum(map(int, fields[11:13])) / os.sysconf("SC_CLK_TCK")


def measure(
    lookup: Lookup, batches: Iterator[np.ndarray], pid: int | None, seconds: float
) -> Result:
    start, client, server, count = time.monotonic(), time.process_time(), cpu_s(pid), 0
    while (elapsed := time.monotonic() - start) < seconds:
        ids = next(batches)
        rows, count = lookup(ids), count + 1
    client, server = time.process_time() - client, cpu_s(pid) - server
    kit.check((rows[:, -1].view("uint32") == ids).all(), "a lookup returned the wrong rows")
    return Result(count / elapsed, client / count * 1e6, server / count * 1e6)


@contextmanager
def on_cairn(node: kit.Node, matrix: np.ndarray) -> Iterator[tuple[Lookup, int]]:
    with node, cairn_kv.connect(node.url) as client:
        table = client.table("t")
        table.load(matrix)
        yield table.gather, node.pid


@contextmanager
def on_redis(server: kit.Redis, matrix: np.ndarray) -> Iterator[tuple[Lookup, int]]:
    def lookup(ids: np.ndarray) -> np.ndarray:
        values = client.mget([b"t:%d" % id for id in ids.tolist()])
        return np.frombuffer(b"".join(values), "float32").reshape(len(ids), -1)

    kit.check(redis.utils.HIREDIS_AVAILABLE, "install hiredis")
    values = np.asarray(matrix).view(f"V{matrix[0].nbytes}").ravel()
    with server, redis.Redis.from_url(server.url) as client:
        for start in range(0, len(values), 10_000):
            some = enumerate(values[start : start + 10_000].tolist(), start)
            client.mset({b"t:%d" % id: value for id, value in some})
        yield lookup, server.pid


@contextmanager
def on_memmap(matrix: np.ndarray) -> Iterator[tuple[Lookup, None]]:
    yield (lambda ids: matrix.take(ids, axis=0)), None


@contextmanager
def on_socket(matrix: np.ndarray) -> Iterator[tuple[Lookup, int | None]]:
    """The least that a server can do: `take` in another process, and one reply over loopback."""

    def serve(listener: socket.socket) -> None:
        peer, _ = listener.accept()
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        while ids := peer.recv(8 * ROWS_PER_LOOKUP, socket.MSG_WAITALL):
            peer.sendall(matrix.take(np.frombuffer(ids, "int64"), axis=0))

    def lookup(ids: np.ndarray) -> np.ndarray:
        client.sendall(ids.astype("int64", copy=False))
        rows = np.empty((len(ids), matrix.shape[1]), matrix.dtype)
        client.recv_into(rows, 0, socket.MSG_WAITALL)
        return rows

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = multiprocessing.get_context("fork").Process(target=serve, args=[listener])
        server.start()
        with socket.create_connection(listener.getsockname()) as client:
            yield lookup, server.pid
        server.join()


def compare(row_bytes: int, memory: Path, disk: Path, args: argparse.Namespace) -> None:
    table_bytes = args.table_mib << 20
    count = table_bytes // row_bytes
    matrix = np.memmap(memory / "matrix", "float32", "w+", shape=(count, row_bytes // 4))
    matrix.view("uint32")[:] = np.arange(count, dtype="uint32")[:, None]
    options, program = {"memory": 2 * table_bytes}, args.binary
    ram_bytes = table_bytes // 4 + PROCESS_BYTES
    stores = {
        "Redis": lambda: on_redis(kit.Redis(memory / "redis", program=args.redis), matrix),
        "numpy.memmap": lambda: on_memmap(matrix),
        "the same behind a socket": lambda: on_socket(matrix),
        "Cairn": lambda: on_cairn(kit.Node(memory / "cairn", options, program=program), matrix),
    }
    if not args.no_disk:
        stores[paged := "Cairn, a quarter in RAM"] = lambda: on_cairn(
            kit.Container(disk / "cairn", options, ram_bytes=ram_bytes, program=program), matrix
        )
    all_batches, baseline = distributions(count, args.zipf), {}
    for store, open_store in stores.items():
        with open_store() as (lookup, pid):
            for name, batches in all_batches.items():
                # The caches need time to find the popular rows.
                is_cold = not args.no_disk and store == paged and name != "uniform"
                cycle = itertools.cycle(batches)
                measure(lookup, cycle, pid, args.seconds * (8 if is_cold else 0.25))
                per_s, client_us, server_us = measure(lookup, cycle, pid, args.seconds)
                ratio = per_s / baseline.setdefault(name, per_s)
                figures = f"{per_s:,.0f} | {ratio:.2f} | {client_us:,.0f} | {server_us:,.0f}"
                print(f"| {row_bytes:,} | {name} | {store} | {figures} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--redis", default="redis-server", help="the program to compare with")
    parser.add_argument("--table-mib", type=int, default=512, help="the size of the rows alone")
    parser.add_argument("--row-bytes", type=int, nargs="+", default=[128, 1536])
    parser.add_argument("--zipf", type=float, default=0.99, help="the exponent")
    parser.add_argument("--seconds", type=float, default=2, help="for each figure")
    parser.add_argument("--no-disk", action="store_true", help="skip the rows that need Docker")
    args = parser.parse_args()
    print("| Row, bytes | IDs | Store | Lookups/s | To Redis | Client CPU, µs | Server CPU, µs |")
    print("|--:|---|---|--:|--:|--:|--:|")
    for row_bytes in args.row_bytes:
        with (
            tempfile.TemporaryDirectory(dir="/dev/shm") as memory,
            tempfile.TemporaryDirectory(dir=os.environ.get("CAIRN_FILE_DIR")) as disk,
        ):
            compare(row_bytes, Path(memory), Path(disk), args)


if __name__ == "__main__":
    main()
