"""Nodes on tmpfs, each in a container with the RAM that the sizing guide gives."""

from __future__ import annotations

import json
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

from resp import PASSWORD, TIMEOUT_S, Connection

T = TypeVar("T")

MIB = 1 << 20
NODES = 3
_PEER_PORT_OFFSET = 10


class RigError(Exception):
    """A violation, or a fatal error in the run."""


def program() -> Path:
    return Path(os.environ["CAIRN_BIN"]).resolve()


def ram_bytes(memory_bytes: int, shards: int) -> int:
    """The formula of docs/operations/sizing.md."""
    for_shards_mib = 0 if shards == 1 else 32 + 3 * max(0, shards - 8)
    return memory_bytes * 5 // 4 + (64 + for_shards_mib) * MIB


def _docker(*words: str) -> str:
    done = subprocess.run(["docker", *words], capture_output=True, text=True, check=False)
    if done.returncode:
        raise RigError(f"docker {words[0]}: {done.stderr}")
    return (done.stdout + done.stderr if words[0] == "logs" else done.stdout).strip()


@contextmanager
def empty_image() -> Iterator[str]:
    """The program and its libraries come from the host, so no registry is needed."""
    name = f"cairn-pressure-{os.getpid()}"
    end_of_archive = bytes(1024)
    subprocess.run(
        ["docker", "import", "-", name], input=end_of_archive, capture_output=True, check=True
    )
    try:
        yield name
    finally:
        _docker("rmi", name)


class Node:
    def __init__(self, image: str, port: int, ram: int, options: list[str]) -> None:
        self.port, self.name = port, f"{image}-{port}"
        # Anonymous memory and tmpfs at the moment of their largest sum.
        self.peak_bytes = (0, 0)
        mounts = [path for path in ("/usr", "/lib", "/lib64", program()) if os.path.exists(path)]
        _docker(
            *("create", "--network=host", f"--name={self.name}"),
            # Dozens of client threads must not starve a node into losing its leadership.
            "--cpu-shares=4096",
            *(f"--memory={ram}", f"--memory-swap={ram}", f"--tmpfs=/data:size={ram + 24 * MIB}"),
            *(f"--volume={path}:{path}:ro" for path in mounts),
            *(image, str(program()), "--dir=/data/node", f"--port={port}", *options),
        )

    def start(self) -> None:
        _docker("start", self.name)
        self._pid = int(self._state()["Pid"])
        self.check_running()
        lines = Path(f"/proc/{self._pid}/cgroup").read_text().splitlines()
        groups = dict(line.split(":", 2)[1:] for line in lines)
        group = f"memory{groups['memory']}" if "memory" in groups else groups[""]
        self._stat = Path(f"/sys/fs/cgroup/{group}/memory.stat")

    def remove(self) -> None:
        _docker("rm", "--force", self.name)

    def _state(self) -> dict[str, Any]:
        return json.loads(_docker("inspect", "--format={{json .State}}", self.name))

    def check_running(self) -> None:
        if self._pid and Path(f"/proc/{self._pid}").exists():
            return
        state = self._state()
        how = "was killed for lack of memory" if state["OOMKilled"] else "has exited"
        raise RigError(f"the node on port {self.port} {how}, with status {state['ExitCode']}")

    def sample_ram(self) -> None:
        with suppress(OSError):
            stat = dict(line.split() for line in self._stat.read_text().splitlines())
            used = int(stat.get("anon") or stat["rss"]), int(stat["shmem"])
            self.peak_bytes = max(self.peak_bytes, used, key=sum)

    def log(self) -> str:
        return _docker("logs", self.name)

    def call(self, *words: str | bytes | int) -> Any:
        with Connection(self.port) as connection:
            return connection.call(*words)

    def info(self, field: str) -> str:
        reply = self.call("INFO", "everything")
        lines = reply.decode().splitlines() if isinstance(reply, bytes) else []
        return dict(line.split(":", 1) for line in lines if ":" in line).get(field, "")


class Cluster:
    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes

    def check_running(self) -> None:
        for node in self.nodes:
            node.check_running()

    def until(self, what: str, find: Callable[[], T]) -> T:
        """Polls until `find` returns something true. All nodes must keep running."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            self.check_running()
            with suppress(OSError):
                if found := find():
                    return found
            time.sleep(0.1)
        raise RigError(f"{TIMEOUT_S} s were not enough for {what}")

    def is_settled(self, shards: int) -> bool:
        """Whether all nodes take writes, and the keys have this many shards."""
        if any(node.call("SET", "ready", 1) != "OK" for node in self.nodes):
            return False
        status = json.loads(self.nodes[0].call("CAIRN.CLUSTER", "STATUS"))
        owners = [shard for shard in status["shards"] if shard.get("slots")]
        return shards == 1 or (len(owners) == shards and not status["is_moving"])


@contextmanager
def started(
    image: str, port: int, memory_bytes: int, ram: int, shards: int, policy: str
) -> Iterator[Cluster]:
    ports = range(port, port + NODES)
    peers = ",".join(f"127.0.0.1:{port + _PEER_PORT_OFFSET}" for port in ports)
    options = f"""
        --bind=127.0.0.1 --http-port=no --direct-port=no --unixsocket=no --requirepass={PASSWORD}
        --memory={memory_bytes} --shards={shards} --maxmemory-policy={policy}
        --expect={NODES} --join={peers} --cluster-secret={PASSWORD}-and-its-peers"""
    with ExitStack() as stack:
        cluster, is_over = Cluster([]), threading.Event()
        for own in ports:
            words = [*options.split(), f"--peer-port={own + _PEER_PORT_OFFSET}"]
            cluster.nodes.append(node := Node(image, own, ram, words))
            stack.callback(node.remove)
            node.start()

        def sample() -> None:
            while not is_over.wait(0.05):
                for node in cluster.nodes:
                    node.sample_ram()

        threading.Thread(target=sample, daemon=True).start()
        stack.callback(is_over.set)
        yield cluster
