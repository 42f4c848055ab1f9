"""Runs the steps in docs/start/migrating-from-sentinel.md, with 127.0.0 for 10.0.0."""

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

from servers import HOSTS, SENTINEL, Redis, ask, wait_until
from writers import Writer

NEW_HOSTS = ["127.0.0.21", "127.0.0.22", "127.0.0.23"]

GUIDE = Path("../../../docs/start/migrating-from-sentinel.md")
page = GUIDE.read_text().replace("10.0.0.", "127.0.0.")
start, check, copy, drill = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)


def shell(step: str, folder: Path, **variables: str) -> subprocess.Popen[bytes]:
    folder.mkdir(exist_ok=True)
    script = f'cairn() {{ exec "$CAIRN_BIN" "$@"; }}\n{step}'
    return subprocess.Popen(["bash", "-ec", script], cwd=folder, env=os.environ | variables)


def application(hosts: list[str]) -> Writer:
    writer = Writer("redis-py", [sys.executable, "clients/writer.py", "redis-py", *hosts])
    wait_until(writer.served, "the application")
    return writer


def master() -> object:
    return ask(NEW_HOSTS[0], SENTINEL, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")


with Redis() as old:
    before, secret = application(HOSTS), os.urandom(32).hex()
    nodes = [shell(start, old.folder / host, HOST=host, SECRET=secret) for host in NEW_HOSTS]
    wait_until(master, "the new cluster")
    assert shell(check, old.folder).wait(30) == 0
    copying = shell(copy, old.folder)
    time.sleep(10)
    before.end()
    wait_until(lambda: before.lost(NEW_HOSTS[0], time.monotonic()) == 0, "the last write")
    copying.send_signal(signal.SIGINT)
    assert copying.wait(30) == 0
    after, first = application(NEW_HOSTS), master()
    assert shell(drill, old.folder).wait(30) == 0
    wait_until(lambda: master() not in (None, first), "another master")
    time.sleep(2)
    after.end()
    assert not after.said("error", time.monotonic())
    for node in nodes:
        node.kill()
        node.wait()
    print(f"{len(before.served())} writes moved, {len(after.served())} more without an error")
