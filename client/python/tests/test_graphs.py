"""Compares graph runs on Cairn with LangGraph's in-memory saver."""

from __future__ import annotations

import asyncio
import operator
import random
from collections.abc import Callable, Iterator
from typing import Annotated, Any, TypedDict

import pytest
import redis.asyncio
from langchain_core.messages import AIMessage, AnyMessage, HumanMessage, RemoveMessage
from langgraph.channels.delta import DeltaChannel
from langgraph.channels.transcript import TranscriptChannel
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import END, START, StateGraph
from langgraph.graph.message import add_messages
from langgraph.store.base import BaseStore
from langgraph.types import Command, Send, interrupt

from cairn_kv._connect import aconnect
from cairn_kv.langgraph import AsyncCairnSaver, AsyncCairnStore, CairnSaver


@pytest.fixture
def saver(url: str, prefix: str) -> Iterator[CairnSaver]:
    with CairnSaver.from_conn_string(url, prefix=prefix) as made:
        yield made


def _append(state: list[AnyMessage], writes: list[Any]) -> list[AnyMessage]:
    for write in writes:
        state = add_messages(state, write)
    return state


CHANNELS = {
    "add_messages": Annotated[list[AnyMessage], add_messages],
    "transcript": Annotated[list[AnyMessage], TranscriptChannel],
    "delta": Annotated[list[AnyMessage], DeltaChannel(_append, snapshot_frequency=3)],
}


def answer(count: int) -> AIMessage:
    return AIMessage(f"answer {count} " * 20, id=f"ai-{count}")


def graph_with(
    channel: str, saver: BaseCheckpointSaver[Any], answer: Callable[[int], AIMessage] = answer
) -> Any:
    """A chat whose messages are kept in one of `CHANNELS`."""
    state = TypedDict("State", {"messages": CHANNELS[channel], "notes": dict, "numbers": list})

    def model(state: dict[str, Any]) -> dict[str, Any]:
        count = len(state["messages"])
        return {
            "messages": [answer(count)],
            "notes": {"count": count, "tools": [{"name": "search", "text": "x" * 200}] * 3},
            "numbers": list(range(count)),
        }

    builder = StateGraph(state)
    builder.add_node("model", model)
    builder.add_edge(START, "model")
    return builder.compile(checkpointer=saver)


def _history(graph: Any, thread: str) -> list[Any]:
    states = graph.get_state_history({"configurable": {"thread_id": thread}})
    return [(state.values, state.next, state.metadata["step"]) for state in states]


@pytest.mark.parametrize("channel", CHANNELS)
def test_conversations_with_edits_and_branches_read_as_in_memory(
    saver: CairnSaver, channel: str
) -> None:
    for seed in range(2):
        histories = []
        for checkpointer in (InMemorySaver(), saver):
            choose = random.Random(seed)
            graph = graph_with(channel, checkpointer)
            thread = f"{channel} {{{seed}}}"
            config = {"configurable": {"thread_id": thread}}
            for turn in range(10):
                at = config
                if turn > 3 and choose.random() < 0.25:
                    past = list(graph.get_state_history(config))
                    at = choose.choice(past[:8]).config
                text = f"turn {turn} " * 30
                messages: list[Any] = [HumanMessage(text, id=f"human-{seed}-{turn}")]
                known = graph.get_state(at).values.get("messages", [])
                if known and choose.random() < 0.3:
                    messages.append(RemoveMessage(choose.choice(known).id))
                graph.invoke({"messages": messages}, at)
            histories.append(_history(graph, thread))
        assert histories[0] == histories[1], f"seed {seed}"


def test_interrupts_and_parallel_tasks_resume(saver: CairnSaver) -> None:
    state = TypedDict("State", {"done": Annotated[list[str], lambda a, b: a + b]})
    calls: list[int] = []

    def work(item: dict[str, int]) -> dict[str, list[str]]:
        calls.append(item["number"])
        if item["number"] == 2:
            return {"done": [f"2 {interrupt('May I?')}"]}
        return {"done": [str(item["number"])]}

    builder = StateGraph(state)
    builder.add_node("work", work)
    builder.add_conditional_edges(
        START, lambda _: [Send("work", {"number": number}) for number in range(4)], ["work"]
    )
    builder.add_edge("work", END)
    config = {"configurable": {"thread_id": "interrupted"}}
    stopped = builder.compile(checkpointer=saver).invoke({"done": []}, config)
    assert stopped["__interrupt__"][0].value == "May I?"
    # Another process has the graph now, and only the task that was interrupted runs again.
    calls.clear()
    resumed = builder.compile(checkpointer=saver).invoke(Command(resume="yes"), config)
    assert resumed == {"done": ["0", "1", "2 yes", "3"]}
    assert calls == [2]


@pytest.mark.parametrize("own_client", [False, True])
async def test_more_runs_and_tasks_than_a_pool_has_connections(
    url: str, prefix: str, own_client: bool
) -> None:
    state = TypedDict("State", {"tasks": int, "done": Annotated[list[int], operator.add]})

    async def work(item: dict[str, int], store: BaseStore) -> dict[str, list[int]]:
        await store.aput(("work",), str(item["number"]), item)
        return {"done": [item["number"]]}

    builder = StateGraph(state).add_node("work", work)
    builder.add_conditional_edges(
        START, lambda state: [Send("work", {"number": n}) for n in range(state["tasks"])], ["work"]
    )
    async with redis.asyncio.Redis.from_url(url) if own_client else aconnect(url) as client:
        saver = AsyncCairnSaver(client, prefix=prefix)
        graph = builder.compile(checkpointer=saver, store=AsyncCairnStore(client, prefix=prefix))
        tasks = [1] * 110 if own_client else [150]
        threads = [{"configurable": {"thread_id": str(n)}} for n in range(len(tasks))]
        await asyncio.gather(*map(graph.ainvoke, ({"tasks": n} for n in tasks), threads))
        stored = await asyncio.gather(*map(saver.aget, threads))
    assert [len(one["channel_values"]["done"]) for one in stored] == tasks
