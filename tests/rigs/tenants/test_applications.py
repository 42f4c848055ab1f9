"""Two tenants concurrently run the same application with the same names."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Barrier
from typing import Any, NamedTuple

import cairn_kv
import pytest
import redis
from cairn_kv._databases import fields
from cairn_kv.langgraph import CairnSaver, CairnStore
from kit import TIMEOUT_S
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.runtime import Runtime
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt

from conftest import Nodes, started, until  # noqa: F401

HERE = Path(__file__).parent
WORKERS = HERE.parents[1] / "tests/e2e/workers"
PROGRAMS = sorted({file.stem for file in WORKERS.glob("*.py")} - {"common"})
PYTHON = (os.environ["CAIRN_PYTHON"], "-B")
CELERY = (*PYTHON, "-m", "celery", "-A", "celery_tasks")
WORKER = (*CELERY, "worker", "-n", "same@host", "-P", "solo", "--task-events")
NAMES = ("acme", "bolt")
TASKS = 60

Process = subprocess.Popen[str]
Start = Callable[..., Process]


class User(NamedTuple):
    name: str
    url: str


@pytest.fixture
def hosts(started: Nodes) -> list[str]:  # noqa: F811
    return [f"{node.host}:{node.port}" for node in started.nodes]


@pytest.fixture
def tenants(hosts: list[str]) -> Iterator[list[User]]:
    """Two new tenants, on different nodes if possible. Asserts that no command was rejected."""
    nodes = [cairn_kv.connect(f"redis://{host}") for host in hosts]
    users, limits = [], os.environ.get("TENANT_LIMITS", "").split()
    for name, host in zip(NAMES, (hosts[0], hosts[-1]), strict=True):
        nodes[0].delete_tenant(name)
        token = fields(nodes[0].execute_command("CAIRN.TENANT", "CREATE", name, *limits))["token"]
        users.append(User(name, f"redis://{name}:{token}@{host}"))
    for node in nodes:
        node.acl_log_reset()
    yield users
    for node in nodes:
        with node:
            assert node.acl_log() == []
            assert [node.describe_tenant(name)["refusals"] for name in NAMES] == [0, 0]
            assert node.dbsize() == 0, "an application has worked without its login"


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts a program for a user. Its process group is killed after the test."""
    processes: list[Process] = []

    def start(user: User, *words: object) -> Process:
        (folder := tmp_path / user.name).mkdir(exist_ok=True)
        told = f"{user.url.removeprefix('redis://')} {TASKS} paired {folder}"
        own = {"WORKERS_TOLD": told, "REDIS_URL": user.url, "TENANT": user.name}
        process = subprocess.Popen(
            list(map(str, words)),
            env={**os.environ, **own, "PYTHONPATH": str(WORKERS)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        processes.append(process)
        return process

    yield start
    for process in processes:
        with process, suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def meet(programs: list[Process]) -> None:
    """Barrier: release the programs once all are waiting."""
    for program in programs:
        assert "half way\n" in program.stdout
    for program in programs:
        print(file=program.stdin, flush=True)


def output(program: Process) -> str:
    text, _ = program.communicate(timeout=3 * TIMEOUT_S)
    assert program.returncode == 0
    return text.strip()


def await_worker(user: User, start: Start) -> None:
    ping = (*CELERY, "inspect", "ping", "-d", "same@host", "-t", 5)
    until(lambda: start(user, *ping).wait(TIMEOUT_S) == 0)


@pytest.mark.parametrize("program", PROGRAMS)
def test_each_task_runs_once_at_its_tenant(tenants: list[User], start: Start, program: str) -> None:
    both = [start(tenant, *PYTHON, WORKERS / f"{program}.py") for tenant in tenants]
    meet(both)
    for one in both:
        output(one)


def test_celery_hears_and_stops_only_its_own_worker(tenants: list[User], start: Start) -> None:
    workers = [start(tenant, *WORKER) for tenant in tenants]
    clients = [start(one, *PYTHON, HERE / "celery_events.py", one.name) for one in tenants]
    # Both listen before either sends, and until both have sent.
    meet(clients)
    meet(clients)
    for name, worker, client in zip(NAMES, workers, clients, strict=True):
        assert output(client) == f"{[repr((name,))]} {[worker.pid]}"
    start(tenants[0], *CELERY, "control", "shutdown")
    workers[0].wait(TIMEOUT_S)
    await_worker(tenants[1], start)
    assert workers[1].poll() is None


def test_with_homes_celery_stops_both_workers(hosts: list[str], start: Start) -> None:
    """The control of the test above: these users share their channels."""
    users = [User(name, f"redis://{name}:secret@{hosts[0]}") for name in ("left", "right")]
    workers = []
    for user in users:
        with redis.Redis.from_url(f"redis://{hosts[0]}") as operator:
            operator.execute_command(
                f"ACL SETUSER {user.name} on >secret ~* &* +@all home={user.name}"
            )
        workers.append(start(user, *WORKER))
        await_worker(user, start)
    start(users[0], *CELERY, "control", "shutdown")
    until(lambda: all(worker.poll() is not None for worker in workers))


def test_sidekiq(tenants: list[User], start: Start) -> None:
    jobs = HERE / "sidekiq_jobs.rb"
    for tenant in tenants:
        start(tenant, "sh", "-c", 'exec sidekiq -c 2 -r "$0" >&2', jobs)
    for client in [start(tenant, "ruby", jobs) for tenant in tenants]:
        output(client)


def ask(state: MessagesState, runtime: Runtime) -> dict[str, Any]:
    runtime.store.put(("notes",), "last", {"text": state["messages"][-1].content})
    return {"messages": [("ai", interrupt("Go on?"))]}


@pytest.mark.parametrize(
    "kinds", [(CairnSaver, CairnStore), (RedisSaver, RedisStore)], ids=["cairn", "redis"]
)
def test_langgraph(tenants: list[User], kinds: Any) -> None:
    index = {
        "dims": 2,
        "embed": lambda texts: [[1, len(text)] for text in texts],
        "fields": ["text"],
    }
    thread: Any = {"configurable": {"thread_id": "monday"}}
    both = Barrier(2, timeout=TIMEOUT_S)

    def talk(tenant: User) -> None:
        with (
            kinds[0].from_conn_string(tenant.url) as saver,
            kinds[1].from_conn_string(tenant.url, index=index) as store,
        ):
            saver.setup()
            store.setup()
            builder = StateGraph(MessagesState).add_node(ask).add_edge(START, "ask")
            agent = builder.compile(saver, store=store)
            for step in [{"messages": tenant.name}, Command(resume=tenant.name)] * 3:
                state = agent.invoke(step, thread)
                both.wait()
            assert [one.content for one in state["messages"]] == [tenant.name] * 6
            assert [one.value["text"] for one in store.search(("notes",), query="a")] == [
                tenant.name
            ]
            if is_deleted := tenant is tenants[0]:
                saver.delete_thread("monday")
            both.wait()
            assert len(list(saver.list(thread))) == (0 if is_deleted else 9)

    with ThreadPoolExecutor() as pool:
        list(pool.map(talk, tenants))
