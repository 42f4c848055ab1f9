"""Clients that check each reply against a model: threads for Python, processes for Rust."""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import os
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from threading import Event, Thread
from typing import Any

import cairn_kv
import redis
from kit import TIMEOUT_S, RigError

from cluster import Node
from model import ANY, Model, Request

_PAUSE_S, _PAUSE_S_MAX = 0.15, 1
_ROUNDS_PER_CONNECTION = 3
_WATCHES_MAX = 50

# Clients do not sleep while this is set, so that faults hit in-flight requests.
hurry = Event()
spread = Event()
ending = Event()
_log = logging.getLogger()


@dataclass
class Tally:
    operations: int = 0
    errors: int = 0
    wrong: int = 0
    longest_wait_ms: int = 0


class WrongReplyError(Exception):
    pass


def _url(nodes: list[Node]) -> str:
    return "redis://" + ",".join(node.address for node in nodes)


class PythonClient(Thread):
    def __init__(self, library: str, number: int, nodes: list[Node], seed: int) -> None:
        super().__init__(name=f"{library}:{number}", daemon=True)
        self.library, self.tally, self._nodes = library, Tally(), nodes
        self._random = Random(f"{seed}:{self.name}")
        self.model = Model(self.name, self._random)
        self._loop = asyncio.new_event_loop()
        self._has_connected = self._is_audited = False
        # A client with a short timeout fails over from a paused node, leaving a delayed duplicate
        # there. It sends no large values, whose retries would overwhelm a slow cluster.
        self._is_patient = library == "redis-py" or number % 4 != 0
        self._client = self._connect()
        self.start()

    def run(self) -> None:
        while not ending.is_set():
            for request in self.model.round(is_spread=spread.is_set(), is_patient=self._is_patient):
                began = time.monotonic()
                if not self._check(request) or ending.is_set():
                    break
                # A slow cluster gets less load.
                pause_s = min(_PAUSE_S + 4 * (time.monotonic() - began), _PAUSE_S_MAX)
                hurry.wait(self._random.uniform(0, 2 * pause_s))
            if self.library != "redis-py" and self._random.randrange(_ROUNDS_PER_CONNECTION) == 0:
                # All clients would otherwise end up at the nodes that are never killed.
                self._done(getattr(self._client, "aclose", self._client.close)())
                self._client = self._connect()
        self._check(self.model.audit())
        self._is_audited = True

    def finish(self) -> Tally:
        self.join(TIMEOUT_S)
        if not self._is_audited:
            raise RigError(f"{self.name} has not come to its end")
        return self.tally

    def _connect(self) -> Any:
        nodes = self._random.sample(self._nodes, len(self._nodes))
        if self.library == "redis-py":
            return redis.Redis(
                nodes[0].host, socket_timeout=TIMEOUT_S, redis_connect_func=self._on_connect
            )
        url = _url(nodes) + ("" if self._is_patient else "?socket_timeout=1")
        return cairn_kv.connect(url) if self.library == "cairn-kv" else cairn_kv.aconnect(url)

    def _on_connect(self, connection: redis.Connection) -> None:
        if self._has_connected:
            self.tally.errors += 1
            _log.error(f"{self.name}: its connection to {connection.host} was closed")
        self._has_connected = True
        connection.on_connect()

    def _check(self, request: Request) -> bool:
        began = time.monotonic()
        try:
            for step, reply in zip(request.steps, self._send(request), strict=True):
                if step.wanted is not ANY and reply != step.wanted:
                    raise WrongReplyError(
                        f"{step.words!r:.150} got {reply!r:.60} instead of {step.wanted!r:.60}"
                    )
            return True
        except (redis.RedisError, WrongReplyError) as error:
            self.tally.wrong += isinstance(error, WrongReplyError)
            self.tally.errors += isinstance(error, redis.RedisError)
            names = " ".join(step.words[0] for step in request.steps)
            _log.error(f"{self.name}: {request.way} {names}: {type(error).__name__}: {error}")
            self.model.abandon_keys()
            return False
        finally:
            wait_ms = round((time.monotonic() - began) * 1000)
            self.tally.longest_wait_ms = max(self.tally.longest_wait_ms, wait_ms)
            self.tally.operations += 1

    def _send(self, request: Request) -> list[Any]:
        first, *rest = commands = [step.words for step in request.steps]
        if request.way == "alone":
            return [self._done(self._client.execute_command(*first))]
        pipeline = self._client.pipeline(transaction=request.way != "pipeline")
        if request.way != "watched":
            return self._execute(pipeline, commands)
        for _ in range(_WATCHES_MAX):
            # A failover or migration may abort a WATCH. The next read verifies that nothing ran.
            with suppress(redis.WatchError):
                self._done(pipeline.watch(first[1]))
                read = self._done(pipeline.execute_command(*first))
                pipeline.multi()
                return [read, *self._execute(pipeline, rest)]
            time.sleep(_PAUSE_S)
        raise redis.WatchError(f"EXEC answered null {_WATCHES_MAX} times")

    def _execute(self, pipeline: Any, commands: list[tuple[Any, ...]]) -> list[Any]:
        for words in commands:
            pipeline.execute_command(*words)
        return self._done(pipeline.execute())

    def _done(self, result: Any) -> Any:
        return self._loop.run_until_complete(result) if inspect.isawaitable(result) else result


class RustClients:
    """The program `count` of tests/rigs/clients, which has a model of its own."""

    def __init__(self, library: str, count: int, nodes: list[Node]) -> None:
        self.library, prefix = library, f"{library}:{nodes[0].name}"
        words = [os.environ["CAIRN_COUNT"], library, _url(nodes), str(count), prefix]
        self._process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def finish(self) -> Tally:
        line, _ = self._process.communicate(timeout=TIMEOUT_S)
        if not line:
            raise RigError(f"count {self.library} has ended with {self._process.returncode}")
        return Tally(**json.loads(line))
