"""Tenant methods, `cairn tenant`, and using the package as a tenant."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import redis

import cairn_kv
from cairn_kv import Client
from cairn_kv._tenants import _url
from cairn_kv.langgraph import CairnSaver, CairnStore

from .terminal import PROGRAM, Tool
from .test_conformance import passed
from .test_hosts import done
from .test_mcp import over_stdio, use_all_tools
from .test_users import INDEX, config, graph_of, note, notes, said

# Disable time limits, which a loaded machine could trigger.
UNTIMED: Any = {"cpu_ms": 0, "time_limit_ms": 0}
LIMITS: Any = {"policy": "allkeys-lru", "connections": 20, "ops": 3000, "cpu_ms": 900}
LIMITS |= {"time_limit_ms": 9000, "keep": 2, "branches": 3}
SHOWN = {"maxmemory": 5 << 20, "policy": "allkeys-lru", "connections_max": 20, "ops_max": 3000}
SHOWN |= {"cpu_ms_max": 900, "time_limit_ms": 9000, "keep": 4, "branches_max": 3}


@pytest.fixture(scope="module")
def node() -> Iterator[str]:
    with cairn_kv.server(options=["--memory", "256mb", "--allow-unauthenticated", "yes"]) as url:
        yield url


@pytest.fixture
def operator(node: str) -> Iterator[Client]:
    with cairn_kv.connect(node) as client:
        yield client
        for name in client.tenants():
            client.delete_tenant(name)


@pytest.fixture
def own(operator: Client) -> str:
    return operator.create_tenant("acme", **UNTIMED).url


def gets_in(url: str) -> bool:
    with cairn_kv.connect(url) as client:
        try:
            return bool(client.ping())
        except redis.AuthenticationError:
            return False


@pytest.mark.parametrize("connect", [cairn_kv.connect, cairn_kv.aconnect])
async def test_an_operator_manages_a_tenant(node: str, connect: Any, caplog: Any) -> None:
    client = connect(f"{node}/3")
    with pytest.raises(TypeError, match="max_bytes"):
        await done(client.create_tenant("acme", memory=1))
    first = await done(client.create_tenant("acme", max_bytes=5 << 20, **LIMITS))
    assert first.url == node.replace("//", f"//acme:{first.token}@")
    assert "no password" in caplog.text
    assert first.token not in repr(first) + caplog.text
    await done(client.set_tenant_limits("acme", keep=4, ops=None))
    assert SHOWN.items() <= (await done(client.describe_tenant("acme"))).items()
    assert await done(client.tenants()) == ["acme"]
    await done(client.suspend_tenant("acme"))
    assert not gets_in(first.url)
    await done(client.resume_tenant("acme"))
    second = await done(client.renew_tenant_token("acme", keep_old=True))
    assert gets_in(first.url)
    assert gets_in((await done(client.renew_tenant_token("acme"))).url)
    assert not gets_in(second.url)
    assert [await done(client.delete_tenant("acme")) for _ in range(2)] == [True, False]
    await done(client.connection_pool.disconnect())


@pytest.mark.parametrize("connect", [cairn_kv.connect, cairn_kv.aconnect])
@pytest.mark.parametrize("url", ["rediss://{}@a:1", "rediss://{}@a:1,[::1]:2", "unix://{}@/a%20b"])
def test_the_url_leads_where_the_operators_does(connect: Any, url: str) -> None:
    pool = connect(url.format("root:secret") + "?db=3").connection_pool
    assert _url(pool, "acme:token") == url.format("acme:token")


def test_the_command_manages_a_tenant(node: str, operator: Client) -> None:
    tenant = Tool("tenant", "--url", node)
    limits = [f"--{name.replace('_', '-')}={value}" for name, value in LIMITS.items()]
    line = [PROGRAM, "tenant", "create", "acme", "--url", node, "--maxmemory", "5mb", *limits]
    made = subprocess.run(line, capture_output=True, text=True, check=True)
    [first] = made.stdout.splitlines()
    assert "no password" in made.stderr
    assert "TENANTEXISTS" in tenant.refusal("create", "acme")
    assert "give a limit" in tenant.refusal("set", "acme")
    assert "256mb" in tenant.refusal("set", "acme", "--maxmemory", "much", code=2)
    tenant("set", "acme", "--keep", 4)
    assert SHOWN.items() <= Tool("tenant", "--url", first)("info").items()
    assert (tenant("list"), tenant.text("list")) == ({"tenants": ["acme"]}, "acme\n")
    tenant("suspend", "acme")
    assert "suspended" in tenant.text("info", "acme")
    tenant("resume", "acme")
    second = tenant("renew", "acme", "--keep-old")["url"]
    assert gets_in(first)
    by_socket = Tool("tenant", "--url", f"unix://{operator.info()['unixsocket']}")
    assert gets_in(by_socket("renew", "acme")["url"])
    assert not gets_in(second)
    assert "--yes" in tenant.refusal("delete", "acme")
    assert tenant("delete", "acme", "--yes") == {"deleted": "acme"}
    assert "no tenant" in tenant.refusal("delete", "acme", "--yes")


async def test_all_81_pass_for_a_tenant(own: str) -> None:
    with cairn_kv.connect(own) as client:
        assert await passed("tenant", lambda: CairnSaver(client)) == 81


def test_two_tenants_run_one_graph_in_branches(operator: Client) -> None:
    for name in ("acme", "bolt"):
        with cairn_kv.connect(operator.create_tenant(name, **UNTIMED).url) as client:
            saver, store = CairnSaver(client), CairnStore(client, index=INDEX)
            store.setup()
            graph = graph_of(note, saver, store)
            for db in (0, 5):
                with saver.branch(config(db), name="trial") as run:
                    graph.invoke({"messages": name}, run.config)
                    assert [item.key for item in store.diff(f"{db}/trial").items] == [name]
                assert said(graph.get_state(config(db))) == notes(store, db) == [name]
            assert [item.key for item in store.search((), query="a")] == [name]
            assert client.describe_tenant()["name"] == name


@pytest.mark.parametrize("by_socket", [False, True])
def test_a_tenant_gets_copies(operator: Client, own: str, by_socket: bool, tmp_path: Path) -> None:
    if by_socket:
        own = f"unix{own[5 : own.index('@')]}@{operator.info()['unixsocket']}"
    (file := tmp_path / "file").write_bytes(b"abc")
    with cairn_kv.connect(own) as client:
        assert not client.reads_in_place()
        client.put_array("array", np.frombuffer(b"abc", "uint8"))
        assert client.adopt_file("file", file) == "copied"
        with client.write_artifact("draft", 3) as draft:
            draft.buffer[:] = b"abc"
        assert {client.array(key).tobytes() for key in ("array", "file", "draft")} == {b"abc"}
        Tool("model", "--url", own)("push", "tiny", "v1", tmp_path)
        client.model("tiny").switch("v1")
        assert client.model("tiny").current() == "v1"


async def test_an_agent_has_all_tools_as_a_tenant(own: str) -> None:
    async with over_stdio(own, "--db", "0") as agent:
        await use_all_tools(agent)


def test_a_tenant_merges_in_a_terminal(own: str) -> None:
    db = Tool("db", "--url", own)
    branch = db("branch", 0, "run")["branch"]
    with cairn_kv.connect(f"{own}/{branch}") as client:
        client.set("plan", "B")
    assert [key["key"] for key in db("diff", branch)["keys"]] == ["plan"]
    assert db("merge", branch, "--forget")["added"] == db("info", 0)["keys"] == 1


def test_a_tenants_users_have_their_own_databases(own: str) -> None:
    db, user = Tool("db", "--url", own), "auth0|josé"
    with cairn_kv.connect(own) as client:
        store = CairnStore(client)
        store.database(user).put(("user",), "profile", {"a": 1})
        with store.branch({"configurable": {"cairn_database": user}}, name="run"):
            store.database(f"{user}/run").put(("user",), "profile", {"a": 1, "b": 2})
            store.database(user).put(("user",), "profile", {"a": 3})
        assert store.database(user).get(("user",), "profile").value == {"a": 3, "b": 2}
        assert [one["name"] for one in client.databases()] == [user]
    assert "no such database" in db.refusal("info", "auth0|jose")
    assert "all named databases" in db.refusal("forget", 0)
