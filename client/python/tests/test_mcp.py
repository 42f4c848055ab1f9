"""`cairn mcp`, driven by the official client."""

from __future__ import annotations

import asyncio
import json
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import httpx2
import mcp
import pytest
from mcp.client.streamable_http import streamable_http_client

import cairn_kv
from cairn_kv import Client

from .conftest import free_port
from .terminal import PROGRAM, Tool


class Agent:
    def __init__(self, client: mcp.Client) -> None:
        self.client = client

    async def __call__(self, tool: str, **arguments: Any) -> Any:
        result = await self.client.call_tool(tool, arguments)
        assert not result.is_error, result.content
        return json.loads(result.content[0].text)

    async def refusal(self, tool: str, **arguments: Any) -> str:
        result = await self.client.call_tool(tool, arguments)
        assert result.is_error, result.content
        return result.content[0].text

    async def recall(self, query: str | None = None, **more: Any) -> list[str]:
        return [found["text"] for found in (await self("recall", query=query, **more))["memories"]]

    async def read(self, path: str, **more: Any) -> str:
        return (await self("read_file", path=path, **more))["text"]


@asynccontextmanager
async def over_stdio(url: str, *words: str, mode: str = "auto", **env: str) -> AsyncIterator[Agent]:
    server = mcp.StdioServerParameters(command=PROGRAM, args=["mcp", "--url", url, *words], env=env)
    async with mcp.Client(server, mode=mode) as client:
        yield Agent(client)


@contextmanager
def listening(url: str, *words: str) -> Iterator[str]:
    line = [PROGRAM, "mcp", "--url", url, "--http", "127.0.0.1:0", *words]
    with subprocess.Popen(line, stderr=subprocess.PIPE, text=True) as process:
        try:
            said = process.stderr.readline()
            assert said.startswith("serving "), said
            yield said.split()[1]
        finally:
            process.terminate()
    assert process.returncode == 0


@asynccontextmanager
async def over_http(url: str, mode: str = "auto") -> AsyncIterator[Agent]:
    with listening(url) as address:
        async with mcp.Client(address, mode=mode) as client:
            yield Agent(client)


async def use_all_tools(agent: Agent) -> None:
    assert await agent.recall("tea") == []
    tea = await agent("remember", text="Ada drinks green tea")
    await agent("write_file", path="/notes/plan", text="a\nb\nc\n")
    await agent("snapshot", name="start")
    await agent("branch", name="try")
    await agent("edit_file", path="notes/plan", old_text="a", new_text="A", branch="try")
    await agent("delete", kind="memory", name=tea["id"], branch="try")
    assert sorted((await agent("compare", branch="try"))["changes"], key=str) == [
        {"change": "changed", "file": "notes/plan", "patch": "@@ -1,2 +1,2 @@\n-a\n+A\n b\n"},
        {"change": "removed", "memory": tea["id"], "old": "Ada drinks green tea"},
    ]
    newer, older = (await agent("history"))["history"]
    assert (newer["branch"], older["snapshot"]) == ("try", "start")
    await agent("remember", text="Ada drinks coffee", branch="try")
    await agent("remember", text="Bob runs")
    await agent("edit_file", path="notes/plan", old_text="c", new_text="C")
    assert await agent("merge", name="try") == {
        "added": 1,
        "changed": 1,
        "removed": 1,
        "conflicts": 0,
    }
    assert await agent.recall() == ["Bob runs", "Ada drinks coffee"]
    assert await agent.read("notes/plan") == "A\nb\nC\n"
    assert "no such branch" in await agent.refusal("recall", branch="try")
    await agent("rollback", snapshot="start")
    assert await agent.recall("What is she drinking?") == ["Ada drinks green tea"]
    assert await agent("list_files", prefix="notes/") == {
        "files": [{"path": "notes/plan", "bytes": 6}]
    }


@pytest.mark.parametrize("mode", ["auto", "legacy"])
@pytest.mark.parametrize("transport", [over_stdio, over_http])
async def test_all_tools(own: str, transport: Any, mode: str) -> None:
    page = (Path(__file__).parents[3] / "docs/guides/mcp.md").read_text()
    async with transport(own, mode=mode) as agent:
        tools = (await agent.client.list_tools()).tools
        assert len(tools) == 13
        for tool in tools:
            assert f"`{tool.name}`" in page
            assert all(one["description"] for one in tool.input_schema["properties"].values())
        await use_all_tools(agent)


