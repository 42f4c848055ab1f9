"""Adds three nodes to three full ones, and prints where the time goes."""

import argparse
import itertools
import math
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import kit

VALUE = b"v" * 1000
BATCH_KEYS = 1000
# New writes fit once so many different keys in a row are accepted.
PROBE_KEYS = 200
POLL_S = 0.1
TIMEOUT_S = 900

MILESTONES: dict[str, Callable[[Any], bool]] = {
    "the first new node has the data": lambda it: len(it["shards"][0]["voters"]) > 3,
    "all new nodes are members": lambda it: len(it["shards"][0]["voters"]) == 6,
    "shards are planned": lambda it: len(it["shards"]) > 1,
    "keys start to move": lambda it: any(shard["slots_held"] for shard in it["shards"][1:]),
    "all keys have moved": lambda it: not it["shards"][0]["slots_held"],
    "all nodes have their share": lambda it: (
        len(it["shards"]) > 1
        and all(node["replicas"] > 1 for node in it["nodes"])
        and len(it["nodes"]) == 6
        and not (it["is_moving"] or it["remaining_bytes"])
    ),
}


def fill(node: kit.Node, prefix: str, keys_max: float = math.inf) -> int:
    """Write until the first refusal or `keys_max`, and return the number of keys."""
    keys = 0
    with kit.Connection(node.port) as connection:
        while True:
            batch = [("SET", f"{prefix}:{keys + at}", VALUE) for at in range(BATCH_KEYS)]
            accepted = connection.pipeline(batch, raises=False).count(b"OK")
            keys += accepted
            if accepted < BATCH_KEYS or keys >= keys_max:
                return keys


def add_nodes(cluster: kit.Cluster, make: Callable[..., kit.Node] = kit.Node) -> None:
    first = cluster.nodes[0]
    for number in (4, 5, 6):
        [port], directory = kit.free_ports(), first.directory.with_name(f"node{number}")
        own = {"dir": directory, "port": port, "peer-port": port, "expect": 0}
        options = {**first.options, **own, "client-advertise": f"{kit.HOST}:{port}"}
        cluster.nodes.append(make(directory, options, port=port))
        cluster.nodes[-1].start()


class Writer(threading.Thread):
    """Sets new keys one by one, and notes when they fit and the longest wait."""

    def __init__(self, node: kit.Node) -> None:
        super().__init__(daemon=True)
        self._node, self.stop = node, threading.Event()
        self.fit_at, self.refused_at, self.keys, self.longest_s = 0.0, 0.0, 0, 0.0

    def run(self) -> None:
        streak, since = 0, 0.0
        with kit.Connection(self._node.port) as connection:
            for number in itertools.takewhile(
                lambda _: not self.stop.wait(0.002), itertools.count()
            ):
                start = time.monotonic()
                [reply] = connection.pipeline([("SET", f"new:{number}", VALUE)], raises=False)
                self.longest_s = max(self.longest_s, time.monotonic() - start)
                if reply != b"OK":
                    kit.check(reply.code == "OOM", f"a write failed: {reply}")
                    streak, self.refused_at = 0, start
                    continue
                streak, since, self.keys = streak + 1, since if streak else start, self.keys + 1
                if streak == PROBE_KEYS and not self.fit_at:
                    self.fit_at = since


def follow(cluster: kit.Cluster) -> tuple[dict[str, float], list[tuple[float, int, Any]]]:
    """Return the time of each milestone, and the estimates."""
    reached: dict[str, float] = {}
    estimates, deadline = [], time.monotonic() + TIMEOUT_S
    while len(reached) < len(MILESTONES):
        kit.check(time.monotonic() < deadline, f"no end after {TIMEOUT_S} s: {reached}")
        status, now = cluster.status(), time.monotonic()
        reached |= {
            it: now for it, test in MILESTONES.items() if it not in reached and test(status)
        }
        if "all new nodes are members" in reached and not status["is_auto"]:
            # A cluster of an earlier release needs this.
            cluster.nodes[0].call("CAIRN.CLUSTER", "SHARDS", "auto")
        if "shards are planned" in reached and "all keys have moved" not in reached:
            estimates.append((now, status["remaining_bytes"], status["seconds_left"]))
        time.sleep(POLL_S)
    return reached, estimates


def measure(directory: Path, memory: str, options: kit.Options) -> None:
    with kit.Cluster(directory, 3, {"memory": memory, **options}) as cluster:
        first = cluster.leader()
        with kit.bystander(first.port) as reads:
            keys = fill(first, "old")
            writer = Writer(first)
            writer.start()
            start = time.monotonic()
            add_nodes(cluster)
            reached, estimates = follow(cluster)
            end = reached["all keys have moved"]
            cluster.until("writes that fit", lambda: writer.fit_at)
            writer.stop.set()
            writer.join()
        kit.check(first.call("DBSIZE") == keys + writer.keys, "keys were lost")
        print(
            f"{keys:,} keys of {len(VALUE):,} bytes, {len(cluster.status()['shards']) - 1} shards"
        )
    reached |= {"new writes fit": writer.fit_at, "the last refusal": writer.refused_at}
    for name, at in sorted(reached.items(), key=lambda it: it[1]):
        print(f"{at - start:7.1f} s  {name}")
    read_ms = max(1e3 * (until - since) for since, until in reads.spans if since > start)
    print(f"longest wait: {1e3 * writer.longest_s:.0f} ms for SET, {read_ms:.0f} ms for GET")
    tenth_bytes = 0.9 * max(left for _, left, _ in estimates)
    # An estimate is in whole seconds, so the last ones say little.
    later = [it for it in estimates if 0 < it[1] <= tenth_bytes and end - it[0] >= 1]
    ratios = [(seconds or 0) / (end - at) for at, _, seconds in later]
    if ratios:
        print(
            f"estimate / time left, after the first tenth: {min(ratios):.2f} to {max(ratios):.2f}"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--memory", default="1gb", help="of each node")
    parser.add_argument("--dir", default="/dev/shm")
    parser.add_argument("--options", type=kit.parse_options, default={}, help="for all nodes")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=arguments.dir) as directory:
        measure(Path(directory), arguments.memory, arguments.options)


if __name__ == "__main__":
    main()
