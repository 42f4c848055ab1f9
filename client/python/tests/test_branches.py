"""A branch for each run: merges by items, threads and files."""

from __future__ import annotations

import asyncio
import base64
import json
import random
from itertools import product
from typing import Any

import pytest
import redis
from langgraph.store.base import PutOp

import cairn_kv
from cairn_kv._files import Volume
from cairn_kv._steps import run as carry_out
from cairn_kv._within import within
from cairn_kv.langgraph import (
    AsyncCairnSaver,
    CairnSaver,
    CairnStore,
    FileChange,
    ItemChange,
    MergeConflictError,
)

from .conftest import until
from .cut import Proxy
from .test_encrypted import AES, OLD_THREAD, PATIENTS, records
from .test_graphs import CHANNELS, graph_with
from .test_users import config, graph_of, note, notes, said

N = ("notes",)
# Models behind an API give slightly different vectors for one text.
NOISY: Any = {"dims": 2, "embed": lambda texts: [[len(one), random.random()] for one in texts]}


class User:
    """A user's database, with a saver and a store."""

    def __init__(self, client: Any, name: str) -> None:
        self.client, self.name, self.config = client, name, config(name)
        self.saver, self.store = CairnSaver(client), CairnStore(client, index=NOISY)
        self.memory = self.store.database(name)
        self.graph = graph_of(note, self.saver, self.store)

    def call(self, *words: Any, db: Any = None) -> Any:
        return self.client.execute_command("CAIRN.IN", db or self.name, *words)

    def branches(self) -> list[int]:
        with self.client.database(self.name) as client:
            return client.describe()["branches"]


@pytest.fixture
def ada(near: cairn_kv.Client, prefix: str) -> User:
    return User(near, prefix)


def test_runs_side_by_side_merge_and_a_failed_one_leaves_nothing(ada: User) -> None:
    def fail() -> None:
        with ada.saver.branch(config(ada.name, "c")) as run:
            ada.graph.invoke({"messages": "c"}, run.config)
            raise KeyError

    with ada.saver.branch(config(ada.name, "a"), name="first") as first:
        ada.graph.invoke({"messages": "a"}, config(f"{ada.name}/first", "a"))
        with ada.store.branch(config(ada.name, "b")) as second:
            ada.graph.invoke({"messages": "b"}, second.config)
        with pytest.raises(KeyError):
            fail()
        assert (notes(ada.store, ada.name), notes(ada.store, first.number)) == (["b"], ["a"])
    assert sorted(one.key for one in ada.memory.search(N, query="x") if one.score) == ["a", "b"]
    assert [said(ada.graph.get_state(config(ada.name, id))) for id in "abc"] == [["a"], ["b"], []]
    assert ada.branches() == []
    with pytest.raises(RuntimeError, match="only within"):
        first.diff()
    with pytest.raises(ValueError, match="not a branch"):
        ada.saver.merge(ada.name)


async def test_a_cancelled_run_is_forgotten(ada: User, near_url: str) -> None:
    async with AsyncCairnSaver.from_conn_string(near_url + "?protocol=2") as saver:

        async def run(text: str) -> None:
            async with asyncio.timeout(None) as timeout, saver.branch(ada.config) as branch:
                await ada.graph.ainvoke({"messages": text}, branch.config)
                if text == "slow":
                    timeout.reschedule(0)
                    await asyncio.Event().wait()

        await run("fast")
        with pytest.raises(TimeoutError):
            await run("slow")
    assert (notes(ada.store, ada.name), ada.branches()) == (["fast"], [])


