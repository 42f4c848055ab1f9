"""A three-node cluster, in which any node accepts any command."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import kit
import pytest
import redis

import cairn_kv
from cairn_kv.langgraph import AsyncCairnSaver, AsyncCairnStore, CairnStore

from .conftest import until
from .terminal import PROGRAM, Tool
from .test_branches import User
from .test_conformance import passed
from .test_db_langgraph import assert_won, contested
from .test_field_merges import concurrent_runs
from .test_models import published, read
from .test_once import LOSE_REPLY, Lossy


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[str]]:
    with kit.Cluster(tmp_path, 3, {"memory": "256mb", "allow-unauthenticated": "yes"}) as cluster:
        yield [node.url for node in cluster.nodes]
        # Tests kill nodes by their process ID, which must not count as a failure.
        for node in cluster.nodes:
            node.kill()


def _writes(url: str) -> bool:
    with redis.Redis.from_url(url) as client:
        try:
            return bool(client.set("ready", "yes"))
        except redis.RedisError:
            return False


async def test_all_81_pass_through_a_node_that_follows(nodes: list[str]) -> None:
    with redis.Redis.from_url(nodes[0]) as client:
        leads = client.info("replication")["raft_role"] == "leader"
    async with AsyncCairnSaver.from_conn_string(nodes[1 if leads else 0]) as saver:
        assert await passed("three nodes", lambda: saver) == 81


def test_the_agent_with_branches_outlives_the_leader(nodes: list[str]) -> None:
    told = []
    for url in nodes:
        with redis.Redis.from_url(url) as client:
            told.append(client.info())
    leader = next(info for info in told if info["raft_role"] == "leader")
    follower = next(url for url, info in zip(nodes, told, strict=True) if info is not leader)
    example = Path(__file__).parents[1] / "examples" / "branches.py"
    words = [sys.executable, "-u", str(example), f"{follower}/100"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as agent:
        assert agent.stdout
        assert agent.stdout.readline() == "failed with 24 kg, after 6 new keys\n"
        with redis.Redis.from_url(follower) as client:
            until(lambda: client.info("cairn")["databases"] >= 3)
        os.kill(leader["process_id"], signal.SIGKILL)
        assert agent.stdout.read() == "two ways are worth [33, 44]\nkept ['stove', 'tent']\n"
    assert agent.returncode == 0


async def test_runs_merge_through_every_node_of_a_sharded_cluster(nodes: list[str]) -> None:
    shard = [PROGRAM, "cluster", "--port", nodes[0].rpartition(":")[2], "shards", "2", "--yes"]
    # A new cluster may still be negotiating its engine version.
    until(lambda: subprocess.run(shard, capture_output=True).returncode == 0)
    await concurrent_runs(nodes[1], "ada", 8)
    for url, name in zip(nodes, ("bob", "eve", "joe"), strict=True):
        with cairn_kv.connect(url) as client:
            user, db = User(client, name), Tool("db", "--url", url)
            graph = contested(user, "transcript")
            assert "+ human: theirs" in db.text("diff", f"{name}/run")
            db("merge", f"{name}/run", "--theirs")
            assert_won(user, graph, "theirs")


def test_a_model_from_one_node_is_read_on_all(nodes: list[str]) -> None:
    clients = [cairn_kv.connect(url) for url in nodes]
    for number, client in enumerate(clients):
        model = published(client, f"model-{number}", 2)
        assert [read(other.model(model.name)) for other in clients] == [2, 2, 2]
        model.rollback()
        assert [read(other.model(model.name)) for other in clients] == [1, 1, 1]


def test_a_write_outlives_the_leader_that_executed_it(nodes: list[str]) -> None:
    told = {url: cairn_kv.connect(url).info() for url in nodes}
    leader = next(url for url in nodes if told[url]["raft_role"] == "leader")
    others = ",".join(url.removeprefix("redis://") for url in nodes if url != leader)
    with Lossy(leader) as proxy, cairn_kv.connect(f"{proxy.url},{others}/100") as cairn:
        pid = told[leader]["process_id"]
        proxy.plan(b"BRANCH", LOSE_REPLY, then=lambda: os.kill(pid, signal.SIGKILL))
        pipeline = cairn.pipeline(False).get("n").incr("n").execute_command("CAIRN.DB", "BRANCH")
        assert pipeline.execute() == [None, 1, *cairn.describe()["branches"]]
        assert cairn.info()["process_id"] != pid


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
async def test_concurrent_writes_run_once_when_their_leader_fails(
    nodes: list[str], fault: int
) -> None:
    nodes.sort(key=lambda url: cairn_kv.connect(url).info()["raft_role"] != "leader")
    hosts = ",".join(node.removeprefix("redis://") for node in nodes)
    async with cairn_kv.aconnect(f"redis://{hosts}?socket_timeout=2") as cairn:
        pid, counts = (await cairn.info())["process_id"], []

        async def count() -> None:
            for _ in range(10):
                counts.append(await cairn.incr("n"))
                assert counts[-1] <= int(await cairn.get("n"))
                if len(counts) >= 1000 and not killed:
                    killed.append(os.kill(pid, fault))

        killed: list[None] = []
        await asyncio.gather(*(count() for _ in range(300)))
    assert killed
    assert sorted(counts) == list(range(1, 3001))


async def test_stores_outlive_their_own_node(nodes: list[str]) -> None:
    url = "redis://" + ",".join(node.removeprefix("redis://") for node in nodes)
    with cairn_kv.connect(url) as client:
        async with AsyncCairnStore.from_conn_string(url) as store:
            await store.aput(("n",), "before", {})
            client.put_artifact("file", b"x")
            os.kill(client.info("server")["process_id"], signal.SIGKILL)
            await store.aput(("n",), "after", {})
        assert client.array("file").tobytes() == b"x"
        assert [item.key for item in CairnStore(client).search(("n",))] == ["after", "before"]


def test_the_accounts_of_a_tenant_are_summed_over_the_nodes(nodes: list[str]) -> None:
    def is_made() -> bool:
        # A new cluster may still be negotiating its engine version.
        with suppress(redis.RedisError):
            operator.create_tenant("acme")
        return operator.tenants() == ["acme"]

    def counted(url: str) -> tuple[int, int]:
        account = Tool("tenant", "--url", url)("info", "acme")
        return account["nodes_counted"], account["connections"]

    with ExitStack() as stack:
        operator = stack.enter_context(cairn_kv.connect(nodes[0]))
        until(is_made)
        login = f"//acme:{operator.renew_tenant_token('acme').token}@"
        for url in nodes:
            until(lambda url=url: _writes(url.replace("//", login)))
            stack.enter_context(redis.Redis.from_url(url.replace("//", login))).ping()
        until(lambda: counted(nodes[1].replace("127.0.0.1", "localhost")) == (3, 3))
        # The URL names no advertised address, so the password is not sent to any of them.
        assert counted(f"unix://{operator.info()['unixsocket']}") == (1, 1)
