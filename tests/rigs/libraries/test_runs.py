"""200 concurrent runs of one user's agent, each in its own branch, while the leader is killed."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from typing import Any

import cairn_kv
import pytest
from cairn_kv.langgraph import AsyncCairnSaver, AsyncCairnStore
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.runtime import Runtime

from conftest import Nodes

RUNS = 200
MEMORIES = ("memories",)
INDEX = {"dims": 2, "embed": lambda texts: [[1, len(text)] for text in texts]}


class GaveUpError(Exception):
    """The failure of every fifth run, after it has written its memories."""


@pytest.mark.parametrize("moment", ["branched", "written", "merged"])
async def test_only_the_runs_that_succeed_are_remembered(nodes: Nodes, moment: str) -> None:
    together, is_time, reached = asyncio.Barrier(RUNS), asyncio.Event(), Counter()

    def reach(stage: str) -> None:
        reached[stage] += 1
        if stage == moment and reached[stage] == RUNS // 4:
            is_time.set()

    async def remember(state: MessagesState, runtime: Runtime) -> dict[str, Any]:
        number = int(state["messages"][0].content)
        # Every run refreshes this item's TTL and rewrites it unchanged.
        profile = await runtime.store.aget(MEMORIES, "profile")
        await runtime.store.aput(MEMORIES, "profile", profile.value)
        for part in "ab":
            await runtime.store.aput(MEMORIES, f"{number}{part}", {"run": number})
        reach("written")
        await together.wait()
        if number % 5 == 0:
            raise GaveUpError
        return {"messages": [("ai", "Noted.")]}

    def config(number: int) -> dict[str, Any]:
        return {"configurable": {"thread_id": str(number), "cairn_database": "ada"}}

    async def run(number: int) -> bool:
        try:
            async with saver.branch(config(number)) as branch:
                reach("branched")
                await agent.ainvoke({"messages": str(number)}, branch.config)
        except GaveUpError:
            return False
        reach("merged")
        return True

    async def kill() -> Counter[str]:
        await is_time.wait()
        leader.kill()
        then = reached.copy()
        await asyncio.to_thread(nodes.revive, leader)
        return then

    with cairn_kv.connect(nodes.url + "/ada") as ada:
        ada.set("owner", "Ada")
        leader = nodes.leader_of("ada")
    async with cairn_kv.aconnect(nodes.url_of_all(leader)) as client:
        saver = AsyncCairnSaver(client)
        store = AsyncCairnStore(client, index=INDEX, ttl={"default_ttl": 60})
        builder = StateGraph(MessagesState).add_node(remember).add_edge(START, "remember")
        agent, memory = builder.compile(checkpointer=saver, store=store), store.database("ada")
        await memory.aput(MEMORIES, "profile", {"tea": "green"})
        began = time.monotonic()
        then, *outcomes = await asyncio.gather(kill(), *map(run, range(RUNS)))
        print(f"{sum(outcomes)} merged in {time.monotonic() - began:.0f} s; killed at {dict(then)}")

        good = [number for number in range(RUNS) if number % 5]
        assert [number for number in range(RUNS) if outcomes[number]] == good
        assert then[moment] < len(good)
        wanted = {f"{number}{part}": {"run": number} for number in good for part in "ab"}
        for query in (None, "tea"):
            found = await memory.asearch(MEMORIES, query=query, limit=3 * RUNS)
            assert {one.key: one.value for one in found} == wanted | {"profile": {"tea": "green"}}
        assert all(one.score for one in found)
        for number in range(RUNS):
            said = (await agent.aget_state(config(number))).values.get("messages", [])
            assert [one.content for one in said] == ([str(number), "Noted."] if number % 5 else [])
    with cairn_kv.connect(nodes.url + "/ada") as ada:
        assert len(ada.keys("*:item:*")) == len(wanted) + 1
        assert ada.describe()["branches"] == []
