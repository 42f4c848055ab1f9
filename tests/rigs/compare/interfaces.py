"""The command line, the console, MCP and the Python package, at a usual size and at ten times that.

The command line and MCP use the Rust client.
"""

import itertools
import json
import os
import random
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from http.client import HTTPConnection
from typing import Any

import kit

from deployments import Deployment
from measure import SET, Bench, Rounds, seconds_of
from report import Row, Section

# Each is timed in turn, once in each round. Those without a name only prepare the next.
Steps = Iterator[tuple[str, Callable[[], object]]]
_NUMBERS = itertools.count()


def _change(server: Deployment, database: str, count: int) -> None:
    pairs = [word for n in range(count) for word in (f"new:{n}", next(_NUMBERS))]
    server.call("CAIRN.IN", database, "MSET", *pairs)


def _command_line(server: Deployment, keys: int) -> Steps:
    def cairn(*words: object) -> Callable[[], object]:
        return partial(server.run_tool, *words, "--port", server.nodes[0].port)

    version = f"v{next(_NUMBERS)}"
    (own := server.directory / version).mkdir()
    (own / "weights").write_bytes(os.urandom(1000 * keys))
    yield "`db list`", cairn("db", "list")
    yield "`db branch`", cairn("db", "branch", "data", "run")
    yield "", partial(_change, server, "data/run", keys // 10)
    yield "`db diff`", cairn("db", "diff", "data/run")
    yield "`db merge`", cairn("db", "merge", "data/run", "--forget")
    yield "`model push`", cairn("model", "push", "model", version, own)
    yield "`model pull`", cairn("model", "pull", "model", version, own / "pulled")
    yield "`export`", cairn("export", own / "dump.rdb", "--accept-loss")
    yield "`import --check`", cairn("import", own / "dump.rdb", "--check")


def _console(server: Deployment, _keys: int) -> Steps:
    def fetch(path: str, commands: list[list[str]] | None = None) -> None:
        connection = HTTPConnection(kit.HOST, server.http_port)
        body, headers = commands and json.dumps(commands), {"X-Cairn-Console": "page"}
        connection.request("POST" if body else "GET", path, body or None, headers)
        response = connection.getresponse()
        text = response.read()
        connection.close()
        has_failed = commands and any("error" in it for it in json.loads(text))
        kit.check(response.status == 200 and not has_failed, f"{path}: {text[:200]!r}")

    page = ["CAIRN.IN", "data", "SCAN", "0", "MATCH", "*", "COUNT", "1000"]
    yield "status", partial(fetch, "/api/status")
    yield "metrics", partial(fetch, "/metrics")
    yield "a page of keys", partial(fetch, "/api/commands", [page])


@contextmanager
def _mcp_session(server: Deployment) -> Iterator[Callable[..., Any]]:
    words = server.tool("mcp", "--db", "agent", "--port", server.nodes[0].port)
    pipes: dict[str, Any] = dict.fromkeys(["stdin", "stdout"], subprocess.PIPE)
    with subprocess.Popen(
        words, env=kit.clean_environment(), stderr=subprocess.DEVNULL, text=True, **pipes
    ) as process:

        def ask(method: str, **params: object) -> Any:
            request = {"jsonrpc": "2.0", "id": next(_NUMBERS), "method": method, "params": params}
            print(json.dumps(request), file=process.stdin, flush=True)
            assert process.stdout
            reply = json.loads(process.stdout.readline())
            kit.check("result" in reply and not reply["result"].get("isError"), str(reply))
            return reply["result"]

        client = {"name": "compare", "version": "1"}
        ask("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
        yield lambda tool, /, **arguments: ask("tools/call", name=tool, arguments=arguments)


def _sentence() -> str:
    draw = random.Random(next(_NUMBERS))
    return " ".join(f"word{draw.randrange(1000)}" for _ in range(20))


def _mcp(server: Deployment, _keys: int) -> Steps:
    with _mcp_session(server) as call:
        yield "", partial(call, "recall")
        yield "`remember`", partial(call, "remember", text=_sentence())
        yield "`recall`", partial(call, "recall", query="word1 word2")
        yield (
            "`write_file`",
            partial(call, "write_file", path=f"{next(_NUMBERS)}", text=_sentence()),
        )
        yield "`list_files`", partial(call, "list_files")
        yield "`branch`", partial(call, "branch", name="run")
        yield "", partial(call, "remember", text=_sentence(), branch="run")
        yield "`compare`", partial(call, "compare", branch="run")
        yield "`merge`", partial(call, "merge", name="run")


def _python(server: Deployment, keys: int) -> Steps:
    import cairn_kv
    import numpy as np

    rows, ids = np.ones((keys, 32), "float32"), np.arange(0, keys, 10)
    with cairn_kv.connect(f"{server.nodes[0].url}/data") as client:
        table = client.database("tables").table(f"t{next(_NUMBERS)}")
        yield "`put_array`", partial(client.put_array, "array", rows)
        yield "`array`", partial(client.array, "array")
        yield "a table's `load`", partial(table.load, rows)
        yield "a table's `gather`", partial(table.gather, ids)
        yield "a table's `update`", partial(table.update, ids, rows[ids])
        yield "`databases`", lambda: list(client.databases())
        branch = client.branch(name="run")
        yield "", partial(_change, server, "data/run", keys // 10)
        yield "`diff`", branch.diff
        yield "`delete_prefix`", partial(branch.delete_prefix, "new:")
        branch.forget()
        client.delete("array")


INTERFACES = {"`cairn`": _command_line, "console": _console, "MCP": _mcp, "Python": _python}


def _times_ms(bench: Bench, keys: int) -> dict[str, Rounds[float]]:
    def time_all(server: Deployment) -> dict[str, float]:
        times = {
            f"{interface}: {name}": 1e3 * seconds_of(action)
            for interface, steps in INTERFACES.items()
            for name, action in steps(server, keys)
        }
        return {name: ms for name, ms in times.items() if not name.endswith(": ")}

    with bench.start(bench.cairns(has_console=True, memory_mb=max(1024, keys // 50))) as servers:
        bench.preload(servers, replace(SET, setup="SELECT data"), keys)
        for server in servers:
            with server.nodes[0].connect() as connection, _mcp_session(server) as call:
                for n in range(keys // 100):
                    connection.call("CAIRN.IN", f"user:{n}", "SET", "k", "v")
                    call("remember", text=_sentence())
                    call("write_file", path=f"notes/{n}", text=_sentence())
        rounds = bench.repeat(servers, time_all)
    names = next(iter(rounds.values()))[0]
    return {name: {it: [one[name] for one in own] for it, own in rounds.items()} for name in names}


def interfaces(bench: Bench) -> Section:
    keys = bench.keys // 10
    yield (
        f"Milliseconds for one call to a node in memory. It has {keys:,} keys, a tenth of which a "
        f"branch changes, and {keys // 100:,} each of named databases, memories and files. A model "
        f"has {keys / 1000:g} MB. An array or table has {keys:,} rows of 128 bytes, of which a "
        "tenth is gathered or updated. Tenfold is ten times as much of everything. "
        "`cairn` and MCP use the Rust client, and the former includes the start of the process."
    )
    usual, tenfold = _times_ms(bench, keys), _times_ms(bench, 10 * keys)
    yield from (
        Row(name, it, True, variants={"tenfold": tenfold[name]}) for name, it in usual.items()
    )