def test_a_diff_speaks_of_items_and_threads(ada: User, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cairn_kv.langgraph._diffs._PARTS_AT_ONCE", 4)
    for id in ("same", "changed", "gone"):
        ada.graph.invoke({"messages": id}, config(ada.name, id))
    ada.call("CAIRN.DB", "SNAPSHOT", "before")
    with ada.saver.branch(config(ada.name, "changed")) as run:
        assert not run.diff()
        ada.graph.invoke({"messages": "same"}, run.config)
        ada.store.database(run.number).batch(
            [PutOp(N, "changed", {"a": 1}), PutOp(N, "gone", None)]
        )
        ada.saver.database(run.number).delete_thread("gone")
        ada.call("MSET", "plan", "A", "forum:thread:{1}", "no thread of ours", db=run.number)
        diff, history = run.diff(), list(ada.saver.list(run.config))
    assert diff.items == [ItemChange(N, "changed", {}, {"a": 1}), ItemChange(N, "gone", {}, None)]
    changed, gone = diff.threads
    assert changed == ("changed", "changed", [one.checkpoint["id"] for one in history[2::-1]], [])
    assert (gone.thread_id, gone.kind, len(gone.removed_checkpoints)) == ("gone", "removed", 3)
    assert diff.keys == [b"forum:thread:{1}", b"plan"]
    assert ada.store.diff(ada.name, "before") == diff


# The states of an item: its value, whether it has vectors, and its TTL in minutes.
STATES = {
    "none": (None, None, None),
    "mortal": ({"v": "x"}, None, 60),
    "lasting": ({"v": "xx"}, None, None),
    "bare": ({"v": "xxx"}, False, 90),
}


def _bring(store: CairnStore, acts: dict[str, str]) -> None:
    store.search(N, limit=1000)
    store.batch([PutOp(N, key, *STATES[act]) for key, act in acts.items() if act != "read"])


def _assert_has(ada: User, db: Any, states: dict[str, str]) -> None:
    items = {key: STATES[state] for key, state in states.items() if state != "none"}
    found = ada.store.database(db).search(N, query="x", limit=1000, refresh_ttl=False)
    assert {one.key: one.value for one in found} == {key: one[0] for key, one in items.items()}
    keys = [f"cairn:vectors:{{notes}}:notes%00{key}" for key in states]
    lengths = [one and json.loads(one) for one in ada.call("JSON.MGET", *keys, "$..[0][0]", db=db)]
    assert lengths == [{"mortal": [10], "lasting": [11]}.get(one) for one in states.values()]
    for name, wanted in (("index", items), ("deadlines", [k for k in items if items[k][2]])):
        members = ada.call("ZRANGE", f"cairn:store:{{notes}}:{name}", 0, -1, db=db)
        assert set(members) == {f"notes\0{key}".encode() for key in wanted}


@pytest.mark.parametrize(("allow_equal", "prefer"), [(False, "ours"), (True, "theirs")])
def test_each_pair_of_changes_to_an_item(ada: User, allow_equal: bool, prefer: Any) -> None:
    acts = ["read", *STATES]
    cases = {" ".join(one): one for one in product(STATES, acts, acts)}
    base, ours, theirs = (
        {key: one[0] if one[side] == "read" else one[side] for key, one in cases.items()}
        for side in range(3)
    )
    agreed = {key for key in cases if ours[key] == theirs[key]}
    agreed = {key for key in agreed if allow_equal or ours[key] == "none"}
    conflicts = {key for key in cases if ours[key] != base[key] != theirs[key]} - agreed
    _bring(ada.memory, base)
    with ada.store.branch(ada.config, allow_equal=allow_equal) as run:
        _bring(ada.memory, {key: one[1] for key, one in cases.items()})
        _bring(ada.store.database(run.number), {key: one[2] for key, one in cases.items()})
        with pytest.raises(MergeConflictError, match=r"item \('notes',\)") as refusal:
            run.merge()
        assert {one.key for one in refusal.value.conflicts.items} == conflicts
        assert refusal.value.conflicts.keys == []
        _assert_has(ada, ada.name, ours)
        _assert_has(ada, run.number, theirs)
        run.merge(prefer=prefer)
    winner, loser = (ours, theirs) if prefer == "ours" else (theirs, ours)
    _assert_has(ada, ada.name, loser | {k: one for k, one in winner.items() if one != base[k]})
    assert ada.call("KEYS", "cairn:{merge}:write:*:*") == []


def test_items_that_expire_during_a_run_merge(ada: User) -> None:
    ada.memory.batch([PutOp(N, "put", {}, ttl=0.005), PutOp(N, "read", {}, ttl=60)])
    key = "cairn:store:{notes}:item:notes%00read"
    # Use a transaction, so that both sides extend the TTL in time even on a slow machine.
    with ada.client.database(ada.name) as client, client.pipeline() as both:
        both.pexpire(key, 1).execute_command("CAIRN.DB", "BRANCH").pexpire(key, 60_000).get(key)
        _, number, _, packed = both.execute()
    ada.call("SET", key, packed, "PX", 60_000, db=number)
    ada.store.database(number).put(N, "put", {"again": True})
    until(lambda: len(ada.memory.search(N, refresh_ttl=False)) == 1)
    assert notes(ada.store, ada.name) == ["read"]
    ada.store.merge(number)
    assert notes(ada.store, ada.name) == ["put", "read"]


@pytest.mark.parametrize(("channel", "prefer"), [*product(CHANNELS, ["ours", "theirs"])])
def test_two_runs_of_a_thread_conflict_and_one_wins_whole(
    ada: User, channel: str, prefer: Any
) -> None:
    graph = graph_with(channel, ada.saver)
    graph.invoke({"messages": [("user", "first")]}, ada.config)
    with ada.saver.branch(ada.config, allow_equal=True) as run:
        graph.invoke({"messages": [("user", "theirs")]}, run.config)
        graph.invoke({"messages": [("user", "ours")]}, ada.config)
        with pytest.raises(MergeConflictError, match="changed thread 't'"):
            run.merge()
        run.merge(prefer=prefer)
    assert said(graph.get_state(ada.config)) == ["first", prefer]
    assert len(list(graph.get_state_history(ada.config))) == 6


@pytest.mark.parametrize("is_origin_pruned", [True, False])
def test_pruning_takes_nothing_from_the_other_side(ada: User, is_origin_pruned: bool) -> None:
    graph = records(ada.saver)
    graph.invoke({"patients": PATIENTS}, ada.config)
    graph.invoke({"patients": {}}, ada.config)
    with ada.saver.branch(ada.config) as run:
        pruned, written = (ada.name, run.number)[:: 1 if is_origin_pruned else -1]
        # The thread has these values already, in checkpoints that the other side removes.
        graph.invoke({"patients": PATIENTS}, config(written))
        ada.saver.database(pruned).prune(["t"])
        with pytest.raises(redis.ResponseError, match="CONFLICT"):
            ada.call("CAIRN.DB", "MERGE", run.number)
    assert graph.get_state(ada.config).values == {"patients": PATIENTS, "visits": 3}


def test_a_thread_of_version_0_1_0_goes_on_in_a_branch(ada: User) -> None:
    old = json.loads(OLD_THREAD.read_text())
    with ada.client.database(ada.name) as client:
        client.hset("cairn:thread:{t}", mapping=dict(map(base64.b64decode, x) for x in old["data"]))
        client.zadd("cairn:thread:{t}:index", dict.fromkeys(map(base64.b64decode, old["index"]), 0))
    graph = records(saver := CairnSaver(ada.client, serde=AES, ttl={"default_ttl": 60}))
    with saver.branch(ada.config) as run:
        graph.invoke({"visits": 5}, run.config)
        assert graph.get_state(ada.config).values["visits"] == 1
    assert graph.get_state(ada.config).values == {"patients": PATIENTS, "visits": 6}


def test_a_conflict_of_another_key_merges_nothing(ada: User) -> None:
    def count() -> None:
        with ada.saver.branch(ada.config) as run:
            ada.graph.invoke({"messages": "tea"}, run.config)
            ada.call("INCR", "cups", db=run.number)
            ada.call("INCR", "cups")

    with pytest.raises(cairn_kv.ConflictError, match="key b'cups'") as refusal:
        count()
    assert (ada.call("KEYS", "*"), ada.branches()) == ([b"cups"], [refusal.value.branch])


def test_a_file_that_wins_against_its_deletion_is_listed(ada: User) -> None:
    volume = Volume("cairn", "v")
    carry_out(ada.client, within(ada.name, volume.write("/f", b"old")))
    with ada.saver.branch(ada.config, prefer="theirs") as run:
        carry_out(ada.client, within(run.number, volume.write("/f", b"new")))
        carry_out(ada.client, within(ada.name, volume.delete(["/f"])))
        assert run.diff().files == [FileChange("v", "/f", b"old", b"new")]
    assert carry_out(ada.client, within(ada.name, volume.paths(""))) == ["/f"]


def test_a_full_database_refuses_a_merge_whole(ada: User) -> None:
    with ada.store.branch(ada.config, prefer="theirs") as run:
        ada.store.database(run.number).put(N, "tea", {"is": "green"})
        ada.memory.put(N, "tea", {"is": "black"})
        ada.call("CAIRN.DB", "SET", "MAXMEMORY", 1)
        with pytest.raises(redis.OutOfMemoryError):
            run.merge()
        assert ada.memory.get(N, "tea").value == {"is": "black"}
        ada.call("CAIRN.DB", "SET", "RESET")
    assert ada.memory.get(N, "tea").value == {"is": "green"}


def test_a_user_with_a_home_has_branches(ada: User, near_url: str) -> None:
    rules = ["on", ">secret", "~*", "+@all", "-@admin", f"home={ada.name}"]
    ada.client.execute_command("ACL SETUSER", ada.name, *rules)
    with cairn_kv.connect(near_url.replace("//", f"//{ada.name}:secret@")) as client:
        store = CairnStore(client)
        with store.branch({}, prefer="theirs") as run:
            store.database(run.number).put(N, "tea", {"is": "green"})
            store.put(N, "tea", {"is": "black"})
    assert ada.memory.get(N, "tea").value == {"is": "green"}


@pytest.mark.parametrize("connect", [cairn_kv.connect, redis.Redis.from_url])
def test_a_merge_whose_reply_is_lost_succeeds(ada: User, near_url: str, connect: Any) -> None:
    with Proxy(near_url) as proxy, connect(proxy.url) as client:
        with CairnSaver(client).branch(ada.config) as run:
            ada.graph.invoke({"messages": "tea"}, run.config)
            proxy.cut_next(b"EXEC\r\n", lambda: until(lambda: not ada.branches()))
        assert proxy.cuts == 1
    assert notes(ada.store, ada.name) == ["tea"]
