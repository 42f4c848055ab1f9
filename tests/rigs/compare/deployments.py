"""The servers of one setup, and the CPU time and RAM that they use."""

import json
import re
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import kit

UNAVAILABLE = (OSError, kit.ReplyError)


@dataclass(frozen=True)
class Program:
    label: str
    path: str
    version: str
    is_cairn: bool


@dataclass(frozen=True)
class Setup:
    program: Program
    # Cairn's --durability, or a peer's appendfsync. Without it, a peer has no AOF.
    sync: str = ""
    on_disk: bool = False
    nodes: int = 1
    shards: int = 1
    memory_mb: int = 1024
    policy: str = "noeviction"
    password: str = ""
    keeps_order: bool = True
    has_console: bool = False

    @property
    def is_logged(self) -> bool:
        return self.program.is_cairn or bool(self.sync)


def _cairn_nodes(setup: Setup, directory: Path) -> list[kit.Server]:
    options: dict[str, object] = {
        "memory": f"{setup.memory_mb}mb",
        "maxmemory-policy": setup.policy,
        "durability": setup.sync or "always",
        "shards": setup.shards,
        "unixsocket": "no",
        "atomic-multi-key": "yes" if setup.keeps_order else "no",
    }
    if setup.password:
        options["requirepass"] = setup.password
    return [*kit.Cluster(directory, setup.nodes, options, program=setup.program.path).nodes]


def _peer_nodes(setup: Setup, directory: Path) -> list[kit.Server]:
    options: dict[str, object] = {"repl-diskless-sync-delay": 0}
    if setup.policy != "noeviction":
        options |= {"maxmemory": f"{setup.memory_mb}mb", "maxmemory-policy": setup.policy}
    if setup.sync:
        options |= {"appendonly": "yes", "appendfsync": setup.sync}
    nodes: list[kit.Server] = []
    for number in range(setup.nodes):
        nodes.append(kit.Redis(directory / f"node{number}", options, program=setup.program.path))
        options["replicaof"] = f"{kit.HOST} {nodes[0].port}"
    return nodes


class Deployment:
    """A standalone node, a Cairn cluster, or a peer with its replicas."""

    def __init__(self, setup: Setup, directory: Path) -> None:
        self.setup, self.directory = setup, directory
        self.nodes = (_cairn_nodes if setup.program.is_cairn else _peer_nodes)(setup, directory)
        # All servers get the same sequence of seeds, and so the same keys.
        self.loads_started = 0
        if setup.has_console:
            node = self.nodes[0]
            assert isinstance(node, kit.Node)
            self.http_port = node.options["http-port"] = kit.free_ports()[0]

    def tool(self, *words: object) -> list[str]:
        """Return the command line of one of Cairn's subcommands."""
        return [self.setup.program.path, *map(str, words)]

    def run_tool(self, *words: object) -> None:
        done = subprocess.run(self.tool(*words), env=kit.clean_environment(), capture_output=True)
        kit.check(done.returncode == 0, f"cairn {words[0]}: {done.stderr.decode()}")

    def leader(self) -> kit.Server:
        """Return the leader of the first shard."""

        def find() -> kit.Server | None:
            return next((it for it in self.nodes if it.info("role") == "master"), None)

        return self.nodes[0] if len(self.nodes) == 1 else kit.until("a leader", find, UNAVAILABLE)

    def entry_ports(self) -> list[int]:
        """Return the leader's port, or all ports if there are several shards."""
        return [node.port for node in (self.nodes if self.setup.shards > 1 else [self.leader()])]

    def call(self, *words: str | float) -> Any:
        return self.leader().call(*words)

    def number(self, field: str) -> int:
        return int(self.leader().info(field))

    def wait_until_ready(self) -> None:
        def serves() -> bool:
            self.call("SET", "ready", 1)
            return all(node.call("GET", "ready") for node in self.nodes)

        kit.until("the first write", serves, UNAVAILABLE)
        if self.setup.program.is_cairn:
            self.wait_for_shards(self.setup.shards)
        else:
            replicas = self.setup.nodes - 1
            kit.until("the replicas", lambda: self.call("WAIT", replicas, 100) == replicas)

    def wait_for_shards(self, count: int) -> None:
        """Wait until the shards have all their replicas, and each node leads its share."""

        def is_balanced() -> bool:
            status, nodes = json.loads(self.call("CAIRN.CLUSTER", "STATUS")), self.setup.nodes
            shards = [shard for shard in status["shards"] if shard["slots"]]
            led = Counter(shard["leader"] for shard in shards)
            return (
                not status["is_moving"]
                and [len(shard["voters"]) for shard in shards] == [nodes] * count
                and None not in led
                and len(led) == min(nodes, count)
                and min(led.values()) >= count // nodes
            )

        kit.until(f"{count} balanced shards", is_balanced, UNAVAILABLE, interval_s=0.1)

    def cpu_seconds(self) -> float:
        return sum(kit.cpu_seconds(node.pid) for node in self.nodes)

    def ram_bytes(self) -> int:
        """Return the anonymous memory and the size of the files, which must be on tmpfs."""
        statuses = "".join(Path(f"/proc/{it.pid}/status").read_text() for it in self.nodes)
        anonymous = sum(map(int, re.findall(r"RssAnon:\s*(\d+) kB", statuses))) << 10
        return anonymous + sum(file.stat().st_blocks * 512 for file in self.directory.rglob("*"))

    def wait_until_idle(self) -> None:
        """Let deferred work finish, so that it counts for this server and slows no other."""

        def is_rewriting(node: kit.Server) -> bool:
            return bool(re.search(rb"aof_rewrite_(in_progress|scheduled):1", node.call("INFO")))

        if self.setup.sync and not self.setup.program.is_cairn:
            kit.until("an AOF rewrite", lambda: not any(map(is_rewriting, self.nodes)))
        interval_s = 0.02
        for _ in range(50):
            before = self.cpu_seconds()
            time.sleep(interval_s)
            if self.cpu_seconds() - before < len(self.nodes) * interval_s / 10:
                return


@contextmanager
def running(setups: list[Setup], memory_dir: Path, disk_dir: Path) -> Iterator[list[Deployment]]:
    with ExitStack() as cleanup:
        servers = []
        for setup in setups:
            parent = disk_dir if setup.on_disk else memory_dir
            own = cleanup.enter_context(TemporaryDirectory(prefix="cairn-compare-", dir=parent))
            servers.append(Deployment(setup, Path(own)))
            for node in servers[-1].nodes:
                cleanup.callback(node.close)
                node.start()
        for server in servers:
            server.wait_until_ready()
        yield servers
