"""Compares the asyncio client with redis-py's, for GET and SET of 100 bytes by concurrent tasks.

The clients take turns. Prints the medians of the calls per second, and of the client's CPU time.

    python bench/callers.py URL [CALLERS]
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from statistics import median

import redis.asyncio

import cairn_kv

CALLS = 3000
ROUNDS = 21
VALUE = b"v" * 100

Call = Callable[[redis.asyncio.Redis, str], Awaitable[object]]
COMMANDS: dict[str, Call] = {
    "SET": lambda client, key: client.set(key, VALUE),
    "GET": lambda client, key: client.get(key),
}


async def measure(client: redis.asyncio.Redis, call: Call, callers: int) -> tuple[float, float]:
    """Return the calls per second, and the CPU microseconds per call."""
    each = CALLS // callers

    async def caller(key: str) -> None:
        for _ in range(each):
            await call(client, key)

    begin, cpu = time.perf_counter(), time.process_time()
    await asyncio.gather(*(caller(f"bench:{at}") for at in range(callers)))
    calls = each * callers
    return calls / (time.perf_counter() - begin), (time.process_time() - cpu) / calls * 1e6


async def main(url: str, callers: str = "100") -> None:
    async with redis.asyncio.from_url(url) as theirs, cairn_kv.aconnect(url) as ours:
        clients = {"redis-py": theirs, "cairn-kv": ours}
        for command, call in COMMANDS.items():
            rounds = [
                [await measure(client, call, int(callers)) for client in clients.values()]
                for _ in range(ROUNDS)
            ]
            for name, results in zip(clients, zip(*rounds, strict=True), strict=True):
                rate, cpu_us = map(median, zip(*results, strict=True))
                print(f"{command} {name}: {rate:7,.0f} a second, {cpu_us:5.1f} µs of CPU each")
        await ours.delete(*(f"bench:{at}" for at in range(int(callers))))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
