"""Compares pipelined SET per CPU second on six sharded nodes with three that have one shard."""

import statistics
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import kit

from timeline import add_nodes, fill, follow

REQUESTS = 600_000
ROUNDS = 5
LOAD = f"redis-benchmark -q -t set -d 100 -r 100000 -P 16 -c 50 -n {REQUESTS}"


def with_direct_port(directory: Path, options: kit.Options, **arguments: Any) -> kit.Node:
    return kit.Node(directory, {**options, "direct-port": kit.free_ports()[0]}, **arguments)


def rate(nodes: list[kit.Node], *words: object) -> float:
    before = sum(kit.cpu_seconds(node.pid) for node in nodes)
    subprocess.run([*LOAD.split(), *map(str, words)], check=True, capture_output=True, timeout=300)
    return REQUESTS / (sum(kit.cpu_seconds(node.pid) for node in nodes) - before)


def main() -> None:
    with ExitStack() as stack:

        def start() -> kit.Cluster:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
            cluster = kit.Cluster(directory, 3, {"memory": "96mb"}, node=with_direct_port)
            return stack.enter_context(cluster)

        three, six = start(), start()
        # Full nodes make `auto` choose the shards, and a fixed number keeps them.
        fill(six.leader(), "old")
        add_nodes(six, with_direct_port)
        follow(six)
        shards = len(six.status()["shards"]) - 1
        six.leader().call("CAIRN.CLUSTER", "SHARDS", shards)
        six.leader().call("FLUSHALL")
        direct_port = six.nodes[0].options["direct-port"]
        loads = {
            "three nodes, one shard": lambda: rate(three.nodes, "-p", three.leader().port),
            f"six, {shards} shards, cluster client": lambda: rate(
                six.nodes, "-p", direct_port, "--cluster"
            ),
            f"six, {shards} shards, plain client": lambda: rate(six.nodes, "-p", six.nodes[0].port),
        }
        rounds = [[load() for load in loads.values()] for _ in range(1 + ROUNDS)][1:]
        kit.check(not three.status()["shards"][1:], "three nodes were sharded")
    for at, name in enumerate(loads):
        ratios = sorted(rates[at] / rates[0] for rates in rounds)
        print(
            f"{name}: {statistics.median(rates[at] for rates in rounds) / 1000:.1f}k a CPU second, "
            f"ratio {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        )


if __name__ == "__main__":
    main()
