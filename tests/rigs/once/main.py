"""Tests exactly-once execution during leader crashes, partitions, pauses and key migration."""

from __future__ import annotations

import argparse
import logging
import os
import shutil
import sys
import tempfile
import time
from collections import Counter, defaultdict
from pathlib import Path
from random import Random, randrange

from kit import RigError, until

from clients import PythonClient, RustClients, Tally, ending, hurry, spread
from cluster import Cluster, Node
from model import SUM

CLIENTS = 50
FAULTS = {
    "killed": (Node.kill, Node.start),
    "cut off": (Node.cut, Node.rejoin),
    "paused": (Node.pause, Node.resume),
}
FAULTS_PER_SHARD = 8
# A few faults outlast the ten-second timeout for replies between nodes.
FAULTS_PER_LONG_ONE, LONG_FAULT_S = 25, 12
# After ten seconds without a leader, a node returns CLUSTERDOWN.
CUT_OFF_MAX_S = 7
# Static keys that make a migration last until the next fault.
BALLAST = [f"ballast:{number}" for number in range(2000)]


class Rig:
    def __init__(self, seed: int, cluster: Cluster, *, is_short: bool) -> None:
        self._random, self._faults, self._shards = Random(seed), Counter[str](), 1
        self._cluster = cluster
        cluster.nodes[0].call("MSET", *(word for key in BALLAST for word in (key, key * 20)))
        self._rust: list[RustClients] = []
        if not is_short:
            self._rust += [RustClients("redis-rs", 5, [node]) for node in cluster.survivors]
            self._rust += [RustClients("cairn", 5, cluster.nodes[::way]) for way in (1, -1)]
        self._python: list[PythonClient] = []
        for number in range(CLIENTS - 5 * len(self._rust)):
            library = ("redis-py", "cairn-kv", "cairn-kv-asyncio")[number % 3]
            nodes = cluster.survivors if library == "redis-py" else cluster.nodes
            self._python.append(PythonClient(library, number, nodes, seed))

    def fault(self, number: int, *, adds_shard: bool) -> None:
        self._await_progress()
        kind, node = self._choose()
        if adds_shard:
            self._shards += 1
            order = ("CAIRN.CLUSTER", "SHARDS", self._shards)
            self._cluster.until("another shard", lambda: self._cluster.nodes[0].call(*order))
            time.sleep(self._random.uniform(0, 0.5))
        seconds = self._random.uniform(1, 1.8) if number % FAULTS_PER_LONG_ONE else LONG_FAULT_S
        seconds = min(seconds, CUT_OFF_MAX_S) if kind == "cut off" else seconds
        begin, end = FAULTS[kind]
        is_moving = self._cluster.status()["is_moving"]
        hurry.set()
        time.sleep(self._random.uniform(0.02, 0.1))
        begin(node)
        hurry.clear()
        self._faults.update({kind: 1, "while keys moved": int(is_moving)})
        logging.info(f"fault {number}: {node.name} is {kind} for {seconds:.1f} s")
        time.sleep(seconds)
        end(node)

    def judge(self) -> bool:
        self._await_progress()
        self._cluster.until("the last move", lambda: len(self._cluster.leaders()) >= self._shards)
        ending.set()
        tallies: dict[str, list[Tally]] = defaultdict(list)
        for client in [*self._python, *self._rust]:
            tallies[client.library].append(client.finish())
        print(", ".join(f"{count} {kind}" for kind, count in sorted(self._faults.items())))
        are_well = [_report(library, some) for library, some in tallies.items()]
        node, added = self._cluster.nodes[0], sum(client.model.added for client in self._python)
        total, kept = int(node.call("GET", SUM) or 0), node.call("EXISTS", *BALLAST)
        print(f"the common sum is {total} of {added}")
        print(f"{self._shards} shards have {kept} of {len(BALLAST)} keys that never change")
        return all(are_well) and (total, kept) == (added, len(BALLAST))

    def _choose(self) -> tuple[str, Node]:
        """Choose the least-used fault that applies to some leader, and its target."""
        leaders = self._cluster.leaders()
        if len(leaders) > 1:
            spread.set()
        victims = dict.fromkeys(FAULTS, leaders)
        victims["killed"] = [node for node in leaders if node not in self._cluster.survivors]
        kind = min((kind for kind in FAULTS if victims[kind]), key=self._faults.__getitem__)
        return kind, self._random.choice(victims[kind])

    def _await_progress(self) -> None:
        """Wait for client progress, since back-to-back faults would add up to an outage."""
        before = [(client.tally, client.tally.operations) for client in self._python]
        hurry.set()
        hurry.clear()
        until("a reply to each client", lambda: all(one.operations > n for one, n in before))


def _report(library: str, tallies: list[Tally]) -> bool:
    errors, wrong = sum(one.errors for one in tallies), sum(one.wrong for one in tallies)
    print(
        f"{library}: {sum(one.operations for one in tallies)} requests, {errors} errors, "
        f"{wrong} wrong replies, longest wait {max(one.longest_wait_ms for one in tallies)} ms"
    )
    return errors == wrong == 0 and all(one.operations for one in tallies)


def main() -> None:
    parser = argparse.ArgumentParser("tests/rigs/once/run", description=__doc__)
    parser.add_argument("--faults", type=int, help="200, or 3 with --short")
    parser.add_argument("--seed", type=int, default=os.getenv("CAIRN_SEED_FROM", randrange(10**6)))
    parser.add_argument("--short", action="store_true", help="three nodes, and no Rust clients")
    given = parser.parse_args()
    faults = (3 if given.short else 200) if given.faults is None else given.faults
    logs = Path(tempfile.mkdtemp(prefix="cairn-once-"))
    logging.basicConfig(stream=sys.stdout, level="INFO", format="%(asctime)s %(message)s")
    print(f"seed {given.seed}")
    try:
        with Cluster(3 if given.short else 4, logs) as cluster:
            rig = Rig(given.seed, cluster, is_short=given.short)
            for number in range(1, faults + 1):
                rig.fault(number, adds_shard=number % FAULTS_PER_SHARD == (1 if given.short else 5))
            if not rig.judge():
                raise RigError("a client saw an error, or a command did not count once")
    except RigError as error:
        sys.exit(f"FAILED with seed {given.seed}: {error}. The nodes' logs are in {logs}.")
    shutil.rmtree(logs)
    print("each command counted once")


if __name__ == "__main__":
    main()
