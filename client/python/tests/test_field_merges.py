"""Merges of items by field, conflict resolution, and branches that outlive a conflict."""

from __future__ import annotations

import asyncio
import json
import random
from typing import Any

import pytest
import redis
from langgraph.graph import MessagesState
from langgraph.runtime import Runtime

import cairn_kv
from cairn_kv.langgraph import (
    MISSING,
    AsyncCairnSaver,
    AsyncCairnStore,
    CairnStore,
    FieldConflict,
    MergeConflictError,
)

from .test_branches import N, User
from .test_users import INDEX, config, graph_of, said

ITEM, VECTORS = "cairn:store:{notes}:item:notes%00p", "cairn:vectors:{notes}:notes%00p"


@pytest.fixture
def ada(near: cairn_kv.Client, prefix: str) -> User:
    return User(near, prefix)


def diverge(ada: User, base: Any, ours: Any, theirs: Any, store: Any = None, **put: Any) -> int:
    """Write three versions of one item, and return the branch."""
    store = store or ada.store
    store.database(ada.name).put(N, "p", base, **put)
    branch = ada.call("CAIRN.DB", "BRANCH")
    store.database(ada.name).put(N, "p", ours, **put)
    store.database(branch).put(N, "p", theirs, **put)
    return branch


def embedded_lengths(ada: User) -> list[int]:
    return sorted(json.loads(ada.call("JSON.GET", VECTORS, "$.vectors[*][1]") or "[]"))


def add(conflict: FieldConflict) -> int:
    return conflict.ours + conflict.theirs - (conflict.base or 0)


async def concurrent_runs(url: str, name: str, count: int, resolve: Any = None) -> None:
    """Each run sets its own field of one profile. With `resolve`, all increment another too."""
    together = asyncio.Barrier(count)

    async def learn(state: MessagesState, runtime: Runtime) -> None:
        profile = (await runtime.store.aget(N, "p")).value
        profile["visits"] += bool(resolve)
        await runtime.store.aput(N, "p", profile | {state["messages"][-1].content: True})
        await together.wait()

    async def run(field: str) -> None:
        async with saver.branch(config(name, field), resolve=resolve) as branch:
            await graph.ainvoke({"messages": field}, branch.config)

    async with cairn_kv.aconnect(url) as client:
        saver = AsyncCairnSaver(client)
        store = AsyncCairnStore(client, index=INDEX, ttl={"default_ttl": 60})
        graph, fields = graph_of(learn, saver, store), [f"f{number}" for number in range(count)]
        await store.database(name).aput(N, "p", {"visits": 0})
        await asyncio.gather(*map(run, fields))
        [found] = await store.database(name).asearch(N, query="x", refresh_ttl=False)
        assert found.score
        assert found.value == {"visits": count * bool(resolve)} | dict.fromkeys(fields, True)
        for field in fields:
            assert said(await graph.aget_state(config(name, field))) == [field]
    with cairn_kv.connect(url) as blocking:
        user = User(blocking, name)
        assert embedded_lengths(user) == [len(json.dumps(found.value))]
        assert user.call("PEXPIRETIME", ITEM) == user.call("PEXPIRETIME", VECTORS) > 0
        assert user.branches() == []


@pytest.mark.parametrize("resolve", [None, add])
async def test_50_runs_on_one_profile_all_merge(near_url: str, prefix: str, resolve: Any) -> None:
    await concurrent_runs(near_url, prefix, 50, resolve)


NAMES = ["a", "", 'q"', "\\", "é,:}", "\0", "1", "\ud800"]
LEAVES = [None, True, 2**70 + 1, 0.1, float("inf"), '"},{\\', "", [], [{"a": "]"}, [1]], {}]


def _edited(rng: random.Random, value: Any, depth: int = 0) -> Any:
    if depth == 3 or (depth and rng.random() < 0.4):
        return rng.choice([*LEAVES, MISSING, MISSING])
    value = value if isinstance(value, dict) else {}
    edits = {name: _edited(rng, value.get(name), depth + 1) for name in rng.sample(NAMES, 4)}
    return {name: one for name, one in (value | edits).items() if one is not MISSING}


def _model(path: tuple[str, ...], base: Any, ours: Any, theirs: Any) -> Any:
    if base in (ours, theirs) or ours is theirs is MISSING:
        return theirs if ours == base else ours
    if not (isinstance(ours, dict) and isinstance(theirs, dict)):
        return repr((path, base, ours, theirs))
    sides = base if isinstance(base, dict) else {}, ours, theirs
    merged = {x: _model((*path, x), *(one.get(x, MISSING) for one in sides)) for x in ours | theirs}
    return {name: one for name, one in merged.items() if one is not MISSING}


def test_random_edits_merge_like_a_model(ada: User) -> None:
    store = CairnStore(ada.client)
    for seed in range(60):
        rng = random.Random(seed)
        base = _edited(rng, {}) if seed % 5 else None
        sides = base, _edited(rng, base), _edited(rng, base)
        store.merge(diverge(ada, *sides, store), resolve=lambda conflict: repr(conflict[2:]))
        assert ada.memory.get(N, "p").value == _model((), *sides), seed


