"""Rolling restart under redis-py, which must see no errors or duplicate writes."""

import signal
import sys
import time

import redis

from servers import DATA, HOSTS, SENTINEL, Cairn, ask, wait_until
from writers import Writer

# The last is the control: it does not request maintenance notifications.
KINDS = ["redis-py", "one-address", "url", "asyncio", "url-resp2"]
DOWN_SECONDS = 6

has_failed = False
servers = Cairn()
nodes = [node for [node] in servers.processes.values()]
upgraded = nodes[0].program
for node in nodes:
    node.program = sys.argv[1] if sys.argv[1:] else upgraded
with servers:
    for node in nodes:
        node.program = upgraded
    [master] = servers.masters()
    hosts = sorted(HOSTS, key=lambda host: host != master)
    writers = [Writer(kind, [sys.executable, "clients/writer.py", kind, *hosts]) for kind in KINDS]
    wait_until(lambda: all(writer.served() for writer in writers), "all clients")
    # Its connection is idle while the node stops.
    idle = redis.Sentinel([(host, SENTINEL) for host in hosts]).master_for("mymaster")
    start = time.monotonic()
    for host in hosts * 2:
        idle.incr("idle")
        servers.end(host, signal.SIGTERM)
        time.sleep(DOWN_SECONDS)
        servers.start(host)
        servers.wait_until_whole()
    end = time.monotonic()
    for writer in writers:
        writer.end()
        errors, lost = writer.said("error", end), writer.lost(master, end)
        written = ask(master, DATA, f"LRANGE {writer.name} 0 -1")
        twice = len(written) - len(set(written))
        print(
            f"{writer.name:12} pause {writer.longest_pause_seconds(start, end):4.2f} s, "
            f"{len(written)} writes, {lost} lost, {twice} twice, {len(errors)} errors",
            *errors[:1],
        )
        has_failed |= lost + twice > 0 or bool(errors) != (writer.name == KINDS[-1])
sys.exit(has_failed)
