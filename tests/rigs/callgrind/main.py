"""Counts the user-space instructions per request, and compares each build with the first."""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from hashlib import sha1
from pathlib import Path
from tempfile import TemporaryDirectory

import kit

# rustix locates the vDSO with prctl, but valgrind has unmapped it. If prctl fails, rustix gets
# valgrind's view.
STRACE = "strace -f --seccomp-bpf -o /dev/null -e trace=prctl -e inject=prctl:error=EINVAL"
SCRIPT = "return redis.call('INCR', KEYS[1])"
SET, GET = "SET key:000000000%%% VALUE", "GET key:000000000%%%"
# Each case's template for tests/load, and its pipeline depth. NOW is the time in microseconds.
CASES = {
    "SET": (SET, 1),
    "GET": (GET, 1),
    "SET, pipelined": (SET, 16),
    "GET, pipelined": (GET, 16),
    "HSET": ("HSET hash:%%% field 1###", 1),
    "ZADD": ("ZADD zset 1### member:%%%", 1),
    "EVALSHA": (f"EVALSHA {sha1(SCRIPT.encode()).hexdigest()} 1 count:%%%", 1),
    "CAIRN.ONCE SET": (f"CAIRN.ONCE 000000000001 NOW-1%%%%%% {SET}", 1),
}


def send(port: int, template: str, pipeline: int, requests: int) -> int:
    request = template.replace("NOW", str(time.time_ns() // 1000))
    options = {"ports": port, "request": request, "pipeline": pipeline, "requests": requests}
    words = [f"{name}={value}" for name, value in options.items()]
    output = subprocess.check_output([os.environ["CAIRN_LOAD"], "clients=1", "seconds=600", *words])
    return int(json.loads(output)["requests"])


def count(program: str, options: argparse.Namespace, work: Path) -> Iterator[float]:
    """Yield the instructions per request of each case."""
    vgdb = f"--vgdb-prefix={work}/vgdb"
    valgrind = "valgrind -q --tool=callgrind --separate-threads=yes"
    within = [*STRACE.split(), *valgrind.split(), vgdb, f"--callgrind-out-file={work}/out.%p"]
    settings = {"memory": "128mb", "shards": options.shards, "io-threads": 1, "epoch-ms": 60_000}
    # Valgrind would otherwise cause slow log entries and elections.
    settings |= {"slowlog-log-slower-than": 10**9}
    settings |= {"peer-rtt-ms": 1000} if options.nodes > 1 else {}
    with kit.Cluster(work, options.nodes, settings, program=program, within=within) as cluster:
        leader, pids = cluster.leader(), [node.info("process_id") for node in cluster.nodes]
        leader.call("SCRIPT", "LOAD", SCRIPT)
        for template, pipeline in CASES.values():
            send(leader.port, template, 16, max(1000, options.requests))
            subprocess.check_output(["callgrind_control", vgdb, "--zero", *pids])
            requests = send(leader.port, template, pipeline, options.requests)
            subprocess.check_output(["callgrind_control", vgdb, "--dump", *pids])
            threads: list[int] = []
            for dump in work.glob("out.*.*"):
                threads += map(int, re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE))
                dump.unlink()
            # On a standalone node, the busiest thread serves the client. The others follow timers.
            yield (max(threads) if options.nodes == 1 else sum(threads)) / requests


def main() -> None:
    parser = argparse.ArgumentParser("tests/rigs/callgrind/run", description=__doc__)
    parser.add_argument("programs", nargs="+", metavar="BIN", help="release builds of cairn")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--requests", type=int, default=4000, help="per case (4000)")
    options = parser.parse_args()
    for program in ["valgrind", "strace", *options.programs]:
        kit.check(shutil.which(program), f"{program} is missing or not executable")
    first: dict[str, float] = {}
    for program in options.programs:
        print(program)
        with TemporaryDirectory(dir="/dev/shm") as work:
            for name, each in zip(CASES, count(program, options, Path(work)), strict=True):
                change = f"{each / first[name] - 1:+8.1%}" if name in first else ""
                print(f"  {name:16}{each:9,.0f}{change}", flush=True)
                first.setdefault(name, each)


if __name__ == "__main__":
    try:
        main()
    except (kit.RigError, subprocess.CalledProcessError) as error:
        sys.exit(f"FAILED: {error}")
