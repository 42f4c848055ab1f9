"""Failover, sharding and transactions, which the peers do in other ways or not at all."""

import time
from dataclasses import replace
from functools import partial
from itertools import product

import kit

from deployments import UNAVAILABLE, Deployment
from measure import GET, SET, UNTIMED_S, Bench, Load, seconds_of
from report import Row, Section, each, per_cpu_second

TRANSACTIONS = {
    "`MULTI` of two `INCR`, one slot": Load("MULTI;INCR {%%%%}a;INCR {%%%%}b;EXEC", "*2"),
    "the same, any two keys": Load("MULTI;INCR a:%%%%;INCR b:%%%%;EXEC", "*2"),
    # These keys have the slots 15495 and 3300.
    "the same two keys for all clients": Load("MULTI;INCR a;INCR b;EXEC", "*2"),
    "`MGET` of 10": Load("MGET" + " key:KEY" * 10, "*10"),
    "`MSET` of 10": Load("MSET" + " key:KEY VALUE" * 10),
}


def failover(bench: Bench) -> Section:
    yield (
        "Milliseconds from `kill -9` of a leader until another of three nodes has written all the "
        "keys that transactions were using. With Sentinel or Redis Cluster, this time is mostly a "
        "timeout that you set."
    )
    load = Load("MULTI;INCR t:###;INCR t:###;EXEC", "*2", seconds=UNTIMED_S)
    write_all = [word for number in range(1000) for word in (f"t:{number:03}", "0")]

    def failover_ms(server: Deployment) -> float:
        victim = server.leader()
        survivor = next(node for node in server.nodes if node is not victim)
        with bench.loading(server, load):
            time.sleep(bench.seconds)
            start = time.monotonic()
            victim.kill()
        kit.until("a write", lambda: survivor.call("MSET", *write_all), UNAVAILABLE, 0.001)
        elapsed_ms = 1e3 * (time.monotonic() - start)
        victim.start()
        server.wait_until_ready()
        return elapsed_ms

    cases = [("one shard", 1, "failover, ms"), (f"{bench.shards} shards", bench.shards, "")]
    for name, shards, headline in cases if bench.is_thorough else cases[:1]:
        with bench.start(bench.cairns(nodes=3, shards=shards)) as servers:
            yield Row(name, bench.repeat(servers, failover_ms), True, headline)


def _reshard(server: Deployment, shards: int) -> None:
    server.call("CAIRN.CLUSTER", "SHARDS", shards)
    server.wait_for_shards(shards)


def _idle_percent(seconds: float, server: Deployment) -> float:
    before = sum(kit.cpu_seconds(node.pid) for node in server.nodes)
    time.sleep(seconds)
    used = sum(kit.cpu_seconds(node.pid) for node in server.nodes) - before
    return 100 * used / seconds / len(server.nodes)


def sharding(bench: Bench) -> Section:
    yield (
        "Three nodes in memory, in thousands of pipelined requests per CPU second unless noted. "
        "Clients are not cluster-aware: they connect to the leader of one shard, and to all nodes "
        "otherwise. More shards mean smaller batches and more forwarding."
    )
    loads = {"`SET`": SET.pipelined(), "`GET`": GET.pipelined()}
    if bench.is_thorough:
        loads |= {"unpipelined `SET`": SET, "unpipelined `GET`": GET}
    with bench.start(bench.cairns(nodes=3) + bench.cairns(nodes=3, shards=bench.shards)) as servers:
        bench.preload(servers, SET)
        # Lets the last checkpoints end.
        time.sleep(10 * bench.seconds)
        sharded = [it for it in servers if it.setup.shards > 1]
        idle = bench.repeat(sharded, partial(_idle_percent, 5 * bench.seconds))
        yield Row(f"an idle node with {bench.shards} shards, % of a core", idle)
        for name, load in loads.items():
            bench.warm_up(servers, load)
            # Longer rounds, so that the timers of idle shards weigh less.
            samples = bench.compare(servers, replace(load, seconds=2 * bench.seconds))
            for shards, label in [(1, "one shard"), (bench.shards, f"{bench.shards} shards")]:
                own = {setup: it for setup, it in samples.items() if setup.shards == shards}
                yield per_cpu_second(f"{name}, {label}", own)
        durations, samples, rate = {}, {}, bench.keys // 50
        for server in (it for it in servers if it.setup.shards == 1):
            with bench.loading(server, replace(SET, rate=rate, seconds=UNTIMED_S)) as writers:
                durations[server.setup] = [seconds_of(partial(_reshard, server, bench.shards))]
                samples[server.setup] = [writers.stop()]
    yield Row(f"resharding {bench.keys:,} keys from 1 to {bench.shards} shards, s", durations)
    yield Row(
        f"maximum latency of {rate:,} `SET`/s meanwhile, ms", each(samples, lambda it: it.max_ms)
    )


def pipelines(bench: Bench) -> Section:
    yield (
        f"Thousands of requests per CPU second, on three nodes with {bench.shards} shards in "
        "memory. By default, a pipeline [keeps its order](sharding.md#pipelines). "
        '"Unordered" is `--atomic-multi-key no`.'
    )
    setups = bench.cairns(nodes=3, shards=bench.shards)
    with bench.start(setups + [replace(it, keeps_order=False) for it in setups]) as servers:
        bench.preload(servers, SET)
        for (name, load), depth in product([("SET", SET), ("GET", GET)], [2, 16, 1000]):
            samples = bench.compare(
                servers, replace(load, pipeline=depth, seconds=2 * bench.seconds)
            )
            for keeps_order, label in [(True, ""), (False, ", unordered")]:
                own = {
                    setup: it for setup, it in samples.items() if setup.keeps_order == keeps_order
                }
                yield per_cpu_second(f"{depth:,} `{name}`{label}", own)


def transactions(bench: Bench) -> Section:
    yield (
        f"Requests per second on three nodes with {bench.shards} shards, in memory. "
        "All are atomic. Those that share several keys on different shards run one at a time."
    )
    with bench.start(bench.cairns(nodes=3, shards=bench.shards)) as servers:
        bench.preload(servers, SET)
        for name, load in TRANSACTIONS.items():
            yield Row(name, each(bench.compare(servers, load), lambda it: it.requests / it.seconds))
