"""Server fixtures: a standalone node, and a sharded three-node cluster."""

from __future__ import annotations

import json
import os
import random
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from secrets import token_hex

import pytest
import redis

SHARDS = 4
PATIENCE_S = 90


def until(holds: Callable[[], object]) -> None:
    """Poll until a condition holds, ignoring Redis errors until the timeout."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            if holds():
                return
        except redis.RedisError:
            if time.monotonic() > deadline:
                raise
        assert time.monotonic() < deadline, "this did not come true"
        time.sleep(0.05)


class Nodes:
    """A standalone node or a cluster, one process per node."""

    def __init__(self, directory: Path, count: int) -> None:
        # The nodes' other ports are up to 10000 above these.
        first = random.randrange(21_000, 22_000, 10)
        self._ports = list(range(first, first + count))
        self._directory, self._secret = directory, token_hex(32)
        self._processes = {port: self._start(port) for port in self._ports}

    def _start(self, port: int) -> subprocess.Popen[bytes]:
        words = ["--dir", str(self._directory / str(port)), "--port", str(port), "--memory", "1gb"]
        words += ["--http-port", "no", "--allow-unauthenticated", "yes"]
        if len(self._ports) > 1:
            peers = ",".join(f"127.0.0.1:{port + 10_000}" for port in self._ports)
            words += ["--join", peers, "--expect", str(len(self._ports)), "--shards", str(SHARDS)]
            words += ["--cluster-secret", self._secret]
        with open(self._directory / f"{port}.log", "ab") as log:
            return subprocess.Popen([os.environ["CAIRN_BIN"], *words], stdout=log, stderr=log)

    def ready(self) -> None:
        """Wait until every shard accepts writes through every node."""
        for port in self._ports:
            with redis.Redis(port=port) as client:
                until(lambda: client.delete(*(f"probe:{number}" for number in range(40))) == 0)
                if len(self._ports) > 1:
                    until(lambda: _is_spread(client))

    @property
    def url(self) -> str:
        return f"redis://127.0.0.1:{self._ports[0]}"

    @property
    def direct_port(self) -> int:
        """The port for clients of Redis Cluster."""
        return self._ports[0] + 1000

    def crash(self) -> None:
        """Kill the leader, and restart it after any failover."""
        leader = next(filter(_leads, self._ports), self._ports[0])
        self.kill(leader)
        self.revive(leader)

    def leader_of(self, database: str) -> int:
        """Return the port of a database's leader, from CLUSTER SLOTS as a user with that home."""
        if len(self._ports) == 1:
            return self._ports[0]
        with redis.Redis.from_url(self.url) as client:
            client.execute_command("ACL SETUSER asker on >secret +@all", f"home={database}")
        with redis.Redis(port=self.direct_port, username="asker", password="secret") as client:
            [[_, _, [_, direct_port, *_], *_]] = client.execute_command("CLUSTER", "SLOTS")
        return int(direct_port) - 1000

    def other_leaders(self) -> set[int]:
        """Return the ports of the nodes that lead slots, except the node at `url`."""
        with redis.Redis(port=self.direct_port) as client:
            ranges = client.execute_command("CLUSTER", "SLOTS")
        return {int(leader[1]) - 1000 for _, _, leader, *_ in ranges} - {self._ports[0]}

    def url_of_all(self, first: int) -> str:
        ports = sorted(self._ports, key=lambda port: port != first)
        return "redis://" + ",".join(f"127.0.0.1:{port}" for port in ports)

    def kill(self, port: int) -> None:
        self._processes[port].kill()
        self._processes[port].wait()

    def revive(self, leader: int) -> None:
        others = [port for port in self._ports if port != leader]
        until(lambda: not others or any(map(_leads, others)))
        self._processes[leader] = self._start(leader)
        self.ready()

    def stop(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()
        for log in self._directory.glob("*.log"):
            text = log.read_text(errors="replace")
            assert not any(fault in text for fault in (" panicked", " is void")), text


def _leads(port: int) -> bool:
    with redis.Redis(port=port) as client:
        return bool(client.info("replication")["role"] == "master")


def _is_spread(client: redis.Redis) -> bool:
    layout = json.loads(client.execute_command("CAIRN.CLUSTER", "STATUS"))
    return not layout["is_moving"] and sum(bool(one["slots"]) for one in layout["shards"]) == SHARDS


@pytest.fixture(scope="session", params=[1, 3], ids=["lone", "cluster"])
def started(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Nodes]:
    nodes = Nodes(tmp_path_factory.mktemp("nodes"), request.param)
    try:
        nodes.ready()
        yield nodes
    finally:
        nodes.stop()


@pytest.fixture
def nodes(started: Nodes) -> Nodes:
    """Nodes without keys and indexes."""
    with redis.Redis.from_url(started.url) as client:
        until(client.flushall)
    return started
