"""Server fixtures: a standalone node, and a sharded three-node cluster."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import kit
import pytest
import redis

SHARDS = 4

until = partial(kit.until, "a condition", retry_on=(redis.RedisError,))


class Nodes(kit.Cluster):
    """A standalone node, or a sharded cluster."""

    def __init__(self, directory: Path, count: int) -> None:
        options = {"memory": "1gb", "allow-unauthenticated": "yes"}
        super().__init__(directory, count, options | ({"shards": SHARDS} if count > 1 else {}))
        self._by_direct_port = dict(zip(kit.free_ports(count), self.nodes, strict=True))
        for port, node in self._by_direct_port.items():
            node.options["direct-port"] = port
        self.url = self.nodes[0].url
        # The port for clients of Redis Cluster.
        self.direct_port = min(self._by_direct_port)

    def crash(self) -> None:
        """Kill the leader, and restart it after any failover."""
        leader = self.leader()
        leader.kill()
        self.revive(leader)

    def revive(self, node: kit.Node) -> None:
        if len(self.nodes) > 1:
            self.leader()
        node.start()
        self.wait_until_ready()

    def leader_of(self, database: str) -> kit.Node:
        """Return a database's leader, from CLUSTER SLOTS as a user with that home."""
        if len(self.nodes) == 1:
            return self.nodes[0]
        self.nodes[0].call("ACL", "SETUSER", "asker", "on", ">secret", "+@all", f"home={database}")
        with redis.Redis(port=self.direct_port, username="asker", password="secret") as client:
            [[_, _, [_, direct_port, *_], *_]] = client.execute_command("CLUSTER", "SLOTS")
        return self._by_direct_port[int(direct_port)]

    def other_leaders(self) -> set[kit.Node]:
        """Return the nodes that lead slots, except the node at `url`."""
        with kit.Connection(self.direct_port) as connection:
            ranges = connection.call("CLUSTER", "SLOTS")
        return {self._by_direct_port[leader[1]] for _, _, leader, *_ in ranges} - {self.nodes[0]}

    def url_of_all(self, first: kit.Node) -> str:
        nodes = sorted(self.nodes, key=lambda node: node is not first)
        return "redis://" + ",".join(f"{node.host}:{node.port}" for node in nodes)


@pytest.fixture(scope="session", params=[1, 3], ids=["lone", "cluster"])
def started(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Nodes]:
    with Nodes(tmp_path_factory.mktemp("nodes"), request.param) as nodes:
        yield nodes


@pytest.fixture
def nodes(started: Nodes) -> Nodes:
    """Nodes without keys and indexes."""
    with redis.Redis.from_url(started.url) as client:
        until(client.flushall)
    return started
