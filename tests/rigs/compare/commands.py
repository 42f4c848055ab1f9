"""The cost and latency of commands beside the peers: on one node, on disk, and on three nodes."""

from dataclasses import replace
from hashlib import sha1

from measure import GET, PIPELINE, SET, Bench, Load
from report import Section, p99, per_cpu_second, throughput

LIMITER = (
    "local used = redis.call('INCR', KEYS[1]) "
    "if used == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return used"
)
# Each with the pipeline depths that the manual shows.
COMMANDS = {
    "`GET`": (GET, [1, PIPELINE]),
    "`SET`": (SET, [1, PIPELINE]),
    "`INCR`": (Load("INCR count:KEY", ":"), []),
    "`MSET` of 10": (Load("MSET" + " key:KEY VALUE" * 10), []),
    "`HSET`": (Load("HSET hash:### field:## VALUE", ":"), [PIPELINE]),
    "`LPUSH` and `RPOP`": (Load("LPUSH queue VALUE;RPOP queue", "$100"), [PIPELINE]),
    "`ZADD`": (Load("ZADD scores 1##### member:KEY", ":"), []),
    "`XADD`": (Load("XADD events MAXLEN ~ 100000 * field 1#####", "$"), [PIPELINE]),
    "Lua rate limiter": (
        Load(f"EVALSHA {sha1(LIMITER.encode()).hexdigest()} 1 limit:### 60", ":"),
        [PIPELINE],
    ),
    "`SET` of 1 MiB, 4 clients": (Load("SET big:## VALUE", value_bytes=1 << 20, clients=4), [1]),
    "`PUBLISH` to 1 subscriber": (Load("PUBLISH news VALUE", ":1\r", subscribers=1), []),
    "`PUBLISH` to 100 subscribers": (Load("PUBLISH news VALUE", ":100", subscribers=100), [1]),
}
HEADLINES = {"`GET`, pipelined", "`SET`", "`SET`, pipelined"}


def standalone(bench: Bench) -> Section:
    yield (
        "In memory. Cairn and the peers with an AOF log each write before they reply, so it "
        "survives `kill -9`. Thousands of requests per CPU second:"
    )
    rates = []
    for command, (load, depths) in COMMANDS.items():
        depths = [1, PIPELINE, 50] if bench.is_thorough and not load.clients else depths
        if not depths:
            continue
        with bench.start(bench.in_memory()) as servers:
            for server in servers:
                server.call("SCRIPT", "LOAD", LIMITER)
            if "key:KEY" in load.request:
                bench.preload(servers, SET)
            else:
                bench.warm_up(servers, load)
            for depth in depths:
                name = command + {1: "", PIPELINE: ", pipelined"}.get(depth, f", {depth} at a time")
                samples = bench.compare(servers, replace(load, pipeline=depth))
                headline = f"{name}, k per CPU second" if name in HEADLINES else ""
                yield per_cpu_second(name, samples, headline)
                rates += [throughput(f"{name}, k/s", samples)] if load in (GET, SET) else []
            if load == SET:
                samples = bench.compare(servers, replace(SET, rate=20_000))
                rates.append(p99("`SET` at 20,000/s, p99 in ms", samples))
    yield "Throughput and latency:"
    yield from rates


def disk(bench: Bench) -> Section:
    yield (
        "`SET` on one node. With `always`, Cairn's default, every server syncs a write before it "
        "replies. With `everysec`, a power failure can lose about a second of writes."
    )
    with bench.start(bench.on_disk("always")) as servers:
        bench.preload(servers, SET)
        samples = bench.compare(servers, SET)
        yield throughput("`always`, k/s", samples, "`SET` synced to disk, k/s")
        yield per_cpu_second("`always`, k per CPU second", samples)
        samples = bench.compare(servers, replace(SET, rate=10_000))
        yield p99("`always` at 10,000/s, p99 in ms", samples)
    with bench.start(bench.on_disk("everysec")) as servers:
        bench.preload(servers, SET)
        samples = bench.compare(servers, replace(SET, rate=20_000))
        yield p99("`everysec` at 20,000/s, p99 in ms", samples)
        yield per_cpu_second("the same, k per CPU second", samples)


def replication(bench: Bench) -> Section:
    yield (
        "`SET` at the leader of three nodes, in memory unless noted. The peers get `WAIT 1` with "
        "each batch, so that two nodes have a write before it counts. That still "
        "[guarantees](guarantees.md#replication) less: other clients can read the write earlier, "
        "a failover can lose it, and reads are not linearizable. Only Cairn encrypts replication."
    )
    with bench.start(bench.in_memory(nodes=3)) as servers:
        bench.preload(servers, SET)
        samples = bench.compare(servers, replace(SET, clients=1))
        yield throughput("1 client, k/s", samples, "`SET` on three nodes, 1 client, k/s")
        name, samples = f"{bench.clients} clients, k/s", bench.compare(servers, SET)
        yield throughput(name, samples, f"`SET` on three nodes, {name}")
        yield per_cpu_second("the same, k per CPU second", samples)
        if bench.is_thorough:
            yield throughput("256 clients, k/s", bench.compare(servers, replace(SET, clients=256)))
        yield throughput("pipelined, k/s", bench.compare(servers, SET.pipelined()))
        yield p99("at 10,000/s, p99 in ms", bench.compare(servers, replace(SET, rate=10_000)))
        yield throughput("`GET`, k/s", bench.compare(servers, GET))
    with bench.start(bench.on_disk(nodes=3)) as servers:
        bench.preload(servers, SET)
        samples = bench.compare(servers, SET)
        yield throughput("synced to one shared disk, k/s", samples)
        yield p99("the same, p99 in ms", samples)
