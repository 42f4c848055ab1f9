"""Backup, databases, search and tenants. The peers' builds have no equivalents."""

import itertools
import json
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from operator import itemgetter
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory

import kit

from deployments import Deployment
from measure import SET, UNTIMED_S, Bench, Load, seconds_of
from report import Row, Section, each, throughput

DIMENSIONS = 384
# Any four digits are the bytes of a FLOAT32.
VECTOR = "#" * 4 * DIMENSIONS
DOCUMENT = json.dumps({f"member{n:02}": "#" * 50 for n in range(16)}, separators=(",", ":"))
NEIGHBORS = {
    "idle": None,
    "floods `GET`": Load("GET k", "$", pipeline=100),
    "floods `SET`": Load("SET k VALUE", pipeline=100),
    "runs endless scripts": Load("EVAL_RO while(true)do^end 0", rejection="", clients=1),
}


def _backup_and_restore_seconds(server: Deployment) -> tuple[float, float]:
    with TemporaryDirectory(dir=server.directory) as own:
        Path(own, "backup").mkdir()
        url, port = f"file://{own}/backup", server.nodes[0].port
        backup_s = seconds_of(lambda: server.run_tool("backup", "--to", url, "--port", port))
        restore = partial(server.run_tool, "restore", "--from", url, "--dir", f"{own}/data")
        return backup_s, seconds_of(restore)


@contextmanager
def _uploading(server: Deployment) -> Iterator[None]:
    """Run a continuous backup, from its first restore point on."""
    (repository := server.directory / "repository").mkdir()
    port, since_ms = server.nodes[0].port, time.time() * 1e3
    words = server.tool("backup", "--follow", "--to", f"file://{repository}", "--port", port)
    uploader = kit.Server(words, server.directory / "uploader.log", port)

    def has_point() -> bool:
        uploader.check_running()
        return server.number("backup_last_time_ms") > since_ms

    try:
        uploader.start()
        kit.until("a restore point", has_point)
        yield
        uploader.check_running()
    finally:
        uploader.kill()


def backup(bench: Bench) -> Section:
    count = 10 * bench.keys
    yield f"One node on disk with {count:,} keys, and a repository on the same disk."
    with bench.start(bench.cairns(on_disk=True)) as servers, ExitStack() as uploaders:
        bench.preload(servers, Load("SET key:KEY " + "#" * 100), count)
        bench.preload(servers, SET)
        times = bench.repeat(servers, _backup_and_restore_seconds)
        yield Row("backup, s", each(times, itemgetter(0)))
        yield Row("restore, s", each(times, itemgetter(1)))
        # In this order, because a node keeps its log for an uploader that has stopped.
        yield throughput("`SET`, k/s", bench.compare(servers, SET))
        for server in servers:
            uploaders.enter_context(_uploading(server))
        yield throughput("the same during continuous backup", bench.compare(servers, SET))


def databases(bench: Bench) -> Section:
    count, changed = 10 * bench.keys, bench.keys // 10
    yield f"Milliseconds, for a database of {count:,} keys in memory."
    names = ["snapshot", "branch", f"merge of {changed:,} changed keys", "rollback"]

    def cycle_ms(server: Deployment, changed: int = changed) -> list[float]:
        times: list[float] = []

        def timed(*words: str | int) -> int:
            start = time.monotonic()
            reply: int = connection.call("CAIRN.DB", *words)
            times.append(1e3 * (time.monotonic() - start))
            return reply

        with server.nodes[0].connect() as connection:
            connection.call("SELECT", 100)
            timed("SNAPSHOT", "before", "REPLACE")
            branch = timed("BRANCH")
            zeros = "0" * (len(str(count - 1)) - len(str(changed - 1)))
            change = Load(f"SET key:{zeros}KEY changed", setup=f"SELECT {branch}")
            bench.preload([server], change, changed)
            timed("MERGE", branch)
            connection.call("CAIRN.IN", branch, "CAIRN.DB", "FORGET")
            timed("ROLLBACK", "before")
        return times

    with bench.start(bench.cairns()) as servers:
        bench.preload(servers, replace(SET, setup="SELECT 100"), count)
        times = bench.repeat(servers, cycle_ms)
        large = bench.repeat(servers, partial(cycle_ms, changed=bench.keys))
    yield from (Row(name, each(times, itemgetter(at))) for at, name in enumerate(names))
    yield Row(f"merge of {bench.keys:,} changed keys", each(large, itemgetter(2)))


