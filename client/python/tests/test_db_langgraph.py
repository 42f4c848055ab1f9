"""LangGraph's data in the diffs and merges of Python, `cairn db` and the console."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

import ormsgpack
import pytest
from langchain_core.messages import AIMessage, HumanMessage, RemoveMessage

import cairn_kv
from cairn_kv._files import Volume
from cairn_kv._steps import run as carry_out
from cairn_kv._within import within
from cairn_kv.langgraph import CairnSaver

from .conftest import free_port
from .terminal import Tool
from .test_branches import N, User
from .test_encrypted import AES
from .test_graphs import CHANNELS, graph_with
from .test_mcp import over_stdio
from .test_users import config, said

THREAD = "cairn:thread:{t}"
LONG = "tea, " * 150


@pytest.fixture(scope="module")
def node() -> Iterator[tuple[str, str]]:
    """The URLs of a server and of its console."""
    port = free_port()
    with cairn_kv.server(options=["--memory", "256mb", "--http-port", str(port)]) as url:
        yield url, f"http://127.0.0.1:{port}"


@pytest.fixture
def ada(node: tuple[str, str], prefix: str) -> Iterator[User]:
    with cairn_kv.connect(node[0]) as client:
        yield User(client, prefix)


@pytest.fixture
def db(node: tuple[str, str]) -> Tool:
    return Tool("db", "--url", node[0])


@pytest.fixture
def console(node: tuple[str, str]) -> Any:
    def ask(database: str, *words: str) -> Any:
        body = json.dumps([["CAIRN.IN", database, "CAIRN.DB", *words, "DECODED"]]).encode()
        request = Request(f"{node[1]}/api/commands", body, {"X-Cairn-Console": "1"})
        with build_opener(ProxyHandler({})).open(request) as response:
            return json.load(response)[0]

    return ask


def fork(ada: User) -> str:
    ada.call("CAIRN.DB", "BRANCH", "NAME", "run")
    return f"{ada.name}/run"


def say(graph: Any, database: str, text: str) -> None:
    graph.invoke({"messages": [HumanMessage(text, id=text)]}, config(database))


def contested(ada: User, channel: str, order: int = 1, **options: Any) -> Any:
    """Continue a thread and change an item in both the origin and its branch `run`."""
    graph = graph_with(channel, CairnSaver(ada.client, **options))
    say(graph, ada.name, "first")
    ada.memory.put(N, "p", {"by": "nobody"}, ttl=60)
    for side, database in [("ours", ada.name), ("theirs", fork(ada))][::order]:
        say(graph, database, side)
        ada.store.database(database).put(N, "p", {"by": side, side: 1}, ttl=60)
        ada.call("SET", "plan", side, db=database)
    return graph


def assert_won(ada: User, graph: Any, side: str) -> None:
    assert said(graph.get_state(ada.config)) == ["first", side]
    assert len(list(graph.get_state_history(ada.config))) == 6
    [item] = ada.memory.search(N, query="x")
    assert (item.value, bool(item.score)) == ({"by": side, "ours": 1, "theirs": 1}, True)
    assert ada.call("GET", "plan") == side.encode()


@pytest.mark.parametrize(
    ("channel", "options"), [*zip(CHANNELS, [{"serde": AES}, {}, {"compress": True}], strict=True)]
)
@pytest.mark.parametrize(("side", "order"), [("ours", 1), ("theirs", -1)])
def test_the_chosen_side_wins_though_it_is_older(
    ada: User, db: Tool, channel: str, options: Any, side: str, order: int
) -> None:
    graph, run = contested(ada, channel, order, **options), f"{ada.name}/run"
    conflicts = [(one["key"], one["part"]) for one in db("merge", run, code=1)["conflicts"]]
    assert conflicts == [
        ("plan", None),
        ("cairn:store:{notes}:item:notes%00p", "by"),
        (THREAD, None),
    ]
    assert "conflict in thread t\nnot merged" in db.text("merge", run, f"--{side}", "--dry-run")
    assert db("merge", run, f"--{side}")["is_merged"]
    assert_won(ada, graph, side)
    assert said(graph.get_state(config(run))) == ["first", "theirs"]
    assert db.text("diff", run) == ""
    assert db("merge", run, "--forget")["conflict_count"] == 0
    assert_won(ada, graph, side)


@pytest.mark.parametrize(("side", "order"), [("ours", 1), ("theirs", -1)])
def test_the_console_merges_alike(ada: User, console: Any, side: str, order: int) -> None:
    graph, run = contested(ada, "transcript", order), f"{ada.name}/run"
    conflicts = console(ada.name, "MERGE", run, "DRYRUN")["value"]["conflicts"]
    assert [label for *_, label in conflicts] == [None, ["item", "notes/p"], ["thread", "t"]]
    assert "CONFLICT" in console(ada.name, "MERGE", run)["error"]
    assert console(ada.name, "MERGE", run, side.upper())["value"]["conflict-count"] == 3
    assert_won(ada, graph, side)


@pytest.mark.parametrize("merger", ["mcp", "raw"])
@pytest.mark.parametrize("channel", CHANNELS)
@pytest.mark.parametrize(("side", "order"), [("ours", 1), ("theirs", -1)])
async def test_the_server_leaves_nothing_of_the_losing_side(
    ada: User, node: tuple[str, str], merger: str, channel: str, side: str, order: int
) -> None:
    ada.memory.put(N, "deleted", {"by": "nobody"})
    graph, run = contested(ada, channel, order), f"{ada.name}/run"
    ada.memory.delete(N, "deleted")
    ada.store.database(run).put(N, "deleted", {"by": "theirs"})
    if merger == "raw":
        ada.call("CAIRN.DB", "MERGE", run, side)
    else:
        async with over_stdio(f"{node[0]}/{ada.name}") as agent:
            await agent("merge", name="run", prefer="main" if side == "ours" else "branch")
    assert said(graph.get_state(ada.config)) == ["first", side]
    assert len(list(graph.get_state_history(ada.config))) == 6
    keys = ["p"] if side == "ours" else ["deleted", "p"]
    assert [item.key for item in ada.memory.search(N)] == keys
    assert ada.memory.get(N, "p").value == {"by": side, side: 1}
    assert all(item.score for item in ada.memory.search(N, query="x"))


def test_a_merge_is_repeated_after_its_rollback(ada: User, db: Tool) -> None:
    say(ada.graph, run := fork(ada), "tea")
    db("snapshot", ada.name, "before")
    db("merge", run)
    db("rollback", ada.name, "before")
    assert db("merge", run, "--forget")["added"] > 0
    assert said(ada.graph.get_state(ada.config)) == ["tea"]


def test_different_fields_need_no_side(ada: User, db: Tool) -> None:
    ada.store.database(run := fork(ada)).put(N, "p", {"a": 1})
    ada.memory.put(N, "p", {"b": 2})
    assert db("merge", run, "--forget")["conflicts"] == []
    assert (ada.memory.get(N, "p").value, ada.branches()) == ({"a": 1, "b": 2}, [])


@pytest.mark.parametrize("denied", ["eval", "rename", "copy", "json.set", "hget", "del"])
def test_a_missing_permission_merges_nothing(ada: User, db: Tool, denied: str) -> None:
    graph = contested(ada, "add_messages")
    ada.client.execute_command("ACL SETUSER", ada.name, "on", ">pw", "~*", "+@all", f"-{denied}")
    login = ["--user", ada.name, "--requirepass", "pw"]
    assert denied in db.refusal("merge", f"{ada.name}/run", "--theirs", *login).lower()
    assert said(graph.get_state(ada.config)) == ["first", "ours"]
    assert ada.memory.get(N, "p").value == {"by": "ours", "ours": 1}


def test_one_message_and_one_memory_are_a_few_lines(ada: User, db: Tool) -> None:
    ada.memory.put(N, "read", {}, ttl=60)
    ada.memory.put(N, "p", {"name": "Ada", "likes": {"tea": "black"}})
    say(ada.graph, run := fork(ada), "hé\x1b")
    ada.store.database(run).put(N, "p", {"name": "Ada", "likes": {"tea": "green"}})
    ada.store.database(run).get(N, "read")
    carry_out(ada.client, within(run, Volume("cairn", "v").write("/f", b"text")))
    ada.call("HSET", "forum:thread:{1}", "title", "not ours", db=run)
    assert db.text("diff", run).splitlines() == [
        *("added file /f", "  + text"),
        *(r"added item notes/hé\u{1b}", "  + {}"),
        *("changed item notes/p", '  - likes.tea: "black"', '  + likes.tea: "green"'),
        *("added thread t", r"  + human: hé\u{1b}", "  (3 checkpoints added)"),
        *("added forum:thread:{1}", "  + title: not ours"),
    ]
    assert "added thread 't'\n  + human: 'hé\\x1b'\n" in ada.store.diff(run).details()
    assert "green" in ada.store.diff(run).details()
    assert "green" not in str(ada.store.diff(run))
    assert db("diff", run)["keys"] == db("diff", run, "--raw")["keys"]
    assert f"added {THREAD}:index\n" in db.text("diff", run, "--name-only")


def shown(ada: User, db: Tool, console: Any, run: str) -> list[tuple[Any, ...]]:
    """Return each changed message's role, old and new text, on which all three must agree."""
    [thread] = db("diff", run)["decoded"]
    rows = [[one.get(name) for name in ("part", "old", "new")] for one in thread["parts"]]
    assert console(run, "CHANGES", THREAD, "BASE", "MAXLEN", "1000")["value"][0] == rows
    found = [
        ((new or old).type, old and old.content, new and new.content)
        for *_, old, new in ada.saver.diff(run).messages
    ]
    assert [tuple(row) for row in rows if row[0] in ("human", "ai")] == found
    return found


