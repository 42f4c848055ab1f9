"""Compares the replies and events of Cairn's Sentinel port with those of redis-sentinel."""

import re
import socket
import sys
from typing import Any

from servers import HOSTS, SENTINEL, Cairn, Redis, Servers, ask

NAMED = "GET-MASTER-ADDR-BY-NAME MASTER REPLICAS SLAVES SENTINELS CKQUORUM"
OTHERS = """SENTINEL MASTERS,sentinel myid,SENTINEL,SENTINEL nothing,SENTINEL FAILOVER other
ROLE,PING
PING a,PING a b,INFO sentinel,INFO nothing,HELLO,HELLO 4,HELLO 3 a,AUTH a,AUTH default a,AUTH a b
GET a,SELECT 0,CLIENT GETNAME,CLIENT SETNAME a,CLIENT GETNAME,CLIENT SETINFO LIB-NAME a
CLIENT NO-EVICT ON,CLIENT TRACKING ON OPTIN,UNSUBSCRIBE,UNSUBSCRIBE a,SUBSCRIBE a,PSUBSCRIBE b*
PING,ROLE,UNSUBSCRIBE,PUNSUBSCRIBE"""
REQUESTS = [
    *(f"SENTINEL {word} {name}" for word in NAMED.split() for name in ("mymaster", "other", "")),
    *re.split("[,\n]", OTHERS),
]
# Times, counters and settings: only their position and type are compared.
VARYING = re.compile(
    r"last-.*|.*-(time|epoch|offset|timeout|milliseconds|refresh|commands)|id|version"
)


class Connection:
    """Keeps the type of each reply, and names hosts by their roles."""

    def __init__(self, host: str, master: str) -> None:
        self.file = socket.create_connection((host, SENTINEL), timeout=30).makefile("rwb")
        self.master = master

    def call(self, request: str) -> Any:
        self.file.write(f"{request}\r\n".encode())
        self.file.flush()
        return self.read()

    def read(self) -> Any:
        line = self.file.readline().decode().removesuffix("\r\n")
        kind, text = line[0], line[1:]
        if kind in "*%>" and text != "-1":
            items = [self.read() for _ in range(int(text) * (2 if kind == "%" else 1))]
            for at in range(1, len(items), 2):
                if VARYING.fullmatch(str(items[at - 1][1:])):
                    items[at] = re.sub(r"\d+", "N", items[at])
            return [kind, *items]
        if kind in "$=" and text != "-1":
            text = self.file.read(int(text) + 2)[:-2].decode()
        text = re.sub("|".join(HOSTS), "REPLICA", text.replace(self.master, "MASTER"))
        return kind + re.sub("[0-9a-f]{40}", "ID", text)


def record(servers: Servers) -> dict[str, Any]:
    replies = {}
    with servers:
        [master] = servers.masters()
        for protocol in (2, 3):
            connection = Connection(master, master)
            for at, request in enumerate([f"HELLO {protocol}", *REQUESTS]):
                replies[f"RESP{protocol} {at} {request}"] = connection.call(request)
        for channel in ("+failover-end", "+switch-master", "+slave"):
            connection.call(f"SUBSCRIBE {channel}")
        replies["FAILOVER"] = ask(master, SENTINEL, "SENTINEL FAILOVER mymaster")
        events = [connection.read() for _ in range(4)]
        replies["events"] = events[:2] + sorted(events[2:])
    return replies


theirs, ours = record(Redis()), record(Cairn())
different = [request for request in theirs if theirs[request] != ours[request]]
for request in different:
    print(f"{request}\n  Redis: {theirs[request]!r}\n  Cairn: {ours[request]!r}")
print(f"{len(theirs) - len(different)} passed, {len(different)} failed")
sys.exit(bool(different))
