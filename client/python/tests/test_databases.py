"""Snapshots, branches and rules of one database."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count

import pytest
import redis

import cairn_kv
from cairn_kv import Difference

from .conftest import until

NUMBERS = count(100)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with cairn_kv.server(
        tmp_path_factory.mktemp("databases"), options=["--memory", "256mb"]
    ) as url:
        yield url


@pytest.fixture(params=["protocol=2", "protocol=3", "decode_responses=True"])
def memory(node: str, request: pytest.FixtureRequest) -> Iterator[cairn_kv.Client]:
    separator = "&" if "?" in node else "?"
    url = node + separator + request.param
    with cairn_kv.connect(url) as first, first.database(next(NUMBERS)) as client:
        yield client


def test_a_database_goes_back_and_says_what_differs(memory: cairn_kv.Client) -> None:
    memory.mset({f"key:{n}": n for n in range(3000)})
    memory.snapshot("before")
    memory.mset({f"key:{n}": n for n in range(1000, 4500)})
    memory.incr("key:7")
    memory.delete("key:8")
    added = {b"key:%d" % n for n in range(3000, 4500)}
    assert memory.diff("before") == Difference(added, {b"key:7"}, {b"key:8"})
    with memory.at("before") as before:
        assert (before.dbsize(), int(before.get("key:7"))) == (3000, 7)
    memory.rollback("before")
    assert not memory.diff("before")
    assert [(one["name"], one["keys"]) for one in memory.snapshots()] == [("before", 3000)]
    memory.drop_snapshot("before")
    with pytest.raises(redis.ResponseError, match="no snapshot 'before'"):
        memory.rollback("before")


def test_a_branch_is_a_client_like_any(memory: cairn_kv.Client) -> None:
    memory.rpush("steps", "one")
    with memory.branch() as branch:
        assert branch.pipeline().rpush("steps", "two").llen("steps").execute() == [2, 2]
        assert branch.diff(memory).changed == {b"steps"}
        assert memory.describe()["branches"] == [branch.number]
        memory.adopt(branch)
        branch.forget()
    assert memory.llen("steps") == 2


def test_rules_hold_and_are_listed(memory: cairn_kv.Client) -> None:
    memory.set_rules(max_bytes=10_000, keep=1)
    with pytest.raises(redis.ResponseError, match="may hold 10000 bytes"):
        memory.set("long", "x" * 20_000)
    memory.set("short", "x")
    [listed] = [one for one in memory.databases() if one["db"] == memory.number]
    assert (listed["keys"], listed["kind"]) == (1, "database")
    memory.set_rules(ttl_ms=100)
    until(lambda: memory.describe()["keys"] == 0)
