"""Three hosts on loopback addresses, each with a data port and a Sentinel port."""

import os
import shutil
import signal
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import redis

HOSTS = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
DATA, SENTINEL = 6379, 26379


def ask(host: str, port: int, request: str) -> Any:
    """Sends a request on a new connection and returns the raw reply."""
    connection: Any = redis.Connection(host, port, protocol=3, decode_responses=True)
    try:
        connection.send_command(*request.split())
        return connection.read_response()
    finally:
        connection.disconnect()


def wait_until(holds: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + 90
    while time.monotonic() < deadline:
        with suppress(redis.RedisError):
            if holds():
                return
        time.sleep(0.2)
    raise TimeoutError(what)


class Servers(ABC):
    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="sentinel-", dir="/dev/shm"))
        self.processes: dict[str, list[subprocess.Popen[bytes]]] = {}

    @abstractmethod
    def commands(self, host: str) -> list[list[str]]:
        """The programs of a host, which run in its directory."""

    def __enter__(self) -> Self:
        for host in HOSTS:
            (self.folder / host).mkdir()
            self.start(host)
        self.wait_until_whole()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        for host in list(self.processes):
            self.end(host, signal.SIGKILL)
        if failure:
            print(f"the logs are in {self.folder}")
        else:
            shutil.rmtree(self.folder)

    def start(self, host: str) -> None:
        with (self.folder / f"{host}.log").open("a") as log:
            self.processes[host] = [
                subprocess.Popen(
                    command, cwd=self.folder / host, stdout=log, stderr=log, start_new_session=True
                )
                for command in self.commands(host)
            ]

    def end(self, host: str, how: signal.Signals) -> None:
        for process in self.processes[host]:
            process.send_signal(how)
        for process in self.processes.pop(host):
            process.wait(30)

    def masters(self) -> list[str]:
        return [host for host in HOSTS if ask(host, DATA, "ROLE")[0] == "master"]

    def wait_until_whole(self) -> None:
        def knows_all(host: str) -> bool:
            replicas = ask(host, SENTINEL, "SENTINEL REPLICAS mymaster")
            sentinels = ask(host, SENTINEL, "SENTINEL SENTINELS mymaster")
            states = [(it["flags"], it.get("master-link-status")) for it in replicas + sentinels]
            return states == [("slave", "ok")] * 2 + [("sentinel", None)] * 2

        wait_until(lambda: len(self.masters()) == 1 and all(map(knows_all, HOSTS)), "three hosts")


class Cairn(Servers):
    program = os.environ["CAIRN_BIN"]

    def commands(self, host: str) -> list[list[str]]:
        join = ",".join(f"{peer}:16379" for peer in HOSTS)
        flags = f"""--bind {host} --join {join} --expect 3 --cluster-secret {"0123456789abcdef" * 4}
            --memory 256mb --http-port no --sentinel-port {SENTINEL}"""
        return [[self.program, *flags.split()]]


class Redis(Servers):
    def commands(self, host: str) -> list[list[str]]:
        files = {
            "redis.conf": "appendonly yes\nrepl-diskless-sync-delay 0\nprotected-mode no\n"
            + ("" if host == HOSTS[0] else f"replicaof {HOSTS[0]} {DATA}\n"),
            "sentinel.conf": f"sentinel monitor mymaster {HOSTS[0]} {DATA} 2\n"
            "sentinel down-after-milliseconds mymaster 1000\n"
            "sentinel failover-timeout mymaster 5000\n",
        }
        for name, text in files.items():
            # Both programs keep their state in these files.
            if not (path := self.folder / host / name).exists():
                path.write_text(f"bind {host}\nbind-source-addr {host}\n{text}")
        return [["redis-server", "./redis.conf"], ["redis-server", "./sentinel.conf", "--sentinel"]]
