"""Nodes in network namespaces. One bridge joins them to each other, and another to the clients."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

import redis

T = TypeVar("T")

PATIENCE_S = 120
_CLIENTS, _PEERS = "10.1.0", "10.2.0"


class RigError(Exception):
    """A fatal error in the test run."""


def until(what: str, find: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with suppress(redis.RedisError):
            if found := find():
                return found
        time.sleep(0.1)
    raise RigError(f"{PATIENCE_S} s were not enough for {what}")


def _run(line: str) -> None:
    subprocess.run(line.split(), check=True)


class Node:
    def __init__(self, number: int, count: int, logs: Path) -> None:
        self.name, self.host = f"node{number}", f"{_CLIENTS}.{number}"
        self.address = f"{self.host}:6379"
        self._log = logs / f"{self.name}.log"
        _run(f"ip netns add {self.name}")
        _run(f"ip -n {self.name} link set lo up")
        for bridge, net in (("clients", _CLIENTS), ("peers", _PEERS)):
            _run(f"ip link add {self.name}-{bridge} type veth peer name {bridge} netns {self.name}")
            _run(f"ip link set {self.name}-{bridge} master {bridge} up")
            _run(f"ip -n {self.name} addr add {net}.{number}/24 dev {bridge}")
            _run(f"ip -n {self.name} link set dev {bridge} up")
        self._options = {
            "dir": f"/run/netns/{self.name}-data",
            "bind": f"{_PEERS}.{number} {self.host}",
            "client-advertise": self.address,
            "protected-mode": "no",
            "join": ",".join(f"{_PEERS}.{other + 1}:16379" for other in range(count)),
            "expect": count,
            "cluster-secret": "the secret of a rig that nobody else can reach",
            "memory": "2gb",
            "io-threads": 1,
        }
        self.start()

    def start(self) -> None:
        words = ["ip", "netns", "exec", self.name, os.environ["CAIRN_BIN"]]
        words += [f"--{name}={value}" for name, value in self._options.items()]
        # The node would read CAIRN_* variables as options.
        env = {name: value for name, value in os.environ.items() if name[:6] != "CAIRN_"}
        with self._log.open("ab") as log:
            # Linux schedules CPU by session (autogroup), and clients must not starve the node.
            self._process = subprocess.Popen(
                words, stdout=log, stderr=log, env=env, start_new_session=True
            )

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def pause(self) -> None:
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    def cut(self) -> None:
        _run(f"ip link set {self.name}-peers nomaster")

    def rejoin(self) -> None:
        _run(f"ip link set {self.name}-peers master peers")

    def call(self, *words: Any) -> Any:
        if self._process.poll() is not None:
            raise RigError(f"{self.name} has ended by itself")
        with redis.Redis.from_url(f"redis://{self.address}?socket_timeout=30") as client:
            return client.execute_command(*words)


class Cluster:
    def __init__(self, count: int, logs: Path) -> None:
        if os.getpid() != 1:
            raise RigError("start tests/rigs/once/run, which gives the rig its own namespaces")
        # This private mount has the names of the namespaces, and the nodes' data.
        _run("mount --mkdir -t tmpfs rig /run/netns")
        for bridge in ("clients", "peers"):
            _run(f"ip link add name {bridge} up type bridge")
        _run(f"ip addr add {_CLIENTS}.254/24 dev clients")
        _run("ip link set lo up")
        self.nodes = [Node(number + 1, count, logs) for number in range(count)]
        self.survivors = self.nodes[:-2]

    def status(self) -> dict[str, Any]:
        return json.loads(self.nodes[0].call("CAIRN.CLUSTER", "STATUS"))

    def leaders(self) -> list[Node]:
        """The leader of each shard that has keys, once all nodes serve."""
        for node in self.nodes:
            until(f"a write through {node.name}", lambda node=node: node.call("SET", "ready", 1))
        return until("a leader of each shard", self._leaders)

    def _leaders(self) -> list[Node] | None:
        status, by_address = self.status(), {node.address: node for node in self.nodes}
        named = {one["node"]: by_address[one["address"]] for one in status["nodes"]}
        leaders = [shard["leader"] for shard in status["shards"] if shard["slots"]]
        return None if None in leaders else [named[leader] for leader in leaders]