def json_and_search(bench: Bench) -> Section:
    yield (
        f"Requests per CPU second, in memory. Searches return the best ten of {bench.keys:,} "
        "hashes, each with a tag, a number and 20 of 1,000 equally common words, or with a vector."
    )
    write_json = Load(f"JSON.SET json:#### $ {DOCUMENT}").pipelined()
    write_hash = Load("HSET doc:KEY tag t## n 1### text " + "^".join(["w###"] * 20), ":")
    # Smaller indexes can have fewer than ten matches.
    search = Load("", "*21" if bench.keys >= 100_000 else "*", clients=2)
    nearest = f"*=>[KNN^10^@v^$q] PARAMS 2 q {VECTOR} RETURN 1 __v_score DIALECT 2"
    loads = {
        "`JSON.SET` of 1 KB, pipelined": write_json,
        "`JSON.GET` of one member, pipelined": Load(
            "JSON.GET json:#### $.member07", "$"
        ).pipelined(),
        "search by tag and range, sorted": replace(
            search, request="FT.SEARCH docs @tag:{t##}^@n:[1000^1499] SORTBY n"
        ),
        "full-text search for two words": replace(search, request="FT.SEARCH docs w###^w###"),
        f"exact vector search, {DIMENSIONS} dimensions": replace(
            search, request=f"FT.SEARCH vectors {nearest}", reply="*21"
        ),
        "`HSET` that updates the index, pipelined": replace(write_hash.pipelined(), clients=4),
    }
    vector_field = f"v VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2"
    with bench.start(bench.cairns(memory_mb=max(1024, bench.keys // 100))) as servers:
        for server in servers:
            fields = "tag TAG n NUMERIC SORTABLE text TEXT"
            server.call(*f"FT.CREATE docs PREFIX 1 doc: SCHEMA {fields}".split())
            server.call(*f"FT.CREATE vectors PREFIX 1 vector: SCHEMA {vector_field}".split())
        bench.preload(servers, Load(f"JSON.SET json:KEY $ {DOCUMENT}"), 10_000)
        bench.preload(servers, write_hash)
        bench.preload(servers, Load(f"HSET vector:KEY v {VECTOR}", ":1"))
        for name, load in loads.items():
            samples = bench.compare(servers, load)
            yield Row(name, each(samples, lambda it: it.requests / it.cpu_seconds))


def tenants(bench: Bench) -> Section:
    yield (
        "One tenant's p99 in ms at 1,000 reads and 1,000 writes a second, while another with the "
        "default quotas does the following. One node, in memory."
    )
    probes = {"`GET`": Load("GET k", "$"), "`SET`": Load("SET k v")}
    logins: dict[tuple[Deployment, str], str] = {}

    def probe_p99_ms(noise: Load | None, server: Deployment) -> list[float]:
        with ExitStack() as loads:
            if noise:
                noise = replace(noise, setup=logins[server, "noisy"], seconds=UNTIMED_S)
            neighbor = noise and loads.enter_context(bench.loading(server, noise))
            quiet = partial(replace, setup=logins[server, "quiet"], rate=1000, clients=4)
            timed = (quiet(it, seconds=2 * bench.seconds) for it in probes.values())
            running = [loads.enter_context(bench.loading(server, it)) for it in timed]
            figures = [generator.result().p99_ms for generator in running]
            if neighbor:
                neighbor.stop()
        return figures

    with bench.start(bench.cairns(password="benchmark")) as servers:
        for server in servers:
            for name in ["noisy", "quiet"]:
                token = server.call("CAIRN.TENANT", "CREATE", name)[3].decode()
                logins[server, name] = f"AUTH {name} {token};SET k v"
        for name, noise in NEIGHBORS.items():
            figures = bench.repeat(servers, partial(probe_p99_ms, noise))
            for at, command in enumerate(probes):
                yield Row(f"{name}: {command}", each(figures, itemgetter(at)))
    yield from _tenant_names(bench)


def _tenant_names(bench: Bench) -> Section:
    yield "Milliseconds per command of a tenant with many named databases. One node, in memory."
    calls, value = 100, "x" * 70_000

    def commands_ms(tenant: str, server: Deployment) -> list[float]:
        with server.nodes[0].connect() as connection:
            connection.call("AUTH", tenant, tokens[server, tenant])
            run = partial(connection.call, "CAIRN.IN")
            commands = [
                lambda unique: run(unique, "GET", "k"),
                lambda _: run(run("user0", "CAIRN.DB", "BRANCH"), "CAIRN.DB", "FORGET"),
                lambda unique: run("cache", "SET", unique, value),
            ]
            return [
                1e3 * fmean(seconds_of(partial(it, f"n{next(numbers)}")) for _ in range(calls))
                for it in commands
            ]

    tokens: dict[tuple[Deployment, str], bytes] = {}
    numbers, quotas = itertools.count(), ("MAXMEMORY", "20mb", "POLICY", "allkeys-lru", "CPU", 0)
    with bench.start(bench.cairns(password="benchmark")) as servers:
        for count in [bench.keys // 1000, min(9000, bench.keys * 9 // 100)]:
            tenant = f"t{count}"
            fill = [("CAIRN.IN", "cache", "SET", str(key), value) for key in range(320)]
            fill += [("CAIRN.IN", f"user{n}", "SET", "k", "v") for n in range(count)]
            for server in servers:
                tokens[server, tenant] = server.call("CAIRN.TENANT", "CREATE", tenant, *quotas)[3]
                with server.nodes[0].connect() as connection:
                    connection.call("AUTH", tenant, tokens[server, tenant])
                    for command in fill:
                        connection.call(*command)
            times = bench.repeat(servers, partial(commands_ms, tenant))
            for at, name in enumerate(["unknown name", "branch and forget", "evicting `SET`"]):
                yield Row(f"{count:,} names: {name}", each(times, itemgetter(at)))
