"""Cairn nodes in memory-limited containers, and a client that measures interference."""

from __future__ import annotations

import math
import multiprocessing
import os
import secrets
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import redis

HOST = "127.0.0.1"
MIB = 1 << 20
TIMEOUT_S = 120
_PEER_PORT_OFFSET = 10
_BYSTANDER_KEY = "bystander"
_BYSTANDER_INTERVAL_S = 0.005
# A plain fork would copy the state of LMCache's and Arrow's threads.
_PROCESSES = multiprocessing.get_context("forkserver")


class RigError(Exception):
    """A failed check."""


@dataclass(frozen=True)
class Settings:
    """The command-line options. README.md describes them."""

    binary: Path
    ram_mib: int
    data_mib: int
    chunk_mib: int
    workers: int
    row_kib: int
    lookup_s: float
    port: int
    dir: Path
    node_options: str


def check(holds: object, failure: str) -> None:
    if not holds:
        raise RigError(failure)


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(redis.RedisError):
            if holds():
                return
        time.sleep(0.1)
    raise RigError(f"timed out waiting for {what}")


def p99_ms(durations_s: list[float]) -> float:
    return sorted(durations_s)[math.ceil(len(durations_s) * 0.99) - 1] * 1000


def docker(*words: object, stdin: bytes = b"") -> str:
    command = ["docker", *map(str, words)]
    return subprocess.check_output(command, input=stdin, timeout=TIMEOUT_S).decode().strip()


def _connect(port: int) -> redis.Redis:
    # Retries would hide errors and dropped connections.
    return redis.Redis(HOST, port, socket_timeout=TIMEOUT_S, retry=None)


class Node:
    """A container that runs the host's binary in an empty image."""

    def __init__(self, settings: Settings, image: str, number: int, top: Path, options: list[str]):
        self.name, self.port = f"{image}-{number}", settings.port + number
        self.client = _connect(self.port)
        data = top / self.name
        data.mkdir()
        shared = [path for path in ("/usr", "/lib", "/lib64") if os.path.exists(path)]
        docker(
            *("create", "--name", self.name, "--network", "host", "--user", os.getuid()),
            *(f"--{limit}={settings.ram_mib}m" for limit in ("memory", "memory-swap")),
            # A container does not inherit `nice`, so convert it to CPU shares.
            f"--cpu-shares={int(1024 * 0.8 ** os.nice(0))}",
            *(f"--volume={path}:{path}:ro" for path in shared),
            *(f"--volume={settings.binary.resolve()}:/cairn:ro", f"--volume={data}:/data"),
            *(image, "/cairn", "--dir=/data", f"--bind={HOST}", f"--port={self.port}"),
            *("--http-port=no", "--direct-port=no", *options, *settings.node_options.split()),
        )

    def wait_until_writable(self) -> None:
        until(f"a write through {self.name}", lambda: self.client.set(_BYSTANDER_KEY, "x"))

    def is_leader(self) -> bool:
        return self.client.info("replication")["role"] == "master"

    def state(self) -> str:
        form = "{{.State.Status}}, exit code {{.State.ExitCode}}, OOM-killed {{.State.OOMKilled}}"
        return docker("inspect", "--format", form, self.name)

    def disk_read_bytes(self) -> int:
        pid = docker("inspect", "--format", "{{.State.Pid}}", self.name)
        return int(Path(f"/proc/{pid}/io").read_text().split("read_bytes:")[1].split()[0])