@pytest.mark.parametrize("channel", CHANNELS)
@pytest.mark.parametrize("compress", [False, True])
def test_all_three_show_the_same_messages(
    ada: User, db: Tool, console: Any, channel: str, compress: bool
) -> None:
    graph = graph_with(
        channel, CairnSaver(ada.client, compress=compress), lambda _: AIMessage(LONG)
    )
    for number in range(7):
        say(graph, ada.name, f"q{number}")
    graph.invoke({"messages": [("user", "new")]}, config(run := fork(ada)))
    assert shown(ada, db, console, run) == [("human", None, "new"), ("ai", None, LONG)]
    assert "  - notes.count: 13\n  + notes.count: 15\n" in db.text("diff", run)
    db("merge", run)
    ada.saver.database(run).prune(["t"])
    assert shown(ada, db, console, run) == []
    ada.saver.database(run).delete_thread("t")
    assert shown(ada, db, console, run)[-2:] == [("human", "new", None), ("ai", LONG, None)]


@pytest.mark.parametrize("channel", ["add_messages", "transcript"])
def test_edits_and_removals_are_shown(ada: User, db: Tool, console: Any, channel: str) -> None:
    graph = graph_with(channel, ada.saver)
    for text in "abc":
        say(graph, ada.name, text)
    edits = [RemoveMessage("b"), HumanMessage("edited", id="c")]
    graph.update_state(config(run := fork(ada)), {"messages": edits})
    assert shown(ada, db, console, run) == [("human", "b", None), ("human", "c", "edited")]


