"""Runs LMCache's benchmark against several servers, with concurrent small reads.

    pip install torch==2.13.0 lmcache==0.5.6
    python bench/kv_cache.py cairn=127.0.0.1:6379 redis=127.0.0.1:6380 [--slices 3]

Runs are interleaved, so machine noise affects all servers equally. Each needs 1 GiB free. A second
process sends small GETs sequentially, 1 ms apart; only those that overlap a measured round count.
Deletes the keys `bench-model@*`.
"""

from __future__ import annotations

import argparse
import io
import json
import math
import multiprocessing
import os
import re
import statistics
import time
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from contextlib import redirect_stdout
from dataclasses import dataclass, field
from typing import Any

import redis

ROUND_MIB = 128
ROUNDS = 3
SMALL_KEY = "bench-model@small"
ROUND = re.compile(r"\[(Store|Load)\] Round (\d+): ([\d.]+) ms, \w+=(\d+)/(\d+)")
FORK = multiprocessing.get_context("fork")
DONE = FORK.Event()

Span = tuple[float, float]


@dataclass
class Figures:
    mib_per_s: list[float] = field(default_factory=list)
    small_ms: list[float] = field(default_factory=list)

    def __str__(self) -> str:
        small = sorted(self.small_ms) or [math.nan]
        p99 = small[math.ceil(len(small) * 0.99) - 1]
        rates = self.mib_per_s
        return (
            f"{statistics.median(rates):.0f} ({min(rates):.0f}-{max(rates):.0f}) | "
            f"{p99:.1f} ({len(self.small_ms)})"
        )


class Rounds(io.StringIO):
    """Parses LMCache's output. Each round is logged as it ends, which gives its time span."""

    def __init__(self) -> None:
        super().__init__()
        self.spans: dict[str, list[Span]] = defaultdict(list)

    def write(self, text: str) -> int:
        # The first round warms up.
        if (line := ROUND.search(text)) and line[2] != "1" and line[4] == line[5]:
            now = time.monotonic()
            self.spans[line[1]].append((now - float(line[3]) / 1000, now))
        return super().write(text)


def run_lmcache(lmcache: Any, host: str, port: int, mib: int) -> dict[str, list[Span]]:
    adapter = json.dumps({"type": "resp", "host": host, "port": port, "num_workers": 2})
    sizes = f"--num-keys {max(1, ROUND_MIB // mib)} --data-size-kb {mib << 10} --rounds {ROUNDS}"
    with redirect_stdout(Rounds()) as rounds:
        lmcache(["bench", "l2", "--l2-adapter", adapter, *sizes.split(), "--no-skip-verify"])
    if [len(rounds.spans[kind]) for kind in ("Store", "Load")] != [ROUNDS, ROUNDS]:
        raise SystemExit(f"Some values were not stored or loaded:\n{rounds.getvalue()}")
    return rounds.spans


def read_small(host: str, port: int) -> list[Span]:
    spans = []
    with redis.Redis(host, port, socket_timeout=60) as client:
        while not DONE.wait(0.001):
            start = time.monotonic()
            client.get(SMALL_KEY)
            spans.append((start, time.monotonic()))
    return spans


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("servers", nargs="+", metavar="NAME=HOST:PORT")
    parser.add_argument("--slices", type=int, default=3)
    parser.add_argument("--mib", type=int, nargs="+", default=[1, 4, 16, 64])
    given = parser.parse_args()
    servers = [re.split("[=:]", server) for server in given.servers]
    with ProcessPoolExecutor(1, FORK) as beside:
        # The reader is forked while this process is small and has no threads.
        beside.submit(int).result()
        # One import serves all runs, since it takes longer than a run.
        from lmcache.cli.main import main as lmcache

        print("Medians (lowest-highest) of the rounds, and p99 (count) of the small GETs.\n")
        print("| MiB | server | store MiB/s | small ms | load MiB/s | small ms | load average |")
        print("|---|---|---|---|---|---|---|")
        for mib in given.mib:
            found: dict[str, dict[str, Figures]] = defaultdict(lambda: defaultdict(Figures))
            for turn in range(given.slices):
                first = turn % len(servers)
                for name, host, port in servers[first:] + servers[:first]:
                    measure(lmcache, beside, host, int(port), mib, found[name])
            for name, kinds in found.items():
                row = [mib, name, kinds["Store"], kinds["Load"], f"{os.getloadavg()[0]:.1f}"]
                print("|", " | ".join(map(str, row)), "|", flush=True)


def measure(
    lmcache: Any, beside: Any, host: str, port: int, mib: int, figures: dict[str, Figures]
) -> None:
    with redis.Redis(host, port, socket_timeout=60) as client:
        client.set(SMALL_KEY, "x" * 100)
        DONE.clear()
        reader = beside.submit(read_small, host, port)
        try:
            rounds = run_lmcache(lmcache, host, port, mib)
        finally:
            DONE.set()
            reads = reader.result()
            for key in client.scan_iter("bench-model@*", count=1000):
                client.delete(key)
    for kind, spans in rounds.items():
        for start, end in spans:
            figures[kind].mib_per_s.append(max(1, ROUND_MIB // mib) * mib / (end - start))
            figures[kind].small_ms += [(b - a) * 1000 for a, b in reads if a < end and b > start]


if __name__ == "__main__":
    main()
