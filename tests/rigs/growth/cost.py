"""Compares pipelined SET per CPU second on six sharded nodes with three that have one shard."""

import statistics
import subprocess
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import kit

from timeline import add_nodes, fill, follow

REQUESTS = 400_000
# A plain client of several shards is slow.
PLAIN_REQUESTS = 60_000
ROUNDS = 5
KEYS = 100_000
LOAD = "redis-benchmark -q -t set -d 100 -P 16 -c 50"


def with_direct_port(directory: Path, options: kit.Options, **arguments: Any) -> kit.Node:
    return kit.Node(directory, {**options, "direct-port": kit.free_ports()[0]}, **arguments)


def rate(nodes: list[kit.Node], requests: int, *words: object) -> float:
    before = sum(kit.cpu_seconds(node.pid) for node in nodes)
    command = [*LOAD.split(), *map(str, ("-n", requests, *words))]
    subprocess.run(command, check=True, capture_output=True, timeout=300)
    return requests / (sum(kit.cpu_seconds(node.pid) for node in nodes) - before)


def fix_shards(cluster: kit.Cluster) -> int:
    """Keep the shards that `auto` has chosen, delete the data, and return their number."""
    follow(cluster)
    shards = len(cluster.status()["shards"]) - 1
    cluster.leader().call("CAIRN.CLUSTER", "SHARDS", shards)
    cluster.leader().call("FLUSHALL")
    return shards


def main() -> None:
    with ExitStack() as stack:

        def start(nodes: int) -> kit.Cluster:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
            options = {"memory": "96mb", "replicas": 3}
            return stack.enter_context(
                kit.Cluster(directory, nodes, options, node=with_direct_port)
            )

        three, six, grown = start(3), start(6), start(3)
        plain = (REQUESTS, "-r", KEYS, "-p", three.leader().port)
        loads = {"three nodes, one shard": partial(rate, three.nodes, *plain)}
        fill(six.leader(), "old", keys_max=75_000)
        fill(grown.leader(), "old")
        add_nodes(grown, with_direct_port)
        for name, cluster in {"six": six, "three full and three new": grown}.items():
            shards, first = fix_shards(cluster), cluster.nodes[0]
            # A cluster client draws this many keys for each shard.
            keys, port = KEYS // shards, first.options["direct-port"]
            direct = (REQUESTS, "-r", keys, "-p", port, "--cluster")
            plain = (PLAIN_REQUESTS, "-r", KEYS, "-p", first.port)
            for client, words in {"cluster": direct, "plain": plain}.items():
                loads[f"{name}, {shards} shards, {client} client"] = partial(
                    rate, cluster.nodes, *words
                )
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
