"""Reproduces the limitations of LMCache's `resp` client that docs/guides/ml-stores.md lists."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

from kit import Node, ReplyError, RigError, check, until
from lmcache_redis import LMCacheRedisClient

from chunks import Chunks, Client, key
from nodes import Settings, cluster

_HANG_S = 3
_CHUNK_MIB = 1
_MEMORY_MIB = 16
_MAX_CHUNKS = 20 * _MEMORY_MIB // _CHUNK_MIB


def _hangs(request: Callable[[], object]) -> bool:
    try:
        request()
    except TimeoutError:
        return True
    return False


def eviction(node: Node, chunks: Chunks, client: Client) -> str:
    client.store([0])
    check(client.exists([0]).per_key == [True], "the chunk was not stored")
    for number in range(1, _MAX_CHUNKS):
        client.store([number])
        if not node.call("EXISTS", key(0)):
            break
    else:
        raise RigError("the oldest chunk was never evicted")
    check(_hangs(lambda: client.get([0], _HANG_S)), "GET of an evicted key returned")
    return f"GET of a key evicted after EXISTS is still blocked after {_HANG_S} s"


def error_reply(node: Node, chunks: Chunks, client: Client) -> str:
    node.call("CONFIG", "SET", "maxmemory-policy", "noeviction")
    check(not all(client.set([number]).ok for number in range(_MAX_CHUNKS)), "no SET failed")
    check(node.info("errorstat_OOM"), "the error was not OOM")
    node.call("FLUSHALL")
    node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    done = client.exists([0])
    check(not done.ok, "the client recovered from OOM")
    with closing(Client(node, chunks)) as new:
        new.store([0])
    return "after one OOM, EXISTS fails on that connection; a new client works"


def no_timeout(node: Node, chunks: Chunks, client: Client) -> str:
    node.pause()
    try:
        check(_hangs(lambda: client.exists([0], _HANG_S)), "a request to a paused node returned")
    finally:
        node.resume()
    check(client.wait().ok, "the request failed after the node resumed")
    return f"a request to a paused node waits for {_HANG_S} s, and completes when it resumes"


def _revive(node: Node) -> None:
    node.start()
    until(
        f"a write through {node.name}", lambda: node.call("SET", "ready", 1), (OSError, ReplyError)
    )


def restart(node: Node, chunks: Chunks, client: Client) -> str:
    client.store([0])
    node.kill()
    _revive(node)
    check(not any(client.exists([0]).ok for _ in range(3)), "the client reconnected")
    with closing(Client(node, chunks)) as new:
        check(new.load([0])[0] == 1, "the chunk did not survive the restart")
    return "after kill -9 and a start, the client fails three times; a new client finds the chunk"


def no_select_or_tls(node: Node, chunks: Chunks, client: Client) -> str:
    signature = LMCacheRedisClient.__init__.__doc__.lower()
    check("password" in signature, "the constructor's signature is unavailable")
    options = ("db:", "database", "tls", "ssl")
    check(not any(word in signature for word in options), f"a new option: {signature}")
    rules = "on >secret ~* +set +get +exists +del home=kv"
    node.call("ACL", "SETUSER", "lmcache", *rules.split())
    with closing(Client(node, chunks, user="lmcache", password="secret")) as confined:
        confined.store([0])
        check(confined.load([0])[0] == 1, "the user cannot read its chunk")
    check(node.call("CAIRN.IN", "kv", "EXISTS", key(0)), "not in the home")
    check(client.load([0])[0] == 0, "the chunk is in database 0")
    return "the client has no database or TLS option; a user's home selects a database"


def failover(nodes: list[Node], chunks: Chunks) -> str:
    leader, follower = nodes[:2]
    with closing(Client(follower, chunks)) as client:
        client.store([0])
        leader.kill()
        elapsed_s = client.store([1])
        check(client.load([0, 1])[0] == 2, "a chunk was lost in the failover")
    _revive(leader)
    return f"a follower's client survives the leader's death; its SET took {elapsed_s:.1f} s"


def run(settings: Settings, node_count: int) -> None:
    chunks = Chunks(_CHUNK_MIB)
    with cluster(settings, node_count, _MEMORY_MIB, "allkeys-lru") as nodes:
        if node_count > 1:
            print("trap failover:", failover(nodes, chunks))
            return
        for trap in (eviction, error_reply, no_timeout, restart, no_select_or_tls):
            nodes[0].call("FLUSHALL")
            with closing(Client(nodes[0], chunks)) as client:
                print(f"trap {trap.__name__}:", trap(nodes[0], chunks, client))
