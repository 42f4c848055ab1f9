"""Nodes in network namespaces. One bridge joins them to each other, and another to the clients."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Any

import kit

_CLIENTS, _PEERS = "10.1.0", "10.2.0"


def _run(line: str) -> None:
    subprocess.run(line.split(), check=True)


class Node(kit.Node):
    def __init__(self, directory: Path, options: kit.Options, host: str, **arguments: Any) -> None:
        """`host` is its address among the peers."""
        name, for_clients = directory.name, host.replace(_PEERS, _CLIENTS)
        self.address = f"{for_clients}:6379"
        _run(f"ip netns add {name}")
        _run(f"ip -n {name} link set lo up")
        for bridge, address in (("clients", for_clients), ("peers", host)):
            _run(f"ip link add {name}-{bridge} type veth peer name {bridge} netns {name}")
            _run(f"ip link set {name}-{bridge} master {bridge} up")
            _run(f"ip -n {name} addr add {address}/24 dev {bridge}")
            _run(f"ip -n {name} link set dev {bridge} up")
        own = {
            "dir": f"/run/netns/{name}-data",
            "bind": f"{host} {for_clients}",
            "client-advertise": self.address,
        }
        within = ["ip", "netns", "exec", name]
        super().__init__(
            directory, {**options, **own}, host=for_clients, within=within, **arguments
        )

    def cut(self) -> None:
        _run(f"ip link set {self.name}-peers nomaster")

    def rejoin(self) -> None:
        _run(f"ip link set {self.name}-peers master peers")


class Cluster(kit.Cluster):
    nodes: list[Node]

    def __init__(self, count: int, logs: Path) -> None:
        kit.check(os.getpid() == 1, "start tests/rigs/once/run, which gives the rig its namespaces")
        # This private mount has the names of the namespaces, and the nodes' data.
        _run("mount --mkdir -t tmpfs rig /run/netns")
        for bridge in ("clients", "peers"):
            _run(f"ip link add name {bridge} up type bridge")
        _run(f"ip addr add {_CLIENTS}.254/24 dev clients")
        _run("ip link set lo up")
        options = {"protected-mode": "no", "memory": "2gb", "io-threads": 1}
        hosts = [f"{_PEERS}.{number + 1}" for number in range(count)]
        super().__init__(logs, count, options, node=Node, hosts=hosts)
        self.survivors = self.nodes[:-2]

    def leaders(self) -> list[Node]:
        """The leader of each shard that has keys, once all nodes serve."""
        self.until("writes", lambda: all(node.call("SET", "ready", 1) for node in self.nodes))
        return self.until("a leader of each shard", self._leaders)

    def _leaders(self) -> list[Node] | None:
        status, by_address = self.status(), {node.address: node for node in self.nodes}
        named = {one["node"]: by_address[one["address"]] for one in status["nodes"]}
        leaders = [shard["leader"] for shard in status["shards"] if shard["slots"]]
        return None if None in leaders else [named[leader] for leader in leaders]
