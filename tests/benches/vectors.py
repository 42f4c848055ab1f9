"""In-process baselines for `vectors.rs`: exact 10-NN search over N 384-dimensional vectors."""

import sys
import time
from collections.abc import Callable

import numpy as np
from usearch.index import MetricKind, search

SECONDS = 5


def measure(name: str, find: Callable[[np.ndarray], object]) -> None:
    took, start = [], time.perf_counter()
    while time.perf_counter() - start < SECONDS:
        query, sent = rng.standard_normal(384, dtype=np.float32), time.perf_counter()
        find(query)
        took.append(time.perf_counter() - sent)
    print(f"{name}: {len(took) / sum(took):.0f} a second, p99 {np.quantile(took, 0.99) * 1e3:.1f} ms")


rng = np.random.default_rng(1)
vectors = rng.standard_normal((int(sys.argv[1]), 384), dtype=np.float32)
vectors /= np.linalg.norm(vectors, axis=1, keepdims=True)
chosen = np.flatnonzero(rng.integers(100, size=len(vectors)) == 7)
measure("numpy, all cores", lambda query: np.argpartition(-(vectors @ query), 10)[:10])
measure("numpy, 1 %", lambda query: np.argpartition(-(vectors[chosen] @ query), 10)[:10])
for threads in (1, 2):
    measure(
        f"usearch, {threads} threads",
        lambda query, n=threads: search(vectors, query, 10, MetricKind.IP, exact=True, threads=n),
    )