@pytest.mark.parametrize("channel", CHANNELS)
def test_two_continuations_are_compared(ada: User, db: Tool, channel: str) -> None:
    contested(ada, channel)
    text = db.text("diff", f"{ada.name}/run", "--against", ada.name)
    assert re.findall(". human: .*", text) == ["- human: ours", "+ human: theirs"]


def test_only_its_checkpointer_reads_an_encrypted_thread(ada: User, db: Tool) -> None:
    saver = CairnSaver(ada.client, serde=AES)
    say(graph_with("add_messages", saver), run := fork(ada), "secret")
    assert db.text("diff", run).count("+ messages: (encrypted)") == 2
    assert saver.diff(run).messages[0].new.content == "secret"
    assert [one.new.role for one in ada.store.diff(run).messages] == ["unreadable"] * 2


@pytest.mark.parametrize("compress", [False, True])
def test_a_huge_message_does_not_hide_others(ada: User, console: Any, compress: bool) -> None:
    saver = CairnSaver(ada.client, compress=compress)
    say(
        graph_with("add_messages", saver, lambda _: AIMessage("x" * 3_000_000)),
        run := fork(ada),
        "q",
    )
    rows, _ = console(run, "CHANGES", THREAD, "BASE", "MAXLEN", "99")["value"]
    assert rows[:2] == [["human", None, "q"], ["messages", None, "(too large to show)"]]


@pytest.mark.parametrize("value", [7, [], [1, b"gone"], [2, 2**60, b"x"], [5, "x", 2**60]])
def test_a_corrupt_thread_is_reported(ada: User, db: Tool, value: Any) -> None:
    record = ormsgpack.packb([None, {"messages": value}, [], []])
    head = ormsgpack.packb(["x", 0, 0])
    ada.call("HSET", THREAD, "revision", 1, "c%\0a", record, "t%\0x", head, db=(run := fork(ada)))
    assert "is corrupt" in db.text("diff", run)
    assert "unreadable" in ada.saver.diff(run).details()


def test_a_browser_shows_a_run(ada: User, node: tuple[str, str], tmp_path: Path) -> None:
    if shutil.which("chromium") is None:
        pytest.skip("needs chromium")
    say(ada.graph, run := fork(ada), "<b>thé")
    flags = "--headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage"
    flags += " --disable-background-networking --dump-dom"
    words = [
        "chromium",
        *flags.split(),
        "--virtual-time-budget=5000",
        f"--user-data-dir={tmp_path}",
    ]
    page = subprocess.check_output(
        [*words, f"{node[1]}/#/compare?db={run}"], text=True, timeout=120
    )
    text = re.sub("<[^>]*>", "", page)
    assert "item notes/&lt;b&gt;thé" in text
    assert "human: &lt;b&gt;thé" in text
    assert "cairn:" not in text
