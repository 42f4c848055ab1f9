"""Snapshots, branches and settings of a database."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest
import redis

import cairn_kv
from cairn_kv import Difference
from cairn_kv.langgraph import CairnSaver, CairnStore

from .conftest import until
from .test_full import DAY, said, say
from .test_graphs import graph_with
from .test_meaning import INDEX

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


def test_a_branch_is_merged_or_its_conflicts_are_named(memory: cairn_kv.Client) -> None:
    with memory.branch() as run:
        run.hset("cart", mapping={"tea": 2, "milk": 1})
        memory.hset("cart", "tea", "3")
        assert run.diff() == Difference(added={b"cart"})
        assert run.changes("cart", memory, count=1).changes == [(b"tea", b"3", b"2")]
        with pytest.raises(cairn_kv.ConflictError):
            memory.adopt(run, if_unchanged=True)
        with pytest.raises(cairn_kv.ConflictError, match="'cart' field 'tea'"):
            memory.merge(run)
        assert memory.merge(run, dry_run=True).conflicts == [(b"cart", "field", b"tea")]
        assert memory.merge(run, prefer="ours", forget=True).changed == 1
    assert [int(count) for count in memory.hvals("cart")] == [3, 1]
    memory.schedule_snapshots(3600, keep=24)
    assert (memory.describe()["schedule_keep"], memory.describe()["branches"]) == (24, [])


def test_keys_are_deleted_by_prefix(memory: cairn_kv.Client) -> None:
    memory.mset({f"é*{n}": n for n in range(2500)} | {"éa": 1, b"\xff1": 1})
    with memory.branch() as branch:
        assert [memory.delete_prefix(one) for one in ("é*", "é*", b"\xff")] == [2500, 0, 1]
        assert branch.dbsize() == 2502
    with pytest.raises(redis.ResponseError, match="FLUSHDB"):
        memory.delete_prefix("")
    assert (memory.dbsize(), memory.exists("éa")) == (1, 1)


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
        memory.set("long", "x" * 900_000)
    memory.set("short", "x")
    [listed] = [one for one in memory.databases() if one["db"] == memory.number]
    assert (listed["keys"], listed["kind"]) == (1, "database")
    memory.set_rules(ttl_ms=100)
    until(lambda: memory.describe()["keys"] == 0)


def test_a_snapshot_is_read_with_deadlines_and_by_meaning(node: str) -> None:
    memory = cairn_kv.connect(f"{node}/{next(NUMBERS)}")
    CairnStore(memory).put(("a",), "plain", {})
    memory.snapshot("without an index")
    say(graph_with("add_messages", CairnSaver(memory, ttl=DAY)), 0)
    store = CairnStore(memory, index=INDEX, ttl=DAY)
    store.put(("a",), "k", {"text": "tea"})
    store.put(("a", "soon gone"), "k", {}, ttl=0.2 / 60, index=False)
    memory.snapshot("before")
    time.sleep(0.2)
    store.delete(("a",), "k")
    with memory.at("before") as before:
        assert said(graph_with("add_messages", CairnSaver(before, ttl=DAY))) == ["human-0"]
        old = CairnStore(before, index=INDEX, ttl=DAY)
        assert old.get(("a",), "k").value == {"text": "tea"}
        assert [item.key for item in old.search(("a",))] == ["k", "plain"]
        assert old.search(("a",), query="tea")[0].score == pytest.approx(1)
        assert old.list_namespaces() == [("a",)]
        with pytest.raises(redis.ResponseError, match="is a snapshot"):
            old.put(("a",), "k", {})
    with memory.at("without an index") as first:
        found = CairnStore(first, index=INDEX).search(("a",), query="tea")
        assert [(item.key, item.score) for item in found] == [("plain", None)]


def test_the_example_leaves_database_0_alone(node: str) -> None:
    words = [sys.executable, Path(__file__).parents[1] / "examples/branches.py", node]
    with cairn_kv.connect(node) as other:
        other.set("precious", 1)
        assert b"one of its own" in subprocess.run(words, capture_output=True).stderr
        assert other.exists("precious")


def test_databases_and_branches_have_names(memory: cairn_kv.Client) -> None:
    name = f"user:{memory.number}"
    with memory.database(name) as own, own.branch(name="run") as branch:
        branch.set("k", "v")
        with memory.database(f"{name}/run") as same:
            assert same.diff(own).added == {b"k"}
            own.adopt(same)
        assert (own.name, own.dbsize(), memory.dbsize()) == (name, 1, 0)
        assert own.describe()["branch_names"] == ["run"]
    assert [one["name"] for one in memory.databases(name)] == [name, f"{name}/run"]


async def test_a_url_names_a_database(node: str) -> None:
    with cairn_kv.connect(f"{node}/ada%40example.com") as own:
        own.set("k", "v")
        async with cairn_kv.aconnect(f"{node}?db=ada%40example.com&protocol=3") as same:
            assert (await same.describe())["name"] == "ada@example.com"
            assert await same.getdel("k") == b"v"


@pytest.mark.parametrize(
    ("external_id", "name"),
    [(10**21, f"id:{10**21}"), ("@é/a b%\xa0", "id:@é%2Fa%20b%25%C2%A0"), ("a|'", "id:a|'")],
)
def test_any_id_gives_a_name(external_id, name):
    assert cairn_kv.database_name(external_id) == name
    assert cairn_kv.connect("redis://localhost").database(name).name == name


@pytest.mark.parametrize("bad", [None, "", "é" * 63])
def test_a_missing_or_oversized_id_is_refused(bad):
    with pytest.raises(ValueError, match="An ID must"):
        cairn_kv.database_name(bad)
