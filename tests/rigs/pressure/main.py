"""Runs the scenarios. See README.md."""

from __future__ import annotations

import argparse
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import kit
from kit import Cluster, ReplyError, RigError

import clients

MIB = 1 << 20
PASSWORD = "the-password-of-a-rig-on-loopback"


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


def ram_bytes(memory_bytes: int, shards: int) -> int:
    """The formula of docs/operations/sizing.md."""
    for_shards_mib = 0 if shards == 1 else 32 + 3 * max(0, shards - 8)
    return memory_bytes * 5 // 4 + (64 + for_shards_mib) * MIB


@contextmanager
def peaks_printed(nodes: list[kit.Container]) -> Iterator[None]:
    """Prints each node's anonymous memory and tmpfs at the moment of their largest sum."""
    peaks, is_over = dict.fromkeys(nodes, (0, 0)), threading.Event()

    def sample() -> None:
        while not is_over.wait(0.05):
            for node in nodes:
                with suppress(OSError):
                    peaks[node] = max(peaks[node], node.memory_bytes(), key=sum)

    threading.Thread(target=sample, daemon=True).start()
    try:
        yield
    finally:
        is_over.set()
        figures = (f"{own // MIB} + {tmpfs // MIB}" for own, tmpfs in peaks.values())
        print(f"  peak MiB, process + tmpfs: {', '.join(figures)}")


def check_coverage(cluster: Cluster) -> None:
    missing = {
        name.decode()
        for name, _, flags, first, last, *_ in cluster.nodes[0].call("COMMAND")
        if (first != last or b"movablekeys" in flags) and b"pubsub" not in flags
    }
    if missing := missing - clients.NAMES - UNSENT:
        raise RigError(f"clients.py has no template for {sorted(missing)}")


def fill(cluster: Cluster, scenario: Scenario, rng: random.Random) -> None:
    """Writes until the cluster evicts or refuses. The source keys end up as the newest."""
    with cluster.nodes[0].connect() as connection:

        def write_sources() -> None:
            for command in clients.sources(rng) if scenario.has_multi_key else []:
                connection.call(*command)

        if scenario.policy == "noeviction":
            write_sources()
        while not any(int(node.info("evicted_keys") or 0) for node in cluster.nodes):
            replies = [connection.pipeline(clients.filler(rng), raises=False)[0] for _ in range(50)]
            if any(isinstance(it, ReplyError) and it.code == "OOM" for it in replies):
                return
        write_sources()


@contextmanager
def uploader(node: kit.Node) -> Iterator[None]:
    env = kit.clean_environment() | {"CAIRN_REQUIREPASS": PASSWORD}
    with tempfile.TemporaryDirectory(prefix="cairn-pressure-") as repository:
        words = ["backup", "--follow", f"--to={repository}", f"--port={node.port}", "--quiet"]
        process = subprocess.Popen([node.program, *words], env=env)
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
    cluster.until("all keys to be readable", lambda: first.call("EXISTS", *clients.all_keys()) >= 0)
    cluster.until(
        "a restore point after the load",
        lambda: 0 <= float(first.info("backup_age_seconds") or -1) < time.monotonic() - ended_s,
    )
    cluster.until("FLUSHALL", lambda: first.call("FLUSHALL"))
    cluster.until("writes", lambda: all(node.call("SET", "ready", 1) for node in cluster.nodes))


def apply_load(cluster: Cluster, scenario: Scenario, options: argparse.Namespace) -> None:
    load = clients.Load(options.seed, cluster.nodes)
    try:
        load.add(1 if scenario.has_multi_key else 6, clients.filler)
        if scenario.has_multi_key:
            load.add(options.clients, clients.multi_key)
            load.add_unread(options.unread_clients)
        with uploader(cluster.nodes[0]):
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


def run(name: str, options: argparse.Namespace) -> None:
    scenario, memory_bytes = SCENARIOS[name], options.memory_mib * MIB
    ram = ram_bytes(memory_bytes, scenario.shards)
    print(f"{name}: --memory {options.memory_mib}mb in containers of {ram // MIB} MiB")
    flags = {"unixsocket": "no", "requirepass": PASSWORD, "memory": memory_bytes}
    flags |= {"shards": scenario.shards, "maxmemory-policy": scenario.policy}
    # Dozens of client threads must not starve a node into losing its leadership.
    limits = {"ram_bytes": ram, "tmpfs_bytes": ram + 24 * MIB, "cpu_weight": 4}
    with (
        tempfile.TemporaryDirectory(prefix="cairn-pressure-") as directory,
        Cluster(Path(directory), 3, flags, node=kit.Container, **limits) as cluster,
        peaks_printed(cluster.nodes),
    ):
        try:
            check_coverage(cluster)
            fill(cluster, scenario, random.Random(options.seed))
            apply_load(cluster, scenario, options)
        finally:
            # A killed node explains any other failure.
            cluster.check_running()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=", ".join(SCENARIOS))
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--clients", type=int, default=48)
    parser.add_argument("--unread-clients", type=int, default=12)
    parser.add_argument("--memory-mib", type=int, default=64)
    if parser.parse_args().short:
        parser.set_defaults(seed=1, seconds=5)
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenarios: {', '.join(unknown)}")
    # Unwind, so that the containers are removed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed {options.seed}")
    try:
        for name in options.scenarios or (SHORT_SCENARIOS if options.short else SCENARIOS):
            run(name, options)
    except RigError as error:
        sys.exit(f"FAILED with seed {options.seed}: {error}")
    print("no node was killed, and no lock is left")


if __name__ == "__main__":
    main()