@pytest.mark.parametrize("is_explicit", [False, True])
def test_a_conflict_keeps_its_branch(ada: User, is_explicit: bool) -> None:
    def work() -> None:
        with run:
            ada.graph.invoke({"messages": "paid for"}, run.config)
            ada.store.database(run.number).put(N, "p", {"tea": "green", "b": 2})
            ada.memory.put(N, "p", {"tea": None, "a": 1})
            if is_explicit:
                run.merge()

    run = ada.saver.branch(ada.config)
    with pytest.raises(MergeConflictError, match="fields: 'tea'") as refusal:
        work()
    assert refusal.value.fields == [FieldConflict(N, "p", ("tea",), MISSING, None, "green")]
    with pytest.raises(ZeroDivisionError):
        run.merge(resolve=lambda _: 1 / 0)
    assert ada.branches() == [refusal.value.branch]
    run.merge(resolve=lambda _: MISSING)
    assert ada.memory.get(N, "p").value == {"a": 1, "b": 2}
    assert said(ada.graph.get_state(ada.config)) == ["paid for"]


def test_a_retry_replaces_only_a_kept_branch_of_its_name(ada: User) -> None:
    run = ada.store.branch(ada.config, name="try")
    with pytest.raises(MergeConflictError), run:
        assert [ada.call("INCR", "n", db=db) for db in (run.number, None)] == [1, 1]
    with run, pytest.raises(redis.ResponseError, match="BRANCHEXISTS"):
        ada.store.branch(ada.config, name="try").__enter__()
    assert ada.branches() == []


async def test_a_stale_resolution_is_made_again(ada: User) -> None:
    loop = asyncio.get_running_loop()

    async def overtaken(conflict: FieldConflict) -> int:
        assert asyncio.get_running_loop() is loop
        await ada.memory.aput(N, "p", {"n": 100})
        return add(conflict)

    branch = diverge(ada, {"n": 1}, {"n": 2}, {"n": 2})
    await ada.store.amerge(branch, resolve=overtaken, prefer="theirs")
    assert ada.memory.get(N, "p").value == {"n": 101}


@pytest.mark.parametrize("sides", [(None, {"n": 2}), ({"n": 2}, None)])
@pytest.mark.parametrize("result", [MISSING, {"n": 3}])
def test_a_deletion_against_a_change_is_resolved_whole(ada: User, sides: Any, result: Any) -> None:
    branch = diverge(ada, {"n": 1}, *sides, ttl=60)
    with pytest.raises(TypeError, match="dict or MISSING"):
        ada.store.merge(branch, resolve=lambda _: 3)
    ada.store.merge(branch, resolve=lambda _: result)
    found = [(one.value, bool(one.score)) for one in ada.memory.search(N, query="x")]
    assert found == ([(result, True)] if result else [])


def test_a_combined_item_has_the_vectors_of_its_indexed_fields(ada: User, caplog: Any) -> None:
    store = CairnStore(ada.client, index=INDEX)
    down = CairnStore(ada.client, index={"dims": 2, "embed": lambda _: 1 / 0})
    base = {"a": "1", "b": "22", "c": "333", "private": "x" * 9}
    sides = base, base | {"a": "4444"}, base | {"b": "55555"}
    for merger in (store, ada.saver, down):
        for index, lengths in ((["a", "b", "c"], [3, 4, 5]), (False, [])):
            merger.merge(diverge(ada, *sides, store, index=index))
            assert embedded_lengths(ada) == lengths
    assert caplog.text.count("was not embedded again") == 1


@pytest.mark.parametrize(("ours", "theirs", "wanted"), [(60, 5, 5), (None, 60, None), (90, 5, 90)])
def test_a_changed_ttl_is_kept(ada: User, ours: Any, theirs: Any, wanted: Any) -> None:
    ada.memory.put(N, "p", {}, ttl=60)
    created_at = ada.memory.get(N, "p").created_at
    with ada.store.branch(ada.config) as run:
        ada.memory.put(N, "p", {"a": 1}, ttl=ours)
        ada.store.database(run.number).put(N, "p", {"b": 2}, ttl=theirs)
    for _ in range(2):
        for key in (ITEM, VECTORS):
            assert ada.call("TTL", key) == (pytest.approx(wanted * 60, abs=120) if wanted else -1)
        assert ada.memory.get(N, "p").created_at == created_at


def _contents(ada: User, db: Any = None) -> dict[bytes, Any]:
    reads = {
        b"string": ["GET"],
        b"ReJSON-RL": ["JSON.GET"],
        b"zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    }
    found = {}
    for key in ada.call("KEYS", "*", db=db):
        read, *rest = reads[ada.call("TYPE", key, db=db)]
        found[key] = ada.call(read, key, *rest, db=db), ada.call("PEXPIRETIME", key, db=db)
    return found


def test_a_rejected_merge_changes_neither_side(ada: User) -> None:
    ours, theirs = {"a": "x" * 60_000}, {"b": "y" * 60_000}
    branch = diverge(ada, {}, ours, theirs, ttl=60)
    for db in (None, branch):
        ada.call("SET", "plan", str(db), db=db)
    before = _contents(ada), _contents(ada, branch)
    with pytest.raises(MergeConflictError, match="has changed key b'plan', and"):
        ada.store.merge(branch)
    # Memory runs out at each step of the transaction in turn.
    for quota in range(100_000, 900_000, 10_000):
        assert (_contents(ada), _contents(ada, branch)) == before
        ada.call("CAIRN.DB", "SET", "MAXMEMORY", quota)
        try:
            ada.store.merge(branch, prefer="ours")
        except redis.OutOfMemoryError:
            continue
        break
    assert quota > 100_000
    assert ada.memory.get(N, "p").value == ours | theirs
