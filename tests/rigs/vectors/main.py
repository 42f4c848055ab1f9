"""Recall versus throughput: Cairn's FT.SEARCH and VSIM, Redis's vector sets, and faiss."""

import argparse
import os
import tempfile
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import faiss
import kit
import numpy as np
from kit import Command, Connection, Server

from data import K, load, neighbours, stretched

# Each filter matches every nth vector.
FILTERS = (2, 20, 1000)
PIPELINE = 16
POINT_S = 1.5


class Index:
    """An FT.CREATE index with an approximate vector field."""

    efforts, usual = (1, 3, 5, 10, 40, 160), 10

    def create(self, client: Connection, dimensions: int) -> None:
        field = f"HNSW 8 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC COSINE APPROXIMATE YES"
        client.call(*f"FT.CREATE i SCHEMA t TAG v VECTOR {field}".split())

    def add(self, number: int, vector: np.ndarray) -> Command:
        tags = ",".join(str(nth) for nth in FILTERS if number % nth == 0)
        return ("HSET", number, "t", tags, "v", vector.tobytes())

    def remove(self, number: int) -> Command:
        return ("DEL", number)

    def search(self, client: Connection, effort: int, nth: int, vector: np.ndarray) -> list[bytes]:
        among = f"@t:{{{nth}}}" if nth > 1 else "*"
        query = f"{among}=>[KNN {K} @v $v EF_RUNTIME {effort}]"
        options = ("NOCONTENT", "DIALECT", 2, "PARAMS", 2, "v", vector.tobytes())
        return client.call("FT.SEARCH", "i", query, *options)[1:]


class VectorSet:
    """A vector set with Redis's defaults."""

    efforts, usual = (10, 30, 50, 100, 400), 100

    def create(self, client: Connection, dimensions: int) -> None:
        pass

    def add(self, number: int, vector: np.ndarray) -> Command:
        return ("VADD", "s", "FP32", vector.tobytes(), number, "SETATTR", f'{{"n":{number}}}')

    def remove(self, number: int) -> Command:
        return ("VREM", "s", number)

    def search(self, client: Connection, effort: int, nth: int, vector: np.ndarray) -> list[bytes]:
        among = ("FILTER", f".n % {nth} == 0") if nth > 1 else ()
        return client.call("VSIM", "s", "FP32", vector.tobytes(), "COUNT", K, "EF", effort, *among)


def write(label: str, server: Server, numbers: range, command: Callable[[int], Command]) -> None:
    with kit.bystander(server.port) as reads, server.connect() as client:
        start = time.perf_counter()
        for at in range(0, len(numbers), PIPELINE):
            client.pipeline([command(number) for number in numbers[at : at + PIPELINE]])
        pace = len(numbers) / (time.perf_counter() - start)
    waits = " / ".join(f"{kit.percentile(reads.waits_ms, it):.1f}" for it in (99, 99.9, 100))
    print(f"  {label:35}{pace:8,.0f}/s  another client waits {waits} ms (p99 / p99.9 / longest)")


class Run:
    def __init__(self, args: argparse.Namespace) -> None:
        real = load(args.data)
        self.queries, real = real[: args.queries], real[args.queries :]
        self.count = count = args.count or len(real)
        self.replaced = count // 2 if args.replace else 0
        self.vectors = stretched(real, count + self.replaced)
        self.truth = {n: neighbours(self.vectors[:count], self.queries, n) for n in (1, *FILTERS)}
        mixed = max(0, len(self.vectors) - len(real))
        print(f"{count:,} + {self.replaced:,} vectors of {real.shape[1]}; {mixed:,} are mixtures")

    def point(
        self, label: str, search: Callable[[np.ndarray], Iterable[Any]], truth: list[set[int]]
    ) -> None:
        start, answers = time.perf_counter(), []
        for query in self.queries:
            answers.append(search(query))
            if time.perf_counter() - start > POINT_S and len(answers) >= 30:
                break
        pace = len(answers) / (time.perf_counter() - start)
        pairs = zip(answers, truth, strict=False)
        recall = np.mean([len(set(map(int, found)) & true) / len(true) for found, true in pairs])
        print(f"  {label:23}recall {recall:.3f}{pace:8,.0f}/s")

    def server(self, server: Server, kind: Index | VectorSet, is_cairn: bool) -> None:
        def add(number: int) -> Command:
            return kind.add(number, self.vectors[number])

        def search(vector: np.ndarray, effort: int = kind.usual, nth: int = 1) -> list[bytes]:
            return kind.search(client, effort, nth, vector)

        client = server.connect()
        kind.create(client, self.vectors.shape[1])
        write("inserts", server, range(self.count), add)
        for effort in kind.efforts:
            self.point(f"effort {effort}", partial(search, effort=effort), self.truth[1])
        for nth in FILTERS:
            self.point(f"filter {100 / nth:g} %", partial(search, nth=nth), self.truth[nth])
        if not is_cairn:
            return
        if self.replaced:
            write("deletes", server, range(self.replaced), kind.remove)
            write("inserts", server, range(self.count, len(self.vectors)), add)
            truth = neighbours(self.vectors[self.replaced :], self.queries)
            self.point("half replaced", search, [{self.replaced + n for n in it} for it in truth])
        before = search(self.queries[0])
        killed = time.perf_counter()
        server.kill()
        started = time.perf_counter()
        server.start()
        server.wait_until_ready()
        client = server.connect()
        if search(self.queries[0]) != before:
            raise SystemExit("the answer after kill -9 differs")
        since_ms = [round(1000 * (time.perf_counter() - it)) for it in (killed, started)]
        print("  the same answer {} ms after kill -9, {} ms after the start".format(*since_ms))

    def faiss(self) -> None:
        faiss.omp_set_num_threads(1)
        index, start = faiss.IndexHNSWFlat(self.vectors.shape[1], 16), time.perf_counter()
        index.add(self.vectors[: self.count])
        print(f"  {'inserts':35}{self.count / (time.perf_counter() - start):8,.0f}/s")
        for effort in VectorSet.efforts:
            index.hnsw.efSearch = effort
            self.point(f"effort {effort}", lambda q: index.search(q[None], K)[1][0], self.truth[1])


def main() -> None:
    subjects = ["search", "vsim", "redis", "faiss"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", help="a .npy file, or 'fashion'")
    parser.add_argument("--count", type=int, help="vectors; by default all that there are")
    parser.add_argument("--queries", type=int, default=300)
    parser.add_argument("--replace", action="store_true", help="replace half of Cairn's vectors")
    parser.add_argument("--only", nargs="+", choices=subjects, default=subjects)
    parser.add_argument("--dir", default="/dev/shm")
    parser.add_argument("--flags", default="", help="further options of cairn")
    args = parser.parse_args()
    run = Run(args)
    cairn = {"memory": (512 << 20) + 3 * run.vectors.nbytes, **kit.parse_options(args.flags)}
    redis = partial(kit.Redis, program=os.environ.get("REDIS_BIN", "redis-server"))
    for subject in args.only:
        print(subject)
        if subject == "faiss":
            run.faiss()
            continue
        make = redis if subject == "redis" else partial(kit.Node, options=cairn)
        with tempfile.TemporaryDirectory(dir=args.dir) as top, make(Path(top, "data")) as server:
            run.server(server, Index() if subject == "search" else VectorSet(), subject != "redis")


if __name__ == "__main__":
    main()
