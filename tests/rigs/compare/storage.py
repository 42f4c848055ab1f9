"""Eviction, memory usage and restarts, beside the peers."""

import lzma
import struct
import time
from dataclasses import replace
from functools import partial
from itertools import product
from math import ceil
from operator import itemgetter

import kit

from deployments import UNAVAILABLE, Deployment
from measure import PIPELINE, SET, UNTIMED_S, Bench, Load, Sample, seconds_of
from report import Row, Section, p99, per_cpu_second

NEW_KEY = Load("SET s:############ VALUE EX 1000").pipelined()
# Approximate memory per key, in addition to the value.
KEY_OVERHEAD_BYTES = 64
# Each item's request, and the number of items that it adds.
ITEMS = {
    "100-byte string": (SET, 1),
    "the same with a TTL": (Load("SET key:KEY VALUE EX 1000"), 1),
    "hash of ten 10-byte fields": (
        Load("HSET key:KEY" + "".join(f" field{n} v#########" for n in range(10)), ":10"),
        1,
    ),
    "set of 30 six-digit integers": (Load("SADD key:KEY" + " 1#####" * 30, ":"), 1),
    "12-byte member of a large sorted set": (Load("ZADD key 1##### member:KEY", ":1"), 1),
    "100-byte list element": (Load("RPUSH key" + " VALUE" * 2, ":"), 2),
    "stream entry with two numbers": (Load("XADD key * user 1##### item 1###", "$"), 1),
}


def _one_capacity(bench: Bench, load: Load) -> Load:
    """Limit a load by volume instead of time, so that all caches go through the same states."""
    count = (bench.cache_mb << 20) // (load.value_bytes + KEY_OVERHEAD_BYTES)
    return replace(load, seconds=UNTIMED_S, requests=ceil(count * min(1, bench.turnovers)))


def _fill(bench: Bench, servers: list[Deployment], load: Load) -> None:
    half_capacity = (bench.cache_mb << 19) // (load.value_bytes + KEY_OVERHEAD_BYTES)
    step = replace(load, clients=4, pipeline=64, seconds=1, requests=half_capacity)

    def has_turned_over(server: Deployment) -> bool:
        bench.sample(server, step)
        return bool(server.number("evicted_keys") >= bench.turnovers * server.call("DBSIZE"))

    for server in servers:
        kit.until("a full cache", partial(has_turned_over, server), interval_s=0)


def full_cache(bench: Bench) -> Section:
    yield (
        f"Pipelined `SET EX` of new keys to a full `allkeys-lru` cache of {bench.cache_mb} MiB, "
        "in thousands per CPU second unless noted. In the three rows with changing sizes, each "
        "step replaces the whole cache. Writes that get `OOM` do not count."
    )
    sizes = [2000, 300, 100]
    phases = [_one_capacity(bench, replace(NEW_KEY, value_bytes=size)) for size in sizes]
    settings = {"memory_mb": bench.cache_mb, "policy": "allkeys-lru"}

    def cycle(server: Deployment) -> list[Sample]:
        return [bench.sample(server, phase) for phase in phases]

    with bench.start(bench.in_memory(**settings)) as servers:
        _fill(bench, servers, NEW_KEY)
        samples = bench.compare(servers, NEW_KEY)
        yield per_cpu_second("100 bytes", samples, "`SET EX` to a full cache, k per CPU second")
        yield p99("the same, p99 of a pipeline in ms", samples)
        ram = {server.setup: [server.ram_bytes() / 2**20] for server in servers}
        yield Row("RAM with the files on tmpfs, MiB", ram, lower_is_better=True)
        cycles = bench.repeat(servers, cycle)
        for at, size in enumerate(sizes):
            samples = {setup: [*map(itemgetter(at), rounds)] for setup, rounds in cycles.items()}
            yield per_cpu_second(f"changing to {size:,} bytes", samples)
    large = replace(NEW_KEY, value_bytes=30_000)
    for name, setups, load, headline in [
        ("30 KB", bench.in_memory(**settings), large, "the same with 30 KB values"),
        ("100 bytes, synced to disk", bench.on_disk("always", **settings), NEW_KEY, ""),
    ]:
        with bench.start(setups) as servers:
            _fill(bench, servers, load)
            yield per_cpu_second(name, bench.compare(servers, load), headline)


