"""Runs the shop on Compose, while the cluster goes from 3 to 6 to 9 nodes and back to 3."""

import argparse
import itertools
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import kit

DOCKER = Path(__file__).parents[3] / "docker"
HOST, PASSWORD, NAME = "127.0.0.61", "sesame", "cairn-shop"
SETTINGS = {
    "CAIRN_PROJECT": NAME,
    "CAIRN_IMAGE": NAME,
    "CAIRN_HOST": HOST,
    "CAIRN_MEMORY": "96mb",
    "CAIRN_REQUIREPASS": PASSWORD,
}
USERS = ["ada", "bob", "eve"]
PAGE = "p" * 8000
PAGES_PER_BATCH = 32
USABLE = 0.9
# The shop's own writes need the rest of a node.
NODE_FILL_MAX = 0.985
STEP_TIMEOUT_S = 600
STALL_S = 60


def cluster(*words: object) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        [DOCKER / "cluster", *map(str, words)],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=STEP_TIMEOUT_S,
    )


def resize(count: int) -> None:
    done = cluster("up", count)
    kit.check(done.returncode == 0, f"up {count}: {done.stdout}{done.stderr}")


def call(*words: str, port: int = 6379) -> Any:
    with kit.Connection(port, HOST, PASSWORD) as connection:
        return connection.call(*words)


def status() -> Any:
    return json.loads(call("CAIRN.CLUSTER", "STATUS"))


def evicted_keys() -> int:
    ports = range(6379, 6379 + len(status()["nodes"]))
    infos = (call("INFO", "stats", port=port).decode() for port in ports)
    return sum(int(info.split("evicted_keys:")[1].split()[0]) for info in infos)


