"""Maximum write throughput. The workloads follow the benchmarks in tests/benches."""

import time
from dataclasses import dataclass, replace

from measure import SET, Bench, Load, Results
from open_loop import ALWAYS, DEFAULT, EVERYSEC, WAIT
from report import EFFICIENCY, P99, THROUGHPUT, Metric, Section, comparison, table
from servers import TIMEOUT_S, Deployment, Setup, call, info

PIPELINE = 16
SHARDS = 16
# Approximate memory per key, in addition to the value.
KEY_OVERHEAD_BYTES = 64
LIMITER = """
local cost = tonumber(ARGV[2])
local used = redis.call('incrby', KEYS[1], cost)
if tonumber(used) == cost then redis.call('expire', KEYS[1], ARGV[1]) end
return used
"""
SESSION = "redis.call('HSET', KEYS[1], 'f', ARGV[1]) return redis.call('EXPIRE', KEYS[1], 1000)"
NEW_KEY = "s:" + "#" * 12

COMMANDS = {
    "set": SET,
    # The limit keeps the list within the node's memory.
    "lpush": Load(
        "`LPUSH`", "LPUSH queue VALUE", "positive", max_commands=2_000_000, reset="DEL queue"
    ),
    "xadd": Load("`XADD`", "XADD events MAXLEN ~ 100000 * field 1#####", "stream-id"),
    "limiter": Load(
        "Lua rate limiter", "EVALSHA SHA 1 LIMITER/user-###/minute 60 1", "positive", LIMITER
    ),
}


@dataclass(frozen=True)
class Cache:
    load: Load
    policy: str = "allkeys-lru"
    on_disk: bool = False
    # Value sizes to cycle through once the cache is full.
    sizes: tuple[int, ...] = ()


CACHES = {
    "large": Cache(Load("30 KB values", f"SET {NEW_KEY} VALUE", value_bytes=30_000), "allkeys-lfu"),
    "sizes": Cache(Load("changing sizes", f"SET {NEW_KEY} VALUE"), sizes=(2000, 300, 100)),
    "session": Cache(
        Load("session script", f"EVALSHA SHA 1 {NEW_KEY} VALUE", "positive", SESSION),
        "volatile-lru",
    ),
    "synced": Cache(Load("`SET EX` on disk", f"SET {NEW_KEY} VALUE EX 1000"), on_disk=True),
}


def _with_aof(setups: list[Setup]) -> list[Setup]:
    """Adds an AOF variant of each peer that has none."""
    plain = [it for it in setups if not it.program.is_cairn and not it.mode.sync]
    return setups + [replace(it, mode=replace(it.mode, sync=EVERYSEC.sync)) for it in plain]


def _tables(rows: dict[Load, Results], metrics: tuple[Metric, ...] = (EFFICIENCY,)) -> list[str]:
    """Compares Cairn with the peers in their first mode, and then with their AOF variants."""

    def is_variant(setup: Setup) -> bool:
        return setup.mode.sync == EVERYSEC.sync

    plain = {
        load: {it: samples for it, samples in results.items() if not is_variant(it)}
        for load, results in rows.items()
    }
    logged = {
        load: {it: own for it, own in results.items() if it.program.is_cairn or is_variant(it)}
        for load, results in rows.items()
        if results.keys() != plain[load].keys()
    }
    description = (
        "At equal durability, the peers also log each write before they reply, to an AOF in "
        "memory. Cairn's figures are the same."
    )
    equal = [description, comparison(metrics[0], logged)] if logged else []
    return [*(comparison(metric, plain) for metric in metrics), *equal]


def standalone(bench: Bench, names: list[str]) -> Section:
    rows: dict[Load, Results] = {}
    for load in (COMMANDS[name] for name in names):
        pipelined = replace(load, name=f"{load.name}, pipelined", pipeline=PIPELINE)
        setups = [Setup(it, memory_mb=1024) for it in bench.programs]
        with bench.start(_with_aof(setups)) as servers:
            for server in servers:
                bench.sample(server, replace(pipelined, max_commands=bench.preload))
            rows |= bench.alternate(servers, [load, pipelined])
    description = "Closed loop, in memory. Cairn logs each write; the peers have no AOF."
    return Section("Standalone writes", [description, *_tables(rows)])