def _settled_bytes(servers: list[Deployment]) -> list[int]:
    """Return `used_memory` after a checkpoint has freed what the writes replaced."""
    time.sleep(0.6)
    return [server.number("used_memory") for server in servers]


def memory_usage(bench: Bench) -> Section:
    yield (
        f"Growth of `used_memory` in bytes per item, with its key, over {bench.keys:,} requests. "
        "Cairn also needs [headroom and a log](../operations/sizing.md)."
    )
    for name, (load, items) in ITEMS.items():
        with bench.start(bench.cairns() + bench.peers()) as servers:
            before = [server.number("used_memory") for server in servers]
            bench.preload(servers, load)
            sizes = zip(servers, before, _settled_bytes(servers), strict=True)
            each_bytes = {it.setup: [(b - a) / bench.keys / items] for it, a, b in sizes}
        yield Row(name, each_bytes, True, f"bytes per key with a {name}" if load == SET else "")


def restart(bench: Bench) -> Section:
    count = 10 * bench.keys
    yield (
        f"Milliseconds from the start of the process to the first correct `GET`, after `kill -9` "
        f"under writes, with {count:,} keys. The page cache is warm, and the peers' AOF has just "
        "been rewritten."
    )
    last = f"old:{count - 1}"

    def restart_ms(server: Deployment) -> float:
        node, value = server.nodes[0], server.call("GET", last)
        if not server.setup.program.is_cairn:
            server.call("BGREWRITEAOF")
            server.wait_until_idle()
        with bench.loading(server, replace(SET, seconds=UNTIMED_S)):
            time.sleep(bench.seconds / 2)
            node.kill()

        def recover() -> None:
            node.start()
            found = kit.until(last, lambda: node.call("GET", last), UNAVAILABLE, interval_s=0.001)
            kit.check(found == value, f"{last} has changed")

        return 1e3 * seconds_of(recover)

    in_memory = [setup for setup in bench.in_memory() if setup.is_logged]
    for name, setups in [("in memory", in_memory), ("on disk", bench.on_disk())]:
        with bench.start(setups) as servers:
            bench.preload(servers, Load("SET old:KEY " + "#" * 100), count)
            headline = f"restart with {count:,} keys {name}, ms"
            yield Row(name, bench.repeat(servers, restart_ms), True, headline)


def _miss_percent(server: Deployment, trace: list[int], room_keys: int) -> float:
    """Limit the memory to what `room_keys` keys take, and set each key that a read misses."""
    value, misses = "v" * ((8 << 20) // room_keys), 0
    with server.nodes[0].connect() as cache:
        for number in range(room_keys):
            cache.call("SET", f"room{number:08}", value)
        cache.call("CONFIG", "SET", "maxmemory", *_settled_bytes([server]))
        cache.call("FLUSHALL", "SYNC")
        for first in range(0, len(trace), PIPELINE):
            keys = sorted({f"{key:012}" for key in trace[first : first + PIPELINE]})
            found = cache.pipeline([("GETRANGE", key, 0, 0) for key in keys])
            missing = [key for key, hit in zip(keys, found, strict=True) if not hit]
            misses += len(cache.pipeline([("SET", key, value) for key in missing]))
    return 100 * misses / len(trace)


def miss_ratios(bench: Bench) -> Section:
    yield "Misses in percent, by trace, the share of its keys that fit, and policy."
    files = sorted(bench.traces_dir.glob("*.trace.xz")) if bench.traces_dir else []
    kit.check(files, "--traces-dir must hold files named *.trace.xz")
    for file in files:
        trace = [key for (key,) in struct.iter_unpack(">I", lzma.decompress(file.read_bytes()))]
        for percent, policy in product([1, 10], ["allkeys-lru", "allkeys-lfu", "allkeys-lrfu"]):
            peers = [] if policy == "allkeys-lrfu" else bench.peers(memory_mb=64, policy=policy)
            room_keys = len(set(trace)) * percent // 100
            with bench.start(bench.cairns(memory_mb=64, policy=policy) + peers) as servers:
                replayed = trace[: 10 * bench.keys]
                misses = {it.setup: [_miss_percent(it, replayed, room_keys)] for it in servers}
            yield Row(f"{file.name.partition('.')[0]}, {percent}%, `{policy}`", misses, True)
