"""The cost of each family of commands, on data of a usual size and of ten times that."""

from dataclasses import replace

from deployments import Deployment
from measure import Bench, Load, Rounds
from report import Row, Section, each


def _fill(size: int, server: Deployment) -> None:
    """Store `size` strings, two collections of each type with as many elements, and two bitmaps."""
    commands: list[tuple[str | float, ...]] = [("FLUSHALL", "SYNC")]
    for n in range(size):
        commands += [("SET", f"key{n}", "v" * 100), ("HSET", "hash", f"m{n}", "v" * 20)]
        commands += [("RPUSH", "list", f"m{n}"), ("XADD", "stream", f"1-{n + 1}", "field", n)]
        commands += [("GEOADD", "places", n * 37 % 1000 / 1000, n / size, f"m{n}")]
        for key, member in [("a", n), ("b", n + size // 2)]:
            commands += [("SADD", f"set-{key}", f"m{member}"), ("PFADD", f"hll-{key}", member)]
            commands += [("ZADD", f"zset-{key}", member, f"m{member}")]
    commands += [("SET", key, "v" * 100 * size) for key in ["bits-a", "bits-b"]]
    commands += [("XGROUP", "CREATE", "stream", "late", 0)]
    commands += [("XREADGROUP", "GROUP", "late", "worker", "STREAMS", "stream", ">")]
    commands += [("XGROUP", "CREATE", "jobs", "workers", 0, "MKSTREAM")]
    with server.nodes[0].connect() as connection:
        for first in range(0, len(commands), 1000):
            connection.pipeline(commands[first : first + 1000])


def _loads(size: int) -> dict[str, Load]:
    few, middle = size // 10, size // 2

    def many(words: str) -> str:
        return "".join(words.format(n) for n in range(few))

    def loop(words: str) -> str:
        return f"EVAL for^i=1,{few}^do^redis.call({words})^end^return^1"

    requests = {
        "`GET`, large": "GET bits-a",
        "`SETRANGE`": f"SETRANGE bits-b {50 * size} ########",
        "`BITCOUNT`": "BITCOUNT bits-a",
        "`BITOP`": "BITOP XOR bits-c bits-a bits-b",
        "`PFCOUNT` of two": "PFCOUNT hll-a hll-b",
        "`PFMERGE`": "PFMERGE hll-c hll-a hll-b",
        "`MGET`": "MGET" + many(" key{}"),
        "`MSET` and `DEL`": "MSET" + many(" new{} VALUE") + ";DEL" + many(" new{}"),
        "`KEYS`": "KEYS key1*",
        "`SCAN`": f"SCAN 0 COUNT {few}",
        "`COPY` of a hash": "COPY hash copy REPLACE",
        "`RENAME` of a hash, twice": "RENAME hash other;RENAME other hash",
        "`DUMP`": "DUMP zset-a",
        "`HGETALL`": "HGETALL hash",
        "`HMGET`": "HMGET hash" + many(" m{}"),
        "`HSET` and `DEL`": "HSET new" + many(" m{} value") + ";DEL new",
        "`HSCAN`": f"HSCAN hash 0 COUNT {few}",
        "`HRANDFIELD`": f"HRANDFIELD hash {few}",
        "`LRANGE`": "LRANGE list 0 -1",
        "`LPOS`": f"LPOS list m{middle}",
        "`LINSERT` and `LREM`": f"LINSERT list BEFORE m{middle} new;LREM list 1 new",
        "`RPUSH` and `LTRIM`": "RPUSH log" + many(" m{}") + f";LTRIM log -{size} -1",
        "`SORT`": "SORT list ALPHA LIMIT 0 10",
        "`SMEMBERS`": "SMEMBERS set-a",
        "`SADD` and `DEL`": "SADD new" + many(" m{}") + ";DEL new",
        "`SINTER`": "SINTER set-a set-b",
        "`SUNIONSTORE`": "SUNIONSTORE set-c set-a set-b",
        "`SRANDMEMBER`": f"SRANDMEMBER set-a {few}",
        "`ZRANGE`": "ZRANGE zset-a 0 -1 WITHSCORES",
        "`ZINCRBY` and `ZRANK`": "ZINCRBY zset-b 1## m1##;ZRANK zset-a m1",
        "`ZADD` and `ZPOPMIN`": "ZADD queue" + many(" 1#### m{}") + f";ZPOPMIN queue {few}",
        "`ZUNIONSTORE`": "ZUNIONSTORE zset-c 2 zset-a zset-b",
        "`ZINTER`": "ZINTER 2 zset-a zset-b",
        "`GEOSEARCH`": "GEOSEARCH places FROMLONLAT 0.5 0.5 BYRADIUS 20 km ASC",
        "`XRANGE`": "XRANGE stream - +",
        "`XADD` and `XREADGROUP`": many("XADD jobs MAXLEN ~ 10000 * job {};")
        + "XREADGROUP GROUP workers one NOACK STREAMS jobs >",
        "`XPENDING`": f"XPENDING stream late - + {few}",
        "`XAUTOCLAIM`": f"XAUTOCLAIM stream late w# 0 0 COUNT {few}",
        "`MULTI` of `INCR`": "MULTI;" + many("INCR count{};") + "EXEC",
        "a script that reads": loop('"HGET",KEYS[1],"m"..i') + " 1 hash",
        "a script that writes": loop('"HINCRBY",KEYS[1],i,1') + " 1 counts",
        "`INFO`": "INFO",
    }
    loads = {name: Load(it, "", rejection="none", clients=1) for name, it in requests.items()}
    return loads | {"`SET`, large": Load("SET large VALUE", value_bytes=1000 * size, clients=1)}


def commands_by_size(bench: Bench) -> Section:
    usual = bench.keys // 100
    yield (
        f"Microseconds of server CPU for a request of one client, in memory, with {usual:,} keys, "
        f"as many elements in each collection, and strings of {usual // 10:,} KB to read and "
        f"{usual:,} KB to write. A request with a count or many arguments has {usual // 10:,}. "
        "Tenfold is ten times as much of everything. Sharded is the sum of three nodes "
        f"with {bench.shards} shards, and keys without hash tags. The peers have no AOF."
    )

    def cpu_us(servers: list[Deployment], load: Load) -> Rounds[float]:
        samples = bench.compare(servers, replace(load, seconds=bench.seconds / 8))
        return each(samples, lambda it: 1e6 * it.cpu_seconds / it.requests)

    def time_all(servers: list[Deployment], size: int) -> dict[str, Rounds[float]]:
        for server in servers:
            _fill(size, server)
        return {name: cpu_us(servers, load) for name, load in _loads(size).items()}

    with bench.start(bench.cairns() + bench.peers()) as servers:
        alone = time_all(servers, usual)
        others = {"tenfold": time_all(servers, 10 * usual)}
    with bench.start(bench.cairns(nodes=3, shards=bench.shards)) as servers:
        others["sharded"] = time_all(servers, usual)
        others["sharded tenfold"] = time_all(servers, 10 * usual)
    for name, values in alone.items():
        yield Row(name, values, True, variants={title: it[name] for title, it in others.items()})