def browse(user: str, stop: threading.Event) -> int:
    """Check every reply until stopped, and return the number of orders."""
    from django.test import Client

    client, orders = Client(), 0
    while not stop.wait(0.2):
        orders += 1
        reply = client.get(f"/buy/{user}/{orders % 50}").json()
        kit.check(reply == {"price": 3 * (orders % 50), "orders": orders}, f"{user}: {reply}")
        if orders % 10 == 0:
            reply = client.get(f"/ask/{user}").json()
            kit.check(reply == {"remembered": orders // 5 - 1}, f"{user}: {reply}")
    return orders


class Catalog:
    """The pages that fill the cache."""

    def __init__(self, customers: list["Future[int]"]) -> None:
        from django.core.cache import cache

        self._cache, self._customers, self.names = cache, customers, list[str]()

    def add_batch(self) -> None:
        for customer in filter(Future.done, self._customers):
            customer.result()
        names = [f"page:{len(self.names) + at}" for at in range(PAGES_PER_BATCH)]
        self._cache.set_many(dict.fromkeys(names, PAGE))
        self.names += names

    def fill(self) -> str:
        """Write until the cluster is full enough, without a refusal, and describe it."""
        deadline = time.monotonic() + STEP_TIMEOUT_S
        while True:
            now = status()
            sizes = [(node["used_bytes"], node["capacity_bytes"]) for node in now["nodes"]]
            share = sum(used for used, _ in sizes) / sum(limit for _, limit in sizes)
            if share >= USABLE and not now["is_moving"]:
                sharded = sorted(set(range(16)) - set(now["whole_databases"]))
                shards = max(1, len(now["shards"]) - 1)
                return f"{share:.0%} used, {shards} shards, sharded databases {sharded}"
            kit.check(time.monotonic() < deadline, f"only {share:.0%} is usable: {now}")
            if share < USABLE and all(used < NODE_FILL_MAX * limit for used, limit in sizes):
                self.add_batch()
            else:
                time.sleep(0.2)

    def verify(self) -> None:
        for at in range(0, len(self.names), 500):
            names = self.names[at : at + 500]
            kit.check(self._cache.get_many(names) == dict.fromkeys(names, PAGE), "pages are lost")

    def delete(self) -> None:
        while self.names:
            self._cache.delete_many(self.names[-500:])
            del self.names[-500:]


def scale(catalog: Catalog, is_cache_apart: bool) -> None:
    for count in (3, 6, 9):
        start = time.monotonic()
        resize(count)
        seconds = time.monotonic() - start
        print(f"{count} nodes after {seconds:.0f} s: {catalog.fill()}")
        catalog.verify()
        kit.check(evicted_keys() == 0, "keys were evicted")
    refused = cluster("up", 3)
    kit.check(refused.returncode and "add a node" in refused.stderr, f"not refused: {refused}")
    print("a shrink that does not fit is refused")
    if is_cache_apart:
        for _ in itertools.repeat(None, len(catalog.names) // PAGES_PER_BATCH // 2):
            catalog.add_batch()
        print(f"the cache has evicted {kit.until('evictions', evicted_keys):,} keys")
    catalog.delete()
    resize(3)

    def is_whole() -> bool:
        return len(status()["shards"]) == 2 and len(status()["whole_databases"]) == 16

    kit.until("one shard", is_whole, interval_s=0.5)
    print(f"3 nodes: {catalog.fill()}")
    catalog.verify()


def check_jobs(notes: Path, orders: Counter[str]) -> None:
    """Wait for as long as a worker gains on its backlog, and check that each job ran once."""
    done, deadline = Counter[str](), 0.0
    while not deadline or (not done >= orders and time.monotonic() < deadline):
        time.sleep(0.5)
        before, done = done, Counter(notes.read_text().split())
        if done != before or not deadline:
            deadline = time.monotonic() + STALL_S
    lost, repeated = list(orders - done), list(done - orders)
    kit.check(done == orders, f"{notes.name}: lost {lost}, repeated {repeated}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--one-database", action="store_true", help="keep everything in 0")
    is_cache_apart = not parser.parse_args().one_database
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        environment = {
            **kit.clean_environment(),
            **SETTINGS,
            "CAIRN_MAXMEMORY_POLICY": "allkeys-lru" if is_cache_apart else "noeviction",
            "SHOP_URL": f"redis://:{PASSWORD}@{HOST}:6379",
            "SHOP_DATABASES": "0 1 2" if is_cache_apart else "0 0 0",
            "SHOP_DIR": str(directory),
        }
        subprocess.run([DOCKER / "build", NAME], check=True, capture_output=True)
        stack.callback(subprocess.run, ["docker", "rmi", "--force", NAME], capture_output=True)
        os.environ.clear()
        os.environ.update(environment)
        for name in (f".settings-{NAME}", f".compose-{NAME}.yaml"):
            stack.callback((DOCKER / name).unlink, missing_ok=True)
        stack.callback(cluster, "down", "--volumes")
        resize(3)
        for protect in ("IN 0 CAIRN.DB SET", "IN 2 CAIRN.DB SET", "DB DEFAULT user:*"):
            if is_cache_apart:
                call(*f"CAIRN.{protect} POLICY noeviction".split())

        import shop

        for words in (
            "celery -A shop worker --pool threads --loglevel error --without-gossip",
            f"rq.cli worker invoices --url {shop.JOBS} --worker-class rq.SimpleWorker --quiet",
        ):
            worker = subprocess.Popen(
                [sys.executable, "-m", *words.split()], stdout=subprocess.DEVNULL
            )
            stack.callback(worker.wait)
            stack.callback(worker.kill)
        stop = threading.Event()
        threads = stack.enter_context(ThreadPoolExecutor())
        stack.callback(stop.set)
        customers = [threads.submit(browse, user, stop) for user in USERS]
        scale(Catalog(customers), is_cache_apart)
        stop.set()
        counts = zip(USERS, (customer.result() for customer in customers), strict=True)
        orders = Counter(f"{user}-{at + 1}" for user, count in counts for at in range(count))
        for kind in ("celery", "rq"):
            check_jobs(directory / kind, orders)
        print(f"{len(orders):,} orders: no request failed, and each job ran once")


if __name__ == "__main__":
    main()
