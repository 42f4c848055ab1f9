"""One compiled graph for all users, each in the database that a config names."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.runtime import Runtime
from langgraph.types import Command, interrupt

import cairn_kv
from cairn_kv.langgraph import AsyncCairnSaver, AsyncCairnStore, CairnSaver, CairnStore

from .test_conformance import passed

INDEX: Any = {"dims": 2, "embed": lambda texts: [[1, len(text)] for text in texts]}


def config(database: object, thread: str = "t") -> Any:
    return {"configurable": {"thread_id": thread, "cairn_database": database}}


def graph_of(node: Any, saver: Any = None, store: Any = None) -> Any:
    builder = StateGraph(MessagesState).add_node("node", node).add_edge(START, "node")
    return builder.compile(checkpointer=saver, store=store)


def note(state: MessagesState, runtime: Runtime) -> None:
    runtime.store.put(("notes",), state["messages"][-1].content, {})


def said(state: Any) -> list[str]:
    return [one.content for one in state.values.get("messages", []) if one.type == "human"]


def notes(store: Any, database: int | str) -> list[str]:
    return [item.key for item in store.database(database).search(())]


async def test_all_81_pass_in_a_named_database(near: cairn_kv.Client, prefix: str) -> None:
    assert await passed("named", lambda: CairnSaver(near, prefix=prefix).database(prefix)) == 81
    assert near.keys(f"{prefix}*") == []


@pytest.mark.parametrize("kinds", [(CairnSaver, CairnStore), (AsyncCairnSaver, AsyncCairnStore)])
async def test_users_with_one_thread_id_stay_apart(near_url: str, prefix: str, kinds: Any) -> None:
    client = (cairn_kv.connect if kinds[0] is CairnSaver else cairn_kv.aconnect)(near_url)
    saver = kinds[0](client, require_database=True)
    store = kinds[1](client, index=INDEX, require_database=True)
    await store.asetup()
    graph, users = graph_of(note, saver, store), [f"{prefix}:ada", f"{prefix}:bob"]
    for user in users * 2:
        await graph.ainvoke({"messages": user}, config(user))
    for user in users:
        state = await graph.aget_state(config(user))
        assert said(state) == [user, user]
        assert "cairn_database" not in state.metadata
        edited = await graph.aupdate_state(state.config, {"messages": "edit"})
        assert said(await graph.aget_state(edited)) == [user, user, "edit"]
        [item] = await store.database(user).asearch(("notes",), query="{}")
        assert (item.key, item.score) == (user, pytest.approx(1))
    await saver.database(users[0]).adelete_thread("t")
    assert [len(said(await graph.aget_state(config(user)))) for user in users] == [0, 3]
    with pytest.raises(ValueError, match="names no database"):
        await store.aget(("notes",), "key")
    with pytest.raises(ValueError, match="names no database"):
        await graph.ainvoke({"messages": "x"}, {"configurable": {"thread_id": "t"}})


def test_the_state_of_a_subgraph_is_found(near: cairn_kv.Client, prefix: str) -> None:
    inner = graph_of(lambda _: {"messages": interrupt("Sure?")})
    graph = graph_of(inner, saver := CairnSaver(near, require_database=True))
    with saver.branch(config(prefix)) as run:
        graph.invoke({"messages": "tea"}, run.config)
    assert said(graph.get_state(config(prefix), subgraphs=True).tasks[0].state) == ["tea"]
    below = graph.get_state(config(prefix)).tasks[0].state
    assert said(next(graph.get_state_history(below))) == ["tea"]
    with saver.branch(config(prefix)) as run:
        graph.invoke(Command(resume="yes"), run.config)
    assert said(graph.get_state(config(prefix))) == ["tea", "yes"]


def test_a_graph_within_a_node_stays_in_the_branch(near: cairn_kv.Client, prefix: str) -> None:
    inner = graph_of(note, saver := CairnSaver(near), CairnStore(near))
    graph = graph_of(lambda state: inner.invoke(state, {"configurable": {"thread_id": "u"}}), saver)
    with saver.branch(config(prefix)) as run:
        graph.invoke({"messages": "tea"}, run.config)
        assert str(run.diff()) == "added item ('notes',) 'tea'\nadded thread 't'\nadded thread 'u'"


@pytest.mark.parametrize("has_saver", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
async def test_helper_graphs_stay_in_their_users_database(
    near: cairn_kv.Client, prefix: str, has_saver: bool, is_async: bool
) -> None:
    saver = CairnSaver(near, prefix=prefix) if has_saver else None
    store = CairnStore(near, prefix=prefix)

    def calling(helper: Any, **more: str) -> Any:
        own = {"configurable": {"thread_id": f"helper {id(helper)}", **more}}

        async def node(state: MessagesState) -> None:
            await helper.ainvoke(state, own)

        return graph_of(node if is_async else lambda state: helper.invoke(state, own), saver, store)

    async def run(graph: Any, text: str, config: Any) -> None:
        if is_async:
            await graph.ainvoke({"messages": text}, config)
        else:
            await asyncio.to_thread(graph.invoke, {"messages": text}, config)

    users, common = [f"{prefix}:ada", f"{prefix}:bob"], f"{prefix}:common"
    inner = calling(graph_of(note, saver, store))
    await asyncio.gather(*(run(calling(inner), user, config(user)) for user in users))
    assert near.keys(f"{prefix}*") == []
    async with store.branch(config(users[0])) as branch:
        await run(calling(inner, cairn_database=common), "shared", branch.config)
    await run(calling(inner), "nobody", {"configurable": {"thread_id": "t"}})
    found = [notes(store, database) for database in (*users, common, 0)]
    assert found == [[users[0]], [users[1]], ["shared"], ["nobody"]]


def test_a_view_is_shared_by_all_users_on_any_server(url: str, prefix: str) -> None:
    with CairnStore.from_conn_string(url, prefix=prefix) as store:
        graph_of(note, store=store.database(0)).invoke({"messages": "tea"}, config("ada"))
        assert store.get(("notes",), "tea")
        with pytest.raises(ValueError, match="would not follow"):
            store.database(0).branch(config("ada"))


@pytest.mark.parametrize("bad", [None, "", "0", "42", "-0", -1, False, "a b", "a/b/c", "a\n"])
def test_a_doubtful_database_is_refused(near: cairn_kv.Client, bad: object) -> None:
    with pytest.raises(ValueError, match="names no database"):
        graph_of(note, CairnSaver(near), CairnStore(near)).invoke({"messages": "x"}, config(bad))
