"""redis-py's Redis Cluster client: PORT methods|count|home.

`count` increments keys until EOF on stdin, then checks their sum against the acknowledged writes.
"""

import sys
import threading
import time

from redis.backoff import NoBackoff
from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, RedisError, ResponseError
from redis.retry import Retry

port, phase = int(sys.argv[1]), sys.argv[2]


def same(found, wanted):
    assert found == wanted, f"found {found!r}, wanted {wanted!r}"[:2000]


def connect(**options):
    return RedisCluster(host="127.0.0.1", port=port, decode_responses=True, **options)


def refused(call, begin):
    try:
        call()
    except (RedisClusterException, ResponseError) as error:
        assert begin in str(error), error
    else:
        raise AssertionError(f"not refused: {begin}")


def methods():
    r = connect()
    everywhere = {"target_nodes": RedisCluster.PRIMARIES}
    r.flushall()
    names = [f"key:{n}" for n in range(500)]
    for name in names:
        r.set(name, name.upper())
    same(sorted(r.keys("*", **everywhere)), sorted(names))
    same(r.dbsize(**everywhere), len(names))
    same(sorted(r.scan_iter(count=7)), sorted(names))
    same(r.mget_nonatomic(names), [name.upper() for name in names])
    pipe = r.pipeline()
    for name in names:
        pipe.strlen(name)
    same(pipe.execute(), [len(name) for name in names])
    same(r.delete(*names[:100]), 100)
    same(r.exists(*names), 400)
    slot = r.cluster_keyslot("{tag}a")
    r.mset({"{tag}a": 1, "{tag}b": 2})
    same(r.eval("return redis.call('GET', KEYS[1]) + redis.call('GET', KEYS[2])", 2, "{tag}a", "{tag}b"), 3)
    same(r.cluster_countkeysinslot(slot), 2)
    same(sorted(r.cluster_get_keys_in_slot(slot, 10)), ["{tag}a", "{tag}b"])
    pipe = r.pipeline(transaction=True)
    pipe.incr("{tag}a")
    pipe.incr("{tag}b")
    same(pipe.execute(), [2, 3])
    subscriber = r.pubsub()
    subscriber.ssubscribe("shard news")
    while r.spublish("shard news", "hello") != 1:
        time.sleep(0.01)
    while (message := subscriber.get_sharded_message(timeout=1)) is None or message["type"] != "smessage":
        pass
    same(message["data"], "hello")
    # Connect to a single node, bypassing cluster routing.
    own = r.get_node("127.0.0.1", port).redis_connection
    refused(lambda: own.mget("a", "b"), "don't hash to the same slot")
    refused(lambda: own.execute_command("SELECT", 1), "SELECT is not allowed in cluster mode")
    same(own.info("cluster")["cluster_enabled"], 1)
    same(r.cluster_info()["cluster_state"], "ok")
    r.flushall()
    same(r.dbsize(**everywhere), 0)


def count():
    names = [[f"counter:{number}:{at}" for at in range(50)] for number in range(2)]
    is_over, counted, failed = threading.Event(), [0, 0], [0]

    def work(number):
        # Disable retries, which would look like duplicate execution by a node.
        r = connect(retry=Retry(NoBackoff(), 0))
        while not is_over.is_set():
            try:
                r.incr(names[number][counted[number] % 50])
                counted[number] += 1
            except (RedisClusterException, RedisError, OSError):
                # The outcome is unknown.
                failed[0] += 1

    workers = [threading.Thread(target=work, args=(number,)) for number in range(2)]
    for worker in workers:
        worker.start()
    print("counting", flush=True)
    sys.stdin.read()
    is_over.set()
    for worker in workers:
        worker.join()
    r = connect()
    # Avoid SCAN, which could miss a shard whose leader changes during the scan.
    found = sum(int(r.get(name) or 0) for own in names for name in own)
    assert sum(counted) <= found <= sum(counted) + failed[0], (found, counted, failed)
    assert min(counted) > 100, counted


def home():
    for number in range(100, 106):
        r = connect(username=f"tenant{number}", password="secret")
        same(len(r.get_primaries()), 1)
        for n in range(50):
            r.set(f"key:{n}", number)
        same(r.dbsize(), 50)
        same(len(list(r.scan_iter(count=7))), 50)
        same(r.eval("return redis.call('MGET', 'key:1', 'key:2')", 1, "key:0"), [str(number)] * 2)
    same(connect().dbsize(target_nodes=RedisCluster.PRIMARIES), 0)


{"methods": methods, "count": count, "home": home}[phase]()
print("ok")