async def test_a_home_that_is_full_or_read_only(near_url: str, near: Client, prefix: str) -> None:
    near.execute_command(*f"ACL SETUSER {prefix} on >pw ~* +@all -@admin home={prefix}".split())
    url = near_url.replace("//", f"//{prefix}:pw@")
    assert "--db 0" in Tool("mcp", "--url", url).refusal()
    async with over_stdio(url, "--db", "0") as agent:
        await use_all_tools(agent)
        await agent("branch", name="b")
        await agent("edit_file", path="notes/plan", new_text="theirs\n", branch="b")
        await agent("edit_file", path="notes/plan", new_text="ours\n")
        await agent("write_file", path="large", text="x" * 200_000)
        near.execute_command("CAIRN.IN", prefix, "CAIRN.DB", "SET", "MAXMEMORY", 100_000)
        assert "full" in await agent.refusal("remember", text="more")
        assert "full" in await agent.refusal("merge", name="b")
        assert await agent.read("notes/plan") == "a\nb\nc\nours\n"
        assert await agent.read("notes/plan", branch="b") == "a\nb\nc\ntheirs\n"
        await agent("delete", kind="file", name="notes/plan", branch="b")
        await agent("rollback", snapshot="start")
        await agent("remember", text="more")
        near.execute_command("ACL", "SETUSER", prefix, "-@write")
        assert await agent.recall("more") == ["more"]
        assert "NOPERM" in await agent.refusal("rollback", snapshot="start")


