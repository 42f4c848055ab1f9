"""Fifty writers share a conversation while a three-node cluster's leader is repeatedly killed.

Each writer reads the conversation, appends a message and retries on conflict. Every message must be
stored exactly once.

    CAIRN_BIN=target/release/cairn python bench/writers.py [SECONDS]
"""

from __future__ import annotations

import asyncio
import os
import random
import subprocess
import sys
import tempfile
import time
from collections import Counter
from functools import partial
from pathlib import Path
from secrets import token_hex
from typing import Any

import redis
import redis.asyncio
from langgraph.checkpoint.base import TranscriptConflictError, empty_checkpoint
from langgraph.checkpoint.base.id import uuid6
from langgraph.checkpoint.serde.types import _TranscriptEntry, _TranscriptWrite

from cairn_kv.langgraph import AsyncCairnSaver

WRITERS = 50
KILL_EVERY_SECONDS = 4
FIRST_PORT = int(os.environ.get("FIRST_PORT", "21300"))
PORTS = range(FIRST_PORT, FIRST_PORT + 3)
THREAD: Any = {"configurable": {"thread_id": "conversation", "checkpoint_ns": ""}}


class Nodes:
    """A three-node cluster, one process per node."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._secret = token_hex(32)
        self._processes = {port: self._start(port) for port in PORTS}
        self.kills = 0

    def _start(self, port: int) -> subprocess.Popen[bytes]:
        peers = ",".join(f"127.0.0.1:{port + 10000}" for port in PORTS)
        words = ["--dir", str(self._directory / str(port)), "--port", str(port), "--expect", "3"]
        with open(self._directory / f"{port}.log", "ab") as log:
            return subprocess.Popen(
                [os.environ["CAIRN_BIN"], *words, "--memory", "256mb"],
                env={"CAIRN_JOIN": peers, "CAIRN_CLUSTER_SECRET": self._secret},
                stdout=log,
                stderr=log,
            )

    async def ready(self) -> None:
        for port in PORTS:
            async with redis.asyncio.Redis(port=port) as client:
                while True:
                    try:
                        await client.set("ready", port)
                        break
                    except redis.RedisError:
                        if self._processes[port].poll() is not None:
                            log = (self._directory / f"{port}.log").read_text()
                            raise SystemExit(f"A node did not start: {log}") from None
                        await asyncio.sleep(0.1)

    def kill_leader(self) -> None:
        """Kill the leader and restart it after a short delay."""
        for port in PORTS:
            try:
                with redis.Redis(port=port) as client:
                    role = client.info("replication")["raft_role"]
            except redis.RedisError:
                continue
            if role == "leader":
                self._processes[port].kill()
                self._processes[port].wait()
                self.kills += 1
                time.sleep(0.5)
                self._processes[port] = self._start(port)
                return

    def stop(self) -> None:
        for process in self._processes.values():
            process.terminate()
        for process in self._processes.values():
            process.wait()


async def write(number: int, until: float, seen: Counter[str]) -> list[str]:
    """Append messages and return the acknowledged IDs."""
    done: list[str] = []
    url = f"redis://127.0.0.1:{PORTS[number % 3]}"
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


async def main(seconds: float) -> None:
    with tempfile.TemporaryDirectory(prefix="cairn-writers-") as directory:
        nodes = Nodes(Path(directory))
        try:
            await nodes.ready()
            await run(nodes, seconds)
        finally:
            nodes.stop()


async def run(nodes: Nodes, seconds: float) -> None:
    seen: Counter[str] = Counter()
    async with AsyncCairnSaver.from_conn_string(f"redis://127.0.0.1:{PORTS[0]}") as saver:
        first = checkpoint_with("first", 0)
        await saver.aput(THREAD, first, {}, first["channel_versions"])
        until = time.monotonic() + seconds
        writers = [asyncio.create_task(write(number, until, seen)) for number in range(WRITERS)]
        while time.monotonic() + KILL_EVERY_SECONDS < until:
            await asyncio.sleep(KILL_EVERY_SECONDS)
            await asyncio.to_thread(nodes.kill_leader)
        acknowledged = {"first"}.union(*(await asyncio.gather(*writers)))
        latest = await again(partial(saver.aget_tuple, THREAD), seen)
        ref = latest.checkpoint["channel_values"]["log"]
        transcript = await again(partial(saver.aget_transcript, config=THREAD, ref=ref), seen)
    stored = Counter(entry.message_id for entry in transcript.entries)
    twice = [message_id for message_id, count in stored.items() if count > 1]
    print(
        f"{WRITERS} writers, {seconds:.0f} s, leader killed {nodes.kills} times: "
        f"{len(acknowledged)} messages acknowledged, {len(stored)} stored, "
        f"{len(acknowledged - stored.keys())} lost, {len(twice)} twice; {dict(seen)}"
    )
    assert nodes.kills
    assert stored.keys() == acknowledged
    assert not twice


if __name__ == "__main__":
    asyncio.run(main(float(sys.argv[1]) if len(sys.argv) > 1 else 60))
