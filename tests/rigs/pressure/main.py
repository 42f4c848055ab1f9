"""Runs the scenarios. See README.md."""

from __future__ import annotations

import argparse
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import clients
from cluster import MIB, Cluster, RigError, empty_image, program, ram_bytes, started
from resp import PASSWORD, Connection, ErrorReply


@dataclass(frozen=True)
class Scenario:
    shards: int
    policy: str
    has_multi_key: bool


SCENARIOS = {
    "backup": Scenario(1, "allkeys-lru", has_multi_key=False),
    "sharded-backup": Scenario(6, "allkeys-lru", has_multi_key=False),
    "cache": Scenario(4, "allkeys-lru", has_multi_key=True),
    "store": Scenario(4, "noeviction", has_multi_key=True),
}
SHORT_SCENARIOS = ["cache", "store"]
# These take their keys like EVAL, or talk to another server.
UNSENT = {"eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro", "migrate"}


def check_coverage(cluster: Cluster) -> None:
    missing = {
        name.decode()
        for name, _, flags, first, last, *_ in cluster.nodes[0].call("COMMAND")
        if (first != last or "movablekeys" in flags) and "pubsub" not in flags
    }
    if missing := missing - clients.NAMES - UNSENT:
        raise RigError(f"clients.py has no template for {sorted(missing)}")


def fill(cluster: Cluster, scenario: Scenario, rng: random.Random) -> None:
    """Writes until the cluster evicts or refuses. The source keys end up as the newest."""
    node = cluster.nodes[0]
    with Connection(node.port) as connection:

        def write_sources() -> None:
            for command in clients.sources(rng) if scenario.has_multi_key else []:
                if isinstance(reply := connection.call(*command), ErrorReply):
                    raise RigError(f"{command[0]!s} failed: {reply}")

        if scenario.policy == "noeviction":
            write_sources()
        while not any(int(node.info("evicted_keys") or 0) for node in cluster.nodes):
            replies = [connection.call(*clients.filler(rng)[0]) for _ in range(50)]
            if any(isinstance(it, ErrorReply) and it.code == "OOM" for it in replies):
                return
        write_sources()


@contextmanager
def uploader(port: int) -> Iterator[None]:
    env = {name: value for name, value in os.environ.items() if not name.startswith("CAIRN_")}
    with tempfile.TemporaryDirectory(prefix="cairn-pressure-") as repository:
        words = [program(), "backup", "--follow", f"--to={repository}", f"--port={port}", "--quiet"]
        process = subprocess.Popen(words, env=env | {"CAIRN_REQUIREPASS": PASSWORD})
        try:
            yield
        finally:
            process.kill()
            process.wait()


def check_recovery(cluster: Cluster) -> None:
    """No lock is left, the backup catches up, and the cluster can be emptied and written."""
    first, ended_s = cluster.nodes[0], time.monotonic()
    cluster.until(
        "the locks to be released",
        lambda: all(node.info("prepared_transactions") == "0" for node in cluster.nodes),
    )
    cluster.until(
        "all keys to be readable",
        lambda: not isinstance(first.call("EXISTS", *clients.all_keys()), ErrorReply),
    )
    cluster.until(
        "a restore point after the load",
        lambda: 0 <= float(first.info("backup_age_seconds") or -1) < time.monotonic() - ended_s,
    )
    cluster.until("FLUSHALL", lambda: first.call("FLUSHALL") == "OK")
    cluster.until("writes", lambda: cluster.is_settled(1))


def apply_load(cluster: Cluster, scenario: Scenario, options: argparse.Namespace) -> None:
    load = clients.Load(options.seed, [node.port for node in cluster.nodes])
    try:
        load.add(1 if scenario.has_multi_key else 6, clients.filler)
        if scenario.has_multi_key:
            load.add(options.clients, clients.multi_key)
            load.add_unread(options.unread_clients)
        with uploader(cluster.nodes[0].port):
            end_s = time.monotonic() + options.seconds
            while time.monotonic() < end_s:
                cluster.check_running()
                time.sleep(0.1)
            load.stop()
            cluster.until("the last replies", load.has_ended)
            check_recovery(cluster)
    finally:
        load.stop()
        for outcome, count in load.outcomes.copy().most_common():
            example = "" if outcome == "ok" else load.examples[outcome][:160]
            print(f"  {count:6} {outcome:12} {example}")
    if not load.outcomes["ok"]:
        raise RigError("no request succeeded")


def run(image: str, name: str, options: argparse.Namespace) -> None:
    scenario, memory_bytes = SCENARIOS[name], options.memory_mib * MIB
    ram = ram_bytes(memory_bytes, scenario.shards)
    print(f"{name}: --memory {options.memory_mib}mb in containers of {ram // MIB} MiB")
    with started(
        image, options.port, memory_bytes, ram, scenario.shards, scenario.policy
    ) as cluster:
        try:
            cluster.until("the cluster to start", lambda: cluster.is_settled(scenario.shards))
            check_coverage(cluster)
            fill(cluster, scenario, random.Random(options.seed))
            apply_load(cluster, scenario, options)
            if any("panicked" in node.log() for node in cluster.nodes):
                raise RigError("a node has panicked")
        except (RigError, OSError):
            for node in cluster.nodes:
                print(f"--- port {node.port}", *node.log().splitlines()[-15:], sep="\n")
            cluster.check_running()
            raise
        finally:
            peaks = ("{} + {}".format(*(n // MIB for n in it.peak_bytes)) for it in cluster.nodes)
            print(f"  peak MiB, process + tmpfs: {', '.join(peaks)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=", ".join(SCENARIOS))
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--clients", type=int, default=48)
    parser.add_argument("--unread-clients", type=int, default=12)
    parser.add_argument("--memory-mib", type=int, default=64)
    parser.add_argument("--port", type=int, default=22100)
    if parser.parse_args().short:
        parser.set_defaults(seed=1, seconds=5)
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenarios: {', '.join(unknown)}")
    # Unwind, so that the containers are removed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed {options.seed}")
    try:
        with empty_image() as image:
            for name in options.scenarios or (SHORT_SCENARIOS if options.short else SCENARIOS):
                run(image, name, options)
    except RigError as error:
        sys.exit(f"FAILED with seed {options.seed}: {error}")
    print("no node was killed, and no lock is left")


if __name__ == "__main__":
    main()