async def work_at_once(agents: list[Agent], runs: int) -> None:
    """Each run appends to one file and stores a memory. Every second run uses a branch."""

    async def run(number: int) -> None:
        agent, branch = agents[number // 2 % len(agents)], f"run{number}" if number % 2 else None
        if branch:
            await agent("branch", name=branch)
        await agent("edit_file", path="log", new_text=f"{number}\n", branch=branch)
        await agent("remember", text=f"run {number}", branch=branch)
        if branch:
            await agent("merge", name=branch)

    await agents[0]("write_file", path="log", text="")
    await asyncio.gather(*map(run, range(runs)))
    assert sorted(map(int, (await agents[0].read("log")).split())) == list(range(runs))
    assert (await agents[0]("recall", query="run"))["total"] == runs


async def test_processes_keep_the_edits_of_each_other(own: str) -> None:
    async with over_stdio(own) as one, over_http(own) as other:
        await work_at_once([one, other], 30)
        version = (await one("read_file", path="log"))["version"]
        assert "exists" in await one.refusal("write_file", path="log", text="mine")
        await other("write_file", path="log", text="first", version=version)
        assert "changed" in await one.refusal(
            "write_file", path="log", text="mine", version=version
        )


@pytest.mark.parametrize("prefer", ["main", "branch"])
async def test_only_true_conflicts_need_a_winner(
    own: str, near: Client, prefix: str, prefer: str
) -> None:
    # Each file at the fork, in the main state, in the branch, and merged.
    files = {
        "equal": (None, "x", "x", "x"),
        "appended": ("a", "a\nb", "a\nc", "a\nb\nc"),
        "apart": ("a\nb\nc", "A\nb\nc", "a\nb\nc\nd\n", "A\nb\nc\nd\n"),
        "line": ("a", "main", "branch", prefer),
        "made": (None, "main", "branch", prefer),
        "deleted": ("a", None, "b", "b" if prefer == "branch" else None),
    }

    def put(database: str, state: int) -> None:
        for path, texts in files.items():
            key, text = f"mcp:file:{path}", texts[state]
            near.execute_command(
                "CAIRN.IN", database, *(("SET", key, text) if text else ("DEL", key))
            )

    async def holds(state: int) -> None:
        paths = [file["path"] for file in (await agent("list_files"))["files"]]
        wanted = {path: texts[state] for path, texts in files.items() if texts[state]}
        assert {path: await agent.read(path) for path in paths} == wanted

    async with over_stdio(own) as agent:
        put(prefix, 0)
        await agent("branch", name="b")
        put(prefix, 1)
        put(f"{prefix}/b", 2)
        refusal = await agent.refusal("merge", name="b")
        assert [path for path in files if f'"{path}"' in refusal] == ["line", "made", "deleted"]
        await holds(1)
        assert (await agent("merge", name="b", prefer=prefer))["conflicts"] == 3
        await holds(3)


async def test_text_stays_text_and_bad_input_is_explained(own: str) -> None:
    texts = {
        "-tea) @x:{*": "“Tea”—hot",
        "绿茶": "她喜欢绿茶。",
        "3 inf 1e5": "v3.3",
        "ÜBER the": "über",
        "IT": "Will works in IT",
        "Ada's": "Ada's dog",
        "Bob's": "Bob's cat",
        "☀\ufe0f": "likes☀",
        "❤": "❤\ufe0f",
        "서울": "서울에서 살아요",
        "ชา": "ฉันชอบชาเขียว",
    }
    async with over_stdio(own) as agent:
        for text in texts.values():
            await agent("remember", text=text)
        for query, text in texts.items():
            assert await agent.recall(query) == [text]
        assert await agent.recall("the a") == []
        assert "no words" in (await agent("recall", query="?"))["note"]
        await agent("write_file", path="f", text="aaa")
        assert await agent("list_files", prefix="*") == {"files": []}
        for why, tool, arguments in [
            ("more than once", "edit_file", {"path": "f", "old_text": "aa", "new_text": ""}),
            ("not in the file", "edit_file", {"path": "f", "old_text": "b", "new_text": ""}),
            ("split it", "edit_file", {"path": "f", "new_text": "x" * (256 << 10)}),
            ("a path is", "read_file", {"path": "../f"}),
            ("a branch's name", "recall", {"branch": "other/b"}),
            ("unknown field", "remember", {"text": "x", "brnach": "b"}),
            ("unknown field", "remember", {"text": "x", "target_branch": "b"}),
            ("no dry run", "merge", {"name": "b", "dry_run": True}),
            ("`old_text`", "edit_file", {"path": "f", "search": "aaa", "new_text": ""}),
            ("wrong arguments", "recall", {"limit": -1}),
            ("nothing has", "delete", {"kind": "file", "name": "g"}),
            ("no such snapshot", "delete", {"kind": "snapshot", "name": "g"}),
            ("no such branch", "delete", {"kind": "branch", "name": "g"}),
        ]:
            assert why in await agent.refusal(tool, **arguments)


async def test_long_results_come_in_pages(own: str, near: Client, prefix: str) -> None:
    async def gather(tool: str, field: str, place: str, **arguments: Any) -> list[Any]:
        page = await agent(tool, **arguments)
        assert len(json.dumps(page, ensure_ascii=False).encode()) < 34 << 10
        if f"next_{place}" not in page:
            return [*page[field]]
        arguments[place] = page[f"next_{place}"]
        return [*page[field], *await gather(tool, field, place, **arguments)]

    async with over_stdio(own) as agent:
        await agent("snapshot", name="empty")
        paths = [f"{number:03}" for number in range(250)]
        words = [word for path in paths for word in (f"mcp:file:{path}", "x" * 500)]
        near.execute_command("CAIRN.IN", prefix, "MSET", *words)
        assert [file["path"] for file in await gather("list_files", "files", "after")] == paths
        assert sorted(one["file"] for one in await gather("compare", "changes", "offset")) == paths
        await agent("write_file", path="long", text="€" * 50_000)
        assert await gather("read_file", "text", "offset", path="long") == ["€"] * 50_000
        ids = [(await agent("remember", text="tea " * 2000))["id"] for _ in range(9)]
        assert [one["id"] for one in await gather("recall", "memories", "offset")] == ids[::-1]


async def test_http_refuses_pages_and_strangers(own: str, tmp_path: Path) -> None:
    async def status(address: str, **headers: str) -> int:
        headers["Accept"] = "application/json, text/event-stream"
        request = {"jsonrpc": "2.0", "id": 1, "method": "tools/list"}
        return (await http.post(address, json=request, headers=headers)).status_code

    token = tmp_path / "token"
    token.write_text("0123456789abcdef\n")
    assert "--token-file" in Tool("mcp", "--url", own).refusal("--http", "0.0.0.0:0")
    async with httpx2.AsyncClient(trust_env=False, timeout=60) as http:
        with listening(own) as address:
            assert await status(address) == 200
            assert await status(address, Host="other.example") == 403
            assert await status(address, Origin="https://other.example") == 403
        with listening(own, "--token-file", str(token)) as address:
            assert await status(address) == 401
            assert await status(address, Authorization="Bearer wrong") == 401
            http.headers["Authorization"] = "Bearer 0123456789abcdef"
            assert await status(address, Host="proxy.example") == 200
            assert await status(address, Origin="null") == 403
            async with mcp.Client(streamable_http_client(address, http_client=http)) as client:
                assert await Agent(client).recall() == []


def test_http_does_not_open_a_protected_database(
    near_url: str, near: Client, prefix: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    near.execute_command(*f"ACL SETUSER {prefix} on >pw ~* +@all".split())
    url, tool = near_url.replace("//", f"//{prefix}:pw@"), Tool("mcp", "--db", prefix, "--http")
    for way in (
        f"--url {url}",
        f"--url {near_url} --user {prefix} --requirepass pw",
        f"--url unix://{tmp_path}/socket",
    ):
        assert "any local user" in tool.refusal("127.0.0.1:0", *way.split())
    monkeypatch.setenv("CAIRN_MCP_TOKEN", "")
    assert "a token needs" in tool.refusal("127.0.0.1:0", "--url", near_url)
    monkeypatch.setenv("CAIRN_MCP_TOKEN", "0123456789abcdef")
    with listening(url, "--db", prefix) as address:
        assert httpx2.post(address, trust_env=False).status_code == 401


async def test_delete_names_what_keeps_a_copy(own: str) -> None:
    async with over_stdio(own) as agent:
        await agent("snapshot", name="earlier")
        name = (await agent("remember", text="tea"))["id"]
        await agent("snapshot", name="s")
        await agent("branch", name="b")
        await agent("snapshot", name="t", branch="b")
        kept = [{"snapshot": "s"}, {"branch": "b", "snapshot": "t"}]
        result = await agent("delete", kind="memory", name=name, branch="b")
        assert result["still_in"] == [{"state": "main"}, *kept]
        assert "db erase" in result["note"]
        await agent("write_file", path="f", text="tea")
        await agent("branch", name="c")
        assert (await agent("delete", kind="file", name="f"))["still_in"] == [{"branch": "c"}]


async def test_the_slips_of_models_mislead_nobody(own: str) -> None:
    async with over_stdio(own) as agent:
        await agent("snapshot", name="start")
        assert "another name" in await agent.refusal("branch", name="main")
        await agent("branch", name="b")
        for text in "xyz":
            await agent("remember", text=text, branch="b")
        assert (await agent("merge", branch="b"))["added"] == 3
        assert await agent.recall(limit="1", offset=1.0) == ["y"]
        assert "wrong arguments" in await agent.refusal("recall", limit=1.5)
        undo = (await agent("rollback", snapshot="start"))["undo"]
        assert (await agent("compare"))["since_snapshot"] == undo


async def test_hosts_may_add_arguments(own: str) -> None:
    extra = {"sessionId": "7", "toolCallId": "8", "wait_for_previous": True}
    async with over_stdio(own) as agent:
        for tool in (await agent.client.list_tools()).tools:
            assert "additionalProperties" not in tool.input_schema
            assert "unknown field" not in str(await agent.client.call_tool(tool.name, extra))
        assert (await agent("remember", text="tea", **extra))["ignored_arguments"] == list(extra)
        assert await agent.recall("tea", **extra) == ["tea"]
        assert "`branch`" in await agent.refusal("remember", text="x", branch_name="b")
        assert "`branch`" in await agent.refusal("branch", name="c", branch="b")
        assert "`old_text`" in await agent.refusal("edit_file", path="f", old_str="a", new_text="b")


def test_any_accept_header_is_served(own: str) -> None:
    request, events = {"jsonrpc": "2.0", "id": 1, "method": "tools/list"}, "text/event-stream"
    with httpx2.Client(trust_env=False, timeout=60) as http, listening(own) as address:
        del http.headers["Accept"]
        wanted = http.post(address, json=request).json()
        assert wanted["result"]["tools"]
        for accept in "*/*", "application/json", "application/*", f"{events};q=0", f"{events}, */*":
            assert http.post(address, json=request, headers={"Accept": accept}).json() == wanted
        reply = http.post(address, json=request, headers={"Accept": events})
        assert reply.headers["Content-Type"] == events
        assert json.loads(reply.text.removeprefix("event: message\ndata: ")) == wanted
        assert http.get(address).status_code == 405


async def test_the_database_may_start_later(tmp_path: Path) -> None:
    port = free_port()
    async with over_stdio(f"redis://127.0.0.1:{port}/ada") as agent:
        assert (await agent.client.list_tools()).tools
        assert "start Cairn" in await agent.refusal("remember", text="early")
        with cairn_kv.server(tmp_path, port=port, options=["--memory", "64mb"]):
            await agent("remember", text="tea")
            assert await agent.recall() == ["tea"]
