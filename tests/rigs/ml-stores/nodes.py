"""Cairn nodes in memory-limited containers, and measurements beside a bystander."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import kit
from kit import Node, check

MIB = 1 << 20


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
    dir: Path
    node_options: str


@contextmanager
def cluster(settings: Settings, count: int, memory_mib: int, policy: str) -> Iterator[list[Node]]:
    """Start a standalone node or a cluster, and yield its nodes with the leader first."""
    options = {"memory": f"{memory_mib}mb", "maxmemory-policy": policy, "unixsocket": "no"}
    options |= kit.parse_options(settings.node_options)
    own = {"program": settings.binary.resolve(), "ram_bytes": settings.ram_mib * MIB}
    with (
        tempfile.TemporaryDirectory(dir=settings.dir) as top,
        kit.Cluster(Path(top), count, options, node=kit.Container, **own) as started,
    ):
        leader = started.leader()
        yield sorted(started.nodes, key=lambda node: node is not leader)
        for node in started.nodes:
            check(not (aborted := node.info("last_voided")), f"{node.name} aborted {aborted}")


def routes(nodes: list[Node]) -> dict[str, Node]:
    """Return the nodes that clients connect to, by their role at startup."""
    return {"1 node": nodes[0]} if len(nodes) == 1 else {"leader": nodes[0], "follower": nodes[1]}


def _disk_read_bytes(nodes: list[Node]) -> int:
    texts = (Path(f"/proc/{node.pid}/io").read_text() for node in nodes)
    return sum(int(text.split("read_bytes:")[1].split()[0]) for text in texts)


@contextmanager
def measured(label: str, node: Node, nodes: list[Node]) -> Iterator[list[str]]:
    """Run a bystander on `node`. Print the figures that the block appends, then the bystander's."""
    figures: list[str] = []
    with kit.bystander(node.port, interval_s=0.005) as reads:
        before_bytes = _disk_read_bytes(nodes)
        yield figures
    figures.append(f"disk reads {(_disk_read_bytes(nodes) - before_bytes) / 1e6:.0f} MB")
    p99, longest = (kit.percentile(reads.waits_ms, percent) for percent in (99, 100))
    figures.append(f"bystander p99 {p99:.1f} ms, max {longest:.0f} ms ({len(reads.spans)} GETs)")
    if reads.misses:
        figures.append("THE BYSTANDER'S KEY WAS EVICTED")
    if not nodes[0].leads():
        figures.append("THE LEADER HAS CHANGED")
    print(f"{label:<32} {'; '.join(figures)}")
