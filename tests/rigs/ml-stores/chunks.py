"""Stores and loads KV cache chunks with LMCache's native `resp` client."""

from __future__ import annotations

import random
import select
import time
from collections.abc import Sequence
from contextlib import closing
from typing import NamedTuple

from kit import HOST, TIMEOUT_S, Node, RigError, check
from lmcache_redis import LMCacheRedisClient

from nodes import MIB, Settings, cluster, measured, routes

_BATCH_CHUNKS = 4
_OFFSET_STEP_BYTES = 4099


class Chunks:
    """Distinct, incompressible chunks. Each is a view of one buffer, so none needs generating."""

    def __init__(self, size_mib: int) -> None:
        self.size_bytes = size_mib * MIB
        self._random = memoryview(bytearray(random.Random(0).randbytes(self.size_bytes + MIB)))

    def value(self, number: int) -> memoryview:
        offset = number * _OFFSET_STEP_BYTES % MIB
        return self._random[offset : offset + self.size_bytes]


def key(number: int) -> str:
    return f"model@00000000@0@{number:032x}"


class Completion(NamedTuple):
    request_id: int
    ok: bool
    error: str
    per_key: list[bool] | None


class Client:
    """A blocking wrapper that adds the timeout that LMCache's client lacks."""

    def __init__(
        self, node: Node, chunks: Chunks, workers: int = 1, user: str = "", password: str = ""
    ) -> None:
        self._native = LMCacheRedisClient(HOST, node.port, workers, user, password)
        self._chunks = chunks
        # Workers write to these until `close`, even after a timeout.
        self._buffers = [bytearray(chunks.size_bytes) for _ in range(_BATCH_CHUNKS)]

    def close(self) -> None:
        self._native.close()

    def wait(self, timeout_s: float = TIMEOUT_S) -> Completion:
        deadline = time.monotonic() + timeout_s
        while (left_s := deadline - time.monotonic()) > 0:
            select.select([self._native.event_fd()], [], [], left_s)
            if completions := self._native.drain_completions():
                return Completion(*completions[0])
        raise TimeoutError(f"LMCache's client did not complete a request in {timeout_s} s")

    def set(self, numbers: Sequence[int]) -> Completion:
        values = [self._chunks.value(number) for number in numbers]
        self._native.submit_batch_set([*map(key, numbers)], values)
        return self.wait()

    def exists(self, numbers: Sequence[int], timeout_s: float = TIMEOUT_S) -> Completion:
        self._native.submit_batch_exists([*map(key, numbers)])
        return self.wait(timeout_s)

    def get(self, numbers: Sequence[int], timeout_s: float = TIMEOUT_S) -> Completion:
        views = [*map(memoryview, self._buffers[: len(numbers)])]
        self._native.submit_batch_get([*map(key, numbers)], views)
        return self.wait(timeout_s)

    def store(self, numbers: Sequence[int]) -> float:
        """Store chunks and return the seconds taken."""
        start = time.monotonic()
        for at in range(0, len(numbers), _BATCH_CHUNKS):
            done = self.set(numbers[at : at + _BATCH_CHUNKS])
            check(done.ok, f"SET failed near chunk {numbers[at]}: {done.error}")
        return time.monotonic() - start

    def load(self, numbers: Sequence[int]) -> tuple[int, float]:
        """Verify the chunks that exist. Return their count, and the seconds without verifying."""
        count, elapsed_s = 0, 0.0
        for at in range(0, len(numbers), _BATCH_CHUNKS):
            batch, start = numbers[at : at + _BATCH_CHUNKS], time.monotonic()
            found = self.exists(batch)
            check(found.ok, f"EXISTS failed: {found.error}")
            hits = [number for number, hit in zip(batch, found.per_key, strict=True) if hit]
            if hits:
                done = self.get(hits)
                check(done.ok and all(done.per_key or []), f"GET of {hits} failed: {done.error}")
            elapsed_s += time.monotonic() - start
            for number, buffer in zip(hits, self._buffers, strict=False):
                check(buffer == self._chunks.value(number), f"chunk {number} has wrong bytes")
            count += len(hits)
        return count, elapsed_s


def run(settings: Settings, node_count: int) -> None:
    chunks = Chunks(settings.chunk_mib)
    count = settings.data_mib // settings.chunk_mib
    # The headroom also covers chunks in flight, which cannot be evicted.
    memory_mib = settings.data_mib * 9 // 8 + 2 * _BATCH_CHUNKS * settings.chunk_mib
    with cluster(settings, node_count, memory_mib, "allkeys-lru") as nodes:
        entries = routes(nodes)

        def rate(chunk_count: int, elapsed_s: float) -> str:
            return f"{chunk_count * chunks.size_bytes / 1e6 / elapsed_s:.0f} MB/s"

        def store_and_load(state: str, first: int) -> None:
            for at, (route, node) in enumerate(entries.items()):
                share = range(first + at, first + count, len(entries))
                with (
                    closing(Client(node, chunks, settings.workers)) as client,
                    measured(f"lmcache {state} {route} store", node, nodes) as figures,
                ):
                    figures.append(rate(len(share), client.store(share)))
            for route, node in entries.items():
                with (
                    closing(Client(node, chunks, settings.workers)) as client,
                    measured(f"lmcache {state} {route} load", node, nodes) as figures,
                ):
                    hits, elapsed_s = client.load(range(first, first + count))
                    figures.append(f"{rate(hits, elapsed_s)}, {hits} of {count} chunks")
                # Sampled LRU may evict some of the newest chunks.
                expected = count if state == "free" else count // 2
                check(hits >= expected, f"only {hits} of the newest {count} chunks exist")

        store_and_load("free", 0)
        store_and_load("full", _fill(nodes[0], chunks, count, memory_mib // settings.chunk_mib))


def _fill(node: Node, chunks: Chunks, first: int, capacity: int) -> int:
    """Store chunks until one is evicted, and return the next unused number."""
    with closing(Client(node, chunks)) as client:
        for number in range(first, 2 * capacity):
            client.store([number])
            if int(node.info("evicted_keys")):
                return number + 1
    raise RigError("the cache took twice its limit without evicting")
