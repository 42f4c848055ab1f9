"""The `cairn_kv.server` context manager."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
import redis

import cairn_kv

from .conftest import until


def _get(url: str, key: str) -> bytes | None:
    with redis.Redis.from_url(url) as client:
        return client.get(key)


def answers(url: str) -> bool:
    with redis.Redis.from_url(url) as client:
        try:
            return bool(client.ping())
        except redis.ConnectionError:
            return False


def test_what_is_in_its_directory_stays(tmp_path: Path) -> None:
    with cairn_kv.server(tmp_path / "data") as url, redis.Redis.from_url(url) as client:
        client.set("k", "v")
    with pytest.raises(redis.ConnectionError):
        _get(url, "k")
    with cairn_kv.server(tmp_path / "data") as url:
        assert _get(url, "k") == b"v"


def test_two_at_once_know_nothing_of_each_other() -> None:
    with cairn_kv.server() as one, cairn_kv.server() as other:
        assert one != other
        with redis.Redis.from_url(one) as client:
            client.set("k", "v")
        assert _get(other, "k") is None


PROGRAM = """
import sys, time, redis, cairn_kv
with cairn_kv.server(sys.argv[1]) as url:
    redis.Redis.from_url(url).set("k", "v")
    print(url, flush=True)
    time.sleep(60)
"""


def test_it_ends_with_a_program_that_is_killed(tmp_path: Path) -> None:
    program = subprocess.Popen(
        [sys.executable, "-c", PROGRAM, str(tmp_path / "data")], stdout=subprocess.PIPE, text=True
    )
    assert program.stdout
    url = program.stdout.readline().strip()
    program.send_signal(signal.SIGKILL)
    program.wait()
    program.stdout.close()
    # The next start waits for the old server to exit.
    with cairn_kv.server(tmp_path / "data") as again:
        assert _get(again, "k") == b"v"
        time.sleep(0.1)
        with pytest.raises(redis.ConnectionError):
            _get(url, "k")


def test_what_the_server_says_is_in_the_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(RuntimeError, match="--nonsense"), cairn_kv.server(options=["--nonsense"]):
        pass
    monkeypatch.setenv("CAIRN_BIN", str(tmp_path / "none"))
    with pytest.raises(RuntimeError, match="none"), cairn_kv.server():
        pass


FORKS = """
import os, sys, time, redis, cairn_kv
with cairn_kv.server() as url:
    if os.fork() == 0:
        sys.exit()  # This child leaves the block.
    os.wait()
    client = redis.Redis.from_url(url)
    print(url, os.path.isdir(client.config_get("dir")["dir"]), flush=True)
    if os.fork() == 0:
        sys.stdin.read()  # This child outlives the block.
        os._exit(0)
    if sys.argv[1] == "killed":
        os.kill(os.getpid(), 9)
"""


@pytest.mark.parametrize("end", ["left", "killed"])
def test_forked_children_neither_stop_it_nor_keep_it(tmp_path: Path, end: str) -> None:
    words, pipe = [sys.executable, "-c", FORKS, end], subprocess.PIPE
    variables = {**os.environ, "TMPDIR": str(tmp_path)}
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True, env=variables) as program:
        assert program.stdout
        url, has_data = program.stdout.readline().split()
        assert has_data == "True"
        # Shorter than the 30 seconds after which a server that missed the stop request is killed.
        program.wait(25)
        until(lambda: not answers(url))
