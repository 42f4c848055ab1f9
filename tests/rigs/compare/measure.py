"""Runs the load generator, tests/load, against servers in alternating rounds."""

import json
import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any, TypeVar

import kit

from deployments import Deployment, Program, Setup, running

T = TypeVar("T")
# One value per round.
Rounds = dict[Setup, list[T]]

PIPELINE = 16
# The duration of a load that ends by its volume, or when it is stopped.
UNTIMED_S = 600
_KEY = re.compile("KEY(?!S)")


@dataclass(frozen=True)
class Load:
    """The load generator's options. In `request`, KEY is a random key number, # a random digit,
    a run of % the request's number, and VALUE a value."""

    request: str
    reply: str = "+OK"
    rejection: str = "OOM"
    setup: str = "PING"
    value_bytes: int = 100
    # The default is --clients.
    clients: int = 0
    subscribers: int = 0
    pipeline: int = 1
    rate: int = 0
    # The default is --seconds, or twice that on disk, where checkpoints are further apart.
    seconds: float = 0
    requests: int = 10**9
    # Only peers with replicas get it.
    barrier: str = "WAIT 1 0"

    def pipelined(self) -> "Load":
        return replace(self, pipeline=PIPELINE)


SET = Load("SET key:KEY VALUE")
GET = Load("GET key:KEY", "$100", barrier="")


@dataclass(frozen=True)
class Sample:
    requests: int
    rejected: int
    seconds: float
    p50_ms: float
    p99_ms: float
    max_ms: float
    cpu_seconds: float


def rotated(items: list[T], steps: int) -> list[T]:
    steps %= len(items)
    return items[steps:] + items[:steps]


def seconds_of(action: Callable[[], object]) -> float:
    start = time.monotonic()
    action()
    return time.monotonic() - start


class Generator:
    """A load in progress."""

    def __init__(self, process: "Popen[str]", server: Deployment, load: Load) -> None:
        assert process.stdin
        assert process.stdout
        self._process, self._server, self._load = process, server, load
        self._input, self._output = process.stdin, process.stdout
        self._read_line()
        self._cpu_before = server.cpu_seconds()
        print(file=self._input, flush=True)

    def _read_line(self) -> str:
        if line := self._output.readline():
            return line
        logs = "\n".join(node.log_tail() for node in self._server.nodes)
        errors = self._process.communicate()[1].strip()
        raise kit.RigError(
            f"{errors}\nfor {self._load.request[:60]} on {self._server.setup}\n{logs}"
        )

    def stop(self) -> Sample:
        self._input.close()
        return self.result()

    def result(self, until_idle: bool = False) -> Sample:
        """Wait for the load to end."""
        figures = json.loads(self._read_line())
        if until_idle:
            self._server.wait_until_idle()
        return Sample(**figures, cpu_seconds=self._server.cpu_seconds() - self._cpu_before)


@dataclass
class Bench:
    programs: list[Program]
    rounds: int
    seconds: float
    keys: int
    clients: int
    shards: int
    cache_mb: int
    turnovers: float
    memory_dir: Path
    disk_dir: Path
    traces_dir: Path | None
    # Whether to add the rows that only developers need.
    is_thorough: bool
    # No measurement starts after this `time.monotonic`.
    deadline: float

    def _check_time(self) -> None:
        kit.check(time.monotonic() < self.deadline, "the time of --minutes has passed")

    def start(self, setups: list[Setup]) -> AbstractContextManager[list[Deployment]]:
        self._check_time()
        return running(setups, self.memory_dir, self.disk_dir)

    def cairns(self, **settings: Any) -> list[Setup]:
        return [Setup(it, **settings) for it in self.programs if it.is_cairn]

    def peers(self, **settings: Any) -> list[Setup]:
        return [Setup(it, **settings) for it in self.programs if not it.is_cairn]

    def on_disk(self, sync: str = "always", **settings: Any) -> list[Setup]:
        return [Setup(it, sync, on_disk=True, **settings) for it in self.programs]

    def in_memory(self, **settings: Any) -> list[Setup]:
        """Return Cairn, and each peer with and without an AOF."""
        logged = self.peers(sync="everysec", **settings)
        return self.cairns(**settings) + logged + self.peers(**settings)

    @contextmanager
    def loading(self, server: Deployment, load: Load) -> Iterator[Generator]:
        self._check_time()
        setup, server.loads_started = server.setup, server.loads_started + 1
        options = asdict(load) | {
            "ports": ",".join(map(str, server.entry_ports())),
            "request": _KEY.sub("#" * len(str(self.keys - 1)), load.request),
            "clients": load.clients or self.clients,
            "seconds": load.seconds or self.seconds * (2 if setup.on_disk else 1),
            "barrier": load.barrier if setup.nodes > 1 and not setup.program.is_cairn else "",
            "seed": server.loads_started << 32,
            "handshake": "true",
        }
        words = [os.environ["CAIRN_LOAD"], *(f"{name}={it}" for name, it in options.items())]
        with Popen(words, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as process:
            try:
                yield Generator(process, server, load)
            finally:
                process.kill()

    def sample(self, server: Deployment, load: Load) -> Sample:
        with self.loading(server, load) as generator:
            sample = generator.result(until_idle=True)
        may_reject = server.setup.policy != "noeviction" and sample.requests
        kit.check(may_reject or not sample.rejected, f"{server.setup} rejected {load.request[:60]}")
        return sample

    def preload(self, servers: list[Deployment], load: Load, count: int = 0) -> None:
        """Send `count` requests, or one for each key, with consecutive numbers for KEY."""
        count = count or self.keys
        request = _KEY.sub("%" * len(str(count - 1)), load.request)
        limits: dict[str, Any] = {"requests": count, "seconds": UNTIMED_S, "barrier": ""}
        for server in servers:
            self.sample(server, replace(load, request=request, clients=4, pipeline=50, **limits))

    def warm_up(self, servers: list[Deployment], load: Load) -> None:
        for server in servers:
            self.sample(server, replace(load, seconds=self.seconds / 4))

    def repeat(self, servers: list[Deployment], measure: Callable[[Deployment], T]) -> Rounds[T]:
        results: Rounds[T] = {server.setup: [] for server in servers}
        for number in range(self.rounds):
            for server in rotated(servers, number):
                results[server.setup].append(measure(server))
        return results

    def compare(self, servers: list[Deployment], load: Load) -> Rounds[Sample]:
        return self.repeat(servers, lambda server: self.sample(server, load))
