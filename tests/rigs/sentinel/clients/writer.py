"""writer.py KIND HOST...: redis-py and Celery with their defaults. See ../writers.py."""

import asyncio
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import redis
import redis.asyncio

kind, *hosts = sys.argv[1:]


def say(line: str) -> None:
    # Celery replaces sys.stdout.
    os.write(1, f"{line}\n".encode())


def write_all(write: Callable[[int], object], pause_seconds: float = 0.05) -> None:
    for number in range(int(300 / pause_seconds)):
        try:
            write(number)
            say(f"ok {number}")
        except Exception as error:
            say(f"error {type(error).__name__}: {error}")
        time.sleep(pause_seconds)


def run_celery() -> None:
    from celery import Celery

    app = Celery(broker=";".join(f"sentinel://{host}:26379" for host in hosts))
    app.conf.broker_transport_options = {"master_name": "mymaster"}

    def note(number: int) -> None:
        say(f"done {number}")

    task = app.task(note, lazy=False)
    threading.Thread(target=write_all, args=[task.delay, 0.25], daemon=True).start()
    app.worker_main(["--quiet", "worker", "--pool=solo", "--loglevel=critical"])


clients: dict[str, Callable[[], Any]] = {
    "redis-py": lambda: redis.Sentinel([(host, 26379) for host in hosts]).master_for("mymaster"),
    "one-address": lambda: redis.Redis(hosts[0]),
    "url": lambda: redis.from_url(f"redis://{hosts[0]}"),
    "url-resp2": lambda: redis.from_url(f"redis://{hosts[0]}?protocol=2"),
    "asyncio": lambda: redis.asyncio.Redis(host=hosts[0]),
}
if kind == "celery":
    run_celery()
else:
    client = clients[kind]()
    finish: Callable[[Any], object] = asyncio.Runner().run if kind == "asyncio" else int
    write_all(lambda number: finish(client.rpush(kind, number)))
