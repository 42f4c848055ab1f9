"""An agent that resumes where it left off, even after `kill -9`.

Install the package as its README says. Then start this, kill it, and start it again.
"""

import operator
import os
import time
from typing import Annotated, TypedDict

from langgraph.graph import END, START, StateGraph

import cairn_kv
from cairn_kv.langgraph import CairnSaver

CHAPTERS = ["The harbour", "A letter", "The storm", "Low tide", "The lamp", "Homewards"]


class Book(TypedDict):
    topic: str
    chapters: Annotated[list[str], operator.add]


def write(book: Book) -> dict[str, list[str]]:
    """One step of the work. Your model is called here."""
    number = len(book["chapters"])
    time.sleep(2)
    return {"chapters": [f"{number + 1}. {CHAPTERS[number]}, a chapter on {book['topic']}"]}


def next_step(book: Book) -> str:
    return "write" if len(book["chapters"]) < len(CHAPTERS) else END


builder = StateGraph(Book)
builder.add_node("write", write)
builder.add_edge(START, "write")
builder.add_conditional_edges("write", next_step)

with cairn_kv.server("./memory") as url, CairnSaver.from_conn_string(url) as checkpointer:
    agent = builder.compile(checkpointer=checkpointer)
    thread = {"configurable": {"thread_id": "my first book"}}
    saved = agent.get_state(thread)
    for line in saved.values.get("chapters", []):
        print("remembered:", line)
    # Without new input, the graph resumes any unfinished step.
    work = None if saved.created_at else {"topic": "the sea", "chapters": []}
    print(f"To kill this agent: kill -9 {os.getpid()}")
    for step in agent.stream(work, thread, durability="sync"):
        print("written:", step["write"]["chapters"][0])
