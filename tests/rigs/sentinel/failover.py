"""Client libraries write while the master's host is killed, partitioned or stopped."""

import argparse
import os
import signal
import subprocess
import sys
import time

from servers import HOSTS, Cairn, Redis, Servers, wait_until
from writers import Writer

FAULTS = ["killed", "cut-off", "stopped"]
SERVERS: dict[str, type[Cairn | Redis]] = {"cairn": Cairn, "redis": Redis}
FAULT_SECONDS = 20


def cut_off(host: str) -> None:
    """Partitions a host from the others. Clients on 127.0.0.1 can still reach all hosts."""
    others = ", ".join(other for other in HOSTS if other != host)
    rules = f"""table ip cut {{
        chain input {{
            type filter hook input priority 0
            ip saddr {host} ip daddr {{ {others} }} drop
            ip daddr {host} ip saddr {{ {others} }} drop
        }}
    }}\n"""
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)


def start_writers(hosts: list[str]) -> list[Writer]:
    python = [sys.executable, "clients/writer.py"]
    ruby = [os.environ.get("RUBY", "ruby"), "clients/writer.rb"]
    return [
        Writer("redis-py", [*python, "redis-py", *hosts]),
        Writer("redis-rs", ["redis-rs-writer", *hosts]),
        Writer("redis-client", [*ruby, "redis-client", *hosts]),
        Writer("celery", [*python, "celery", *hosts], is_queue=True),
        Writer("sidekiq", [*ruby, "sidekiq", *hosts], is_queue=True),
    ]


def measure(servers: Servers, fault: str) -> bool:
    """Prints a line per library. True if all recovered during the fault and lost no write."""
    [master] = servers.masters()
    # List the failing Sentinel first, so that each library tries it first.
    writers = start_writers(sorted(HOSTS, key=lambda host: host != master))
    for writer in writers:
        wait_until(writer.served, writer.name)
    time.sleep(3)
    assert servers.masters() == [master], (
        "the master has changed by itself: the machine is too busy"
    )
    start = time.monotonic()
    if fault == "cut-off":
        cut_off(master)
        time.sleep(FAULT_SECONDS)
        subprocess.run(["nft", "delete table ip cut"], check=True)
    else:
        servers.end(master, signal.SIGKILL if fault == "killed" else signal.SIGTERM)
        time.sleep(FAULT_SECONDS)
        servers.start(master)
    servers.wait_until_whole()
    for writer in writers:
        writer.catch_up()
    end = time.monotonic()
    for writer in writers:
        writer.catch_up()
    is_well = True
    for writer in writers:
        writer.end()
        pause, lost = (
            writer.longest_pause_seconds(start, end),
            writer.lost(servers.masters()[0], end),
        )
        errors = writer.said("error", end)
        print(
            f"{type(servers).__name__} {fault:8} {writer.name:13} pause {pause:4.1f} s, "
            f"lost {lost} of {len(writer.said('ok', end))}, {len(errors)} errors",
            *(text[:70] for text in errors[:1]),
        )
        # Both queues take a job with BRPOP, so it is gone if the reply does not arrive.
        is_well &= lost <= writer.is_queue
        # Celery's worker makes many connections, and each tries the dead Sentinel for seconds.
        is_well &= pause < FAULT_SECONDS - 1 or writer.name == "celery"
    return is_well


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--servers", nargs="+", choices=SERVERS, default=list(SERVERS))
parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
arguments = parser.parse_args()
has_failed = False
for fault in arguments.faults:
    for name in arguments.servers:
        with SERVERS[name]() as servers:
            has_failed |= not measure(servers, fault) and name == "cairn"
sys.exit(has_failed)
