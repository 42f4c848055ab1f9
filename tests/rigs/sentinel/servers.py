"""Three hosts on loopback addresses, each with a data port and a Sentinel port."""

import shutil
import signal
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

import kit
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
    kit.until(what, holds, (redis.RedisError,), interval_s=0.2)


class Servers(ABC):
    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="sentinel-", dir="/dev/shm"))
        self.processes = dict(zip(HOSTS, self.plan(), strict=True))

    @abstractmethod
    def plan(self) -> list[list[kit.Server]]:
        """The processes of each host."""

    def __enter__(self) -> Self:
        for host in HOSTS:
            self.start(host)
        self.wait_until_whole()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        for host in HOSTS:
            self.end(host, signal.SIGKILL)
        if failure:
            print(f"the logs are in {self.folder}")
        else:
            shutil.rmtree(self.folder)

    def start(self, host: str) -> None:
        for process in self.processes[host]:
            process.start()

    def end(self, host: str, how: signal.Signals) -> None:
        for process in self.processes[host]:
            process.stop(how)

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
    def plan(self) -> list[list[kit.Server]]:
        options = {"memory": "256mb", "sentinel-port": SENTINEL}
        return [[node] for node in kit.Cluster(self.folder, 3, options, hosts=HOSTS).nodes]


class Redis(Servers):
    def plan(self) -> list[list[kit.Server]]:
        def server(host: str, port: int, settings: str, *flags: str) -> kit.Server:
            # Both programs keep their state in this file.
            path = self.folder / f"{host}-{port}" / "redis.conf"
            path.parent.mkdir()
            path.write_text(f"bind {host}\nbind-source-addr {host}\n{settings}")
            return kit.Server(["redis-server", path, *flags], path.with_suffix(".log"), port, host)

        data = "appendonly yes\nrepl-diskless-sync-delay 0\nprotected-mode no\n"
        replica = f"{data}replicaof {HOSTS[0]} {DATA}\n"
        sentinel = f"""sentinel monitor mymaster {HOSTS[0]} {DATA} 2
            sentinel down-after-milliseconds mymaster 1000
            sentinel failover-timeout mymaster 5000\n"""
        return [
            [
                server(host, DATA, data if host == HOSTS[0] else replica),
                server(host, SENTINEL, sentinel, "--sentinel"),
            ]
            for host in HOSTS
        ]