@contextmanager
def cluster(settings: Settings, count: int, memory_mib: int, policy: str) -> Iterator[list[Node]]:
    """Start a standalone node or a cluster, and yield its nodes with the leader first."""
    image = f"cairn-ml-stores-{os.getpid()}"
    peers = [settings.port + _PEER_PORT_OFFSET + number for number in range(count)]
    secret = secrets.token_hex(32)
    with ExitStack() as cleanup:
        top = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=settings.dir.resolve())))
        # Two zero blocks are an empty tar archive.
        docker("import", "-", image, stdin=bytes(1024))
        cleanup.callback(docker, "rmi", image)
        nodes = []
        for number, peer in enumerate(peers):
            options = [f"--memory={memory_mib}mb", f"--maxmemory-policy={policy}"]
            if count > 1:
                options += [f"--expect={count}", f"--peer-port={peer}"]
                options += ["--join=" + ",".join(f"{HOST}:{port}" for port in peers)]
                options += [f"--client-advertise={HOST}:{settings.port + number}"]
                options += [f"--cluster-secret={secret}"]
            # The rig must never write to a server that it did not start.
            _check_free(settings.port + number)
            nodes.append(node := Node(settings, image, number, top, options))
            cleanup.callback(docker, "rm", "--force", node.name)
            cleanup.callback(node.client.close)
            docker("start", node.name)
        try:
            for node in nodes:
                node.wait_until_writable()
            yield sorted(nodes, key=lambda node: not node.is_leader())
            for node in nodes:
                check(node.state().startswith("running"), f"{node.name} has stopped")
                aborted = node.client.info("everything").get("last_voided")
                check(not aborted, f"{node.name} aborted an operation: {aborted}")
        except Exception:
            for node in nodes:
                print(f"--- {node.name}: {node.state()}")
                subprocess.run(["docker", "logs", "--tail=15", node.name], check=False)
            raise


def _check_free(port: int) -> None:
    try:
        socket.create_server((HOST, port)).close()
    except OSError as error:
        raise RigError(f"port {port} is unavailable ({error}): choose another --port") from error


def routes(nodes: list[Node]) -> dict[str, Node]:
    """Return the nodes that clients connect to, by their role at startup."""
    return {"1 node": nodes[0]} if len(nodes) == 1 else {"leader": nodes[0], "follower": nodes[1]}


def _read_small_key(port: int, pipe: Connection) -> None:
    durations_s: list[float] = []
    misses = errors = 0
    with _connect(port) as client:
        client.ping()
        pipe.send(None)
        while not (durations_s and pipe.poll(_BYSTANDER_INTERVAL_S)):
            start = time.monotonic()
            try:
                misses += client.get(_BYSTANDER_KEY) is None
            except redis.RedisError:
                errors += 1
            durations_s.append(time.monotonic() - start)
    pipe.send((durations_s, misses, errors))


def _receive(pipe: Connection) -> Any:
    check(pipe.poll(TIMEOUT_S), "the bystander does not respond")
    return pipe.recv()


@contextmanager
def measured(label: str, node: Node, nodes: list[Node]) -> Iterator[list[str]]:
    """Run a bystander on `node`. Print the figures that the block appends, then the bystander's."""
    node.client.set(_BYSTANDER_KEY, "x")
    ours, theirs = _PROCESSES.Pipe()
    process = _PROCESSES.Process(target=_read_small_key, args=(node.port, theirs))
    process.start()
    theirs.close()
    try:
        _receive(ours)
        figures: list[str] = []
        before_bytes = sum(one.disk_read_bytes() for one in nodes)
        yield figures
        ours.send(None)
        durations_s, misses, errors = _receive(ours)
    finally:
        process.kill()
        process.join()
    read_mb = (sum(one.disk_read_bytes() for one in nodes) - before_bytes) / 1e6
    figures.append(f"disk reads {read_mb:.0f} MB")
    figures.append(
        f"bystander p99 {p99_ms(durations_s):.1f} ms, max {max(durations_s) * 1000:.0f} ms "
        f"({len(durations_s)} GETs)"
    )
    if misses:
        figures.append("THE BYSTANDER'S KEY WAS EVICTED")
    if not nodes[0].is_leader():
        figures.append("THE LEADER HAS CHANGED")
    print(f"{label:<32} {'; '.join(figures)}")
    check(not errors, f"{errors} of the bystander's GETs failed")