def _one_capacity(bench: Bench, load: Load) -> Load:
    """Limits a load by volume instead of time, so that all caches go through the same states."""
    count = (bench.cache_mb << 20) // (load.value_bytes + KEY_OVERHEAD_BYTES)
    return replace(load, seconds=TIMEOUT_S, max_commands=count)


def _fill(bench: Bench, server: Deployment, load: Load) -> None:
    port, deadline = server.port(), time.monotonic() + 5 * TIMEOUT_S
    step = replace(_one_capacity(bench, load), seconds=0.5)
    while int(info(port, "stats")["evicted_keys"]) < bench.turnovers * int(call(port, "DBSIZE")):
        if time.monotonic() > deadline:
            raise server.error("the cache fills too slowly; lower --cache-mb or --turnovers")
        bench.sample(server, step)


def full_cache(bench: Bench, names: list[str]) -> Section:
    rows: dict[Load, Results] = {}
    for cache in (CACHES[name] for name in names):
        load = replace(cache.load, name=f"{cache.load.name}, `{cache.policy}`", pipeline=PIPELINE)
        phases = [
            _one_capacity(bench, replace(load, name=f"{load.name}: to {size} B", value_bytes=size))
            for size in cache.sizes
        ]
        mode = ALWAYS if cache.on_disk else DEFAULT
        setups = [
            Setup(it, mode, memory_mb=bench.cache_mb, policy=cache.policy) for it in bench.programs
        ]
        with bench.start(_with_aof(setups), cache.on_disk) as servers:
            for server in servers:
                _fill(bench, server, load)
            rows |= bench.alternate(servers, phases or [load])
    description = (
        f"Closed loop: pipelined writes of new keys to a {bench.cache_mb} MiB cache that has "
        f"already evicted {bench.turnovers:.0%} of its capacity. Changing sizes form a cycle, in "
        "which each step writes about one capacity. The session script runs `HSET` and `EXPIRE`. "
        "On disk, all servers sync before replying; otherwise the peers have no AOF. Writes "
        "rejected with `OOM` are shown, and do not count as operations."
    )
    return Section("Full cache", [description, *_tables(rows)])


def replicated(bench: Bench) -> Section:
    setups = [Setup(it, DEFAULT if it.is_cairn else WAIT, nodes=3) for it in bench.programs]
    names = {1: "1 client", 50: "50 clients", 256: "256 clients"}
    loads = [replace(SET, name=name, clients=clients) for clients, name in names.items()]
    with bench.start(_with_aof(setups)) as servers:
        bench.preload_keys(servers)
        rows = bench.alternate(servers, loads)
    description = (
        "Closed loop: `SET` on three nodes in memory. The peers use `WAIT 1` and have no AOF. "
        "For latency, a ratio below 1 favors Cairn."
    )
    tables = _tables(rows, (THROUGHPUT, P99, EFFICIENCY))
    return Section("Replicated writes", [description, *tables])


def sharded(bench: Bench) -> Section:
    pairs = [
        (Setup(it, nodes=3, memory_mb=1024), Setup(it, nodes=3, memory_mb=1024, shards=SHARDS))
        for it in bench.programs
        if it.is_cairn
    ]
    load = replace(SET, pipeline=PIPELINE)
    with bench.start([setup for pair in pairs for setup in pair]) as servers:
        bench.preload_keys(servers)
        results = bench.alternate(servers, [load])[load]
    paragraphs = [
        "Closed loop: pipelined `SET` on three nodes in memory. The client is not cluster-aware: "
        f"it connects to the single shard's leader, or to one node for all {SHARDS} shards."
    ]
    for metric in (EFFICIENCY, THROUGHPUT):
        rows = [
            ["1 shard", *(metric.cell(results[one]) for one, _ in pairs)],
            [f"{SHARDS} shards", *(metric.cell(results[many]) for _, many in pairs)],
            ["ratio", *(metric.ratio(results[many], [results[one]]) for one, many in pairs)],
        ]
        paragraphs.append(table([metric.name, *(one.program.label for one, _ in pairs)], rows))
    return Section("Sharded writes", paragraphs)
