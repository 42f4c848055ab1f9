"""Fifty writers share a conversation while a three-node cluster's leader is repeatedly killed.

Each writer reads the conversation, appends a message and retries on conflict. Every message must be
stored exactly once.
"""

from __future__ import annotations

import asyncio
import random
import sys
import tempfile
import time
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import kit
import redis
from cairn_kv.langgraph import AsyncCairnSaver
from langgraph.checkpoint.base import TranscriptConflictError, empty_checkpoint
from langgraph.checkpoint.base.id import uuid6
from langgraph.checkpoint.serde.types import _TranscriptEntry, _TranscriptWrite

WRITERS = 50
KILL_EVERY_SECONDS = 4
THREAD: Any = {"configurable": {"thread_id": "conversation", "checkpoint_ns": ""}}


def kill_leader(cluster: kit.Cluster) -> None:
    """Kill the leader and restart it after a short delay."""
    leader = cluster.leader()
    leader.kill()
    time.sleep(0.5)
    leader.start()


async def write(url: str, number: int, until: float, seen: Counter[str]) -> list[str]:
    """Append messages and return the acknowledged IDs."""
    done: list[str] = []
    async with AsyncCairnSaver.from_conn_string(url) as saver:
        while time.monotonic() < until:
            message_id = f"{number}-{len(done)}"
            latest = None
            while latest is None:
                latest = await again(partial(saver.aget_tuple, THREAD), seen)
            ref = latest.checkpoint["channel_values"]["log"]
            put = checkpoint_with(message_id, ref.head)
            try:
                await again(
                    partial(saver.aput, latest.config, put, {}, put["channel_versions"]), seen
                )
            except TranscriptConflictError:
                seen["conflicts"] += 1
                await asyncio.sleep(random.random() / 10)
            else:
                done.append(message_id)
    return done


async def again(operation: Any, seen: Counter[str]) -> Any:
    """Retry the same operation after redis-py gives up."""
    while True:
        try:
            return await operation()
        except redis.RedisError as error:
            seen[type(error).__name__] += 1
            await asyncio.sleep(0.1)


def checkpoint_with(message_id: str, base: int) -> Any:
    entries = [_TranscriptEntry(base + 1, message_id, f"message {message_id}")]
    return empty_checkpoint() | {
        "id": str(uuid6()),
        "channel_values": {"log": _TranscriptWrite("log", base, base + 1, entries)},
        "channel_versions": {"log": f"{base + 1:010}.{message_id}"},
    }


async def run(cluster: kit.Cluster, seconds: float) -> None:
    urls, kills = [node.url for node in cluster.nodes], 0
    seen: Counter[str] = Counter()
    async with AsyncCairnSaver.from_conn_string(urls[0]) as saver:
        first = checkpoint_with("first", 0)
        await saver.aput(THREAD, first, {}, first["channel_versions"])
        until = time.monotonic() + seconds
        writers = [asyncio.create_task(write(urls[n % 3], n, until, seen)) for n in range(WRITERS)]
        while time.monotonic() + KILL_EVERY_SECONDS < until:
            await asyncio.sleep(KILL_EVERY_SECONDS)
            await asyncio.to_thread(kill_leader, cluster)
            kills += 1
        acknowledged = {"first"}.union(*(await asyncio.gather(*writers)))
        latest = await again(partial(saver.aget_tuple, THREAD), seen)
        ref = latest.checkpoint["channel_values"]["log"]
        transcript = await again(partial(saver.aget_transcript, config=THREAD, ref=ref), seen)
    stored = Counter(entry.message_id for entry in transcript.entries)
    twice = [message_id for message_id, count in stored.items() if count > 1]
    print(
        f"{WRITERS} writers, {seconds:.0f} s, leader killed {kills} times: "
        f"{len(acknowledged)} messages acknowledged, {len(stored)} stored, "
        f"{len(acknowledged - stored.keys())} lost, {len(twice)} twice; {dict(seen)}"
    )
    assert kills
    assert stored.keys() == acknowledged
    assert not twice


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory(prefix="cairn-writers-") as directory,
        kit.Cluster(Path(directory), 3, {"memory": "256mb"}) as started,
    ):
        asyncio.run(run(started, float(sys.argv[1]) if len(sys.argv) > 1 else 60))
