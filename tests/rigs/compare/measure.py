"""Runs the load generator against servers in alternating rounds."""

import json
import os
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from subprocess import PIPE, Popen
from typing import TypeVar

from servers import TIMEOUT_S, Deployment, Program, Setup, call, running

T = TypeVar("T")


@dataclass(frozen=True)
class Load:
    """In `command`, each # is a random digit, VALUE is the value, and SHA is the script's hash."""

    name: str
    command: str
    reply: str = "ok"
    script: str = ""
    value_bytes: int = 100
    clients: int = 50
    pipeline: int = 1
    # Requests per second, or 0 for a closed loop.
    rate: int = 0
    # A closed loop ends at whichever limit comes first. The default duration is --seconds.
    seconds: float | None = None
    max_commands: int = sys.maxsize
    # A command to run before each measurement.
    reset: str = ""
    waits_for_replica: bool = True


@dataclass(frozen=True)
class Sample:
    commands: int
    rejected: int
    per_second: float
    p50_ms: float
    p99_ms: float
    cpu_seconds: float


# One sample per round.
Results = dict[Setup, list[Sample]]

SET = Load("`SET`", "SET key:##### VALUE")


def rotated(items: list[T], steps: int) -> list[T]:
    steps %= len(items)
    return items[steps:] + items[:steps]


@dataclass
class Bench:
    programs: list[Program]
    rounds: int
    seconds: float
    rates: list[int]
    cache_mb: int
    turnovers: float
    preload: int
    memory_dir: Path
    disk_dir: Path
    port: int
    # All servers get the same sequence of seeds, and so the same keys.
    _seeds: defaultdict[Deployment, Iterator[int]] = field(
        default_factory=lambda: defaultdict(count)
    )

    def start(
        self, setups: list[Setup], on_disk: bool = False
    ) -> AbstractContextManager[list[Deployment]]:
        return running(setups, self.disk_dir if on_disk else self.memory_dir, self.port)

    def _arguments(self, server: Deployment, port: int, load: Load) -> list[str]:
        sha = load.script and call(port, "SCRIPT", "LOAD", load.script)
        values = {"SHA": sha, "VALUE": "v" * load.value_bytes}
        arguments = {
            "port": port,
            "command": " ".join(values.get(word, word) for word in load.command.split()),
            "reply": load.reply,
            "barrier": server.setup.mode.barrier if load.waits_for_replica else "",
            "clients": load.clients,
            "pipeline": load.pipeline,
            "rate": load.rate,
            "seconds": load.seconds or self.seconds,
            "max_commands": load.max_commands,
            "seed": next(self._seeds[server]),
        }
        return [f"{name}={value}" for name, value in arguments.items()]

    def sample(self, server: Deployment, load: Load) -> Sample:
        port = server.port()
        if load.reset:
            call(port, *load.reset.split())
            server.wait_until_idle()
        words = [os.environ["RIG_CLIENT"], *self._arguments(server, port, load)]
        with Popen(words, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as client:
            try:
                assert client.stdout
                client.stdout.readline()
                before = server.cpu_seconds()
                output, errors = client.communicate("\n")
            finally:
                client.kill()
        if client.returncode:
            raise server.error(f"{load.name}: {errors.strip()}")
        server.wait_until_idle()
        sample = Sample(**json.loads(output), cpu_seconds=server.cpu_seconds() - before)
        if sample.rejected and (server.setup.policy == "noeviction" or not sample.commands):
            raise server.error(f"{load.name}: {sample.rejected} commands failed with OOM")
        return sample

    def preload_keys(self, servers: list[Deployment]) -> None:
        load = replace(
            SET, pipeline=64, seconds=TIMEOUT_S, max_commands=self.preload, waits_for_replica=False
        )
        for server in servers:
            self.sample(server, load)

    def alternate(self, servers: list[Deployment], loads: list[Load]) -> dict[Load, Results]:
        results: dict[Load, Results] = {load: {it.setup: [] for it in servers} for load in loads}
        for number in range(self.rounds):
            for load in loads:
                for server in rotated(servers, number):
                    results[load][server.setup].append(self.sample(server, load))
        return results
