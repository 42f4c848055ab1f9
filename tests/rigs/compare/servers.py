"""Starts and stops servers on loopback, and reads their CPU time."""

import json
import os
import re
import secrets
import signal
import socket
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

HOST = "127.0.0.1"
TIMEOUT_S = 120
MAX_NODES = 3


class RigError(Exception):
    """A failure that ends the run with a message."""


class ReplyError(RigError):
    """An error reply from a server."""


@dataclass(frozen=True)
class Program:
    label: str
    path: str
    version: str
    is_cairn: bool

    @property
    def has_waitaof(self) -> bool:
        return [int(part) for part in re.findall(r"\d+", self.version)[:2]] >= [7, 2]


@dataclass(frozen=True)
class Mode:
    """A durability level. Without `sync`, a peer has no AOF and Cairn has its default."""

    sync: str = ""
    barrier: str = ""


@dataclass(frozen=True)
class Setup:
    program: Program
    mode: Mode = Mode()
    nodes: int = 1
    shards: int = 1
    memory_mb: int = 512
    policy: str = "noeviction"

    @property
    def name(self) -> str:
        sync = self.mode.sync if self.program.is_cairn else f"AOF {self.mode.sync or 'off'}"
        parts = self.program.label, sync, self.mode.barrier.removesuffix(" 0")
        return ", ".join(filter(None, parts))


def call(port: int, *words: str) -> str:
    """Runs a command whose reply is a string or an integer."""
    request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    with socket.create_connection((HOST, port), TIMEOUT_S) as link, link.makefile("rb") as replies:
        link.sendall(request.encode())
        line = replies.readline().decode().strip()
        if not line or line[0] == "-":
            raise ReplyError(f"{words[0]} on port {port}: {line[1:] or 'connection closed'}")
        return replies.read(max(0, int(line[1:]))).decode() if line[0] == "$" else line[1:]


def info(port: int, section: str) -> dict[str, str]:
    return dict(re.findall(r"^(\w+):(\S*)", call(port, "INFO", section), re.MULTILINE))


def check_port(port: int) -> None:
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            tcp.bind((HOST, port))
            udp.bind((HOST, port))
        except (OSError, OverflowError) as error:
            raise RigError(f"port {port}: {error}; choose another range with --port") from None


def cpu_seconds(pid: int) -> float:
    # The clock of clock_getcpuclockid(3): schedstat's run time, including threads that have exited.
    own = time.clock_gettime(~pid << 3 | 2)
    # cutime and cstime cover the child processes that rewrite an AOF.
    children = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[13:15]
    return own + sum(map(int, children)) / os.sysconf("SC_CLK_TCK")


def _kill(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Deployment:
    """The processes of one setup."""

    def __init__(self, setup: Setup, first_port: int, directory: Path) -> None:
        self.setup = setup
        self._ports = range(first_port, first_port + setup.nodes)
        self._directory = directory
        self._secret = secrets.token_hex(32)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def _cairn_options(self, port: int) -> dict[str, object]:
        setup = self.setup
        options: dict[str, object] = dict.fromkeys(["http-port", "direct-port", "unixsocket"], "no")
        options |= {"memory": f"{setup.memory_mb}mb", "durability": setup.mode.sync or "always"}
        if setup.nodes > 1:
            options |= {
                "expect": setup.nodes,
                "shards": setup.shards,
                "join": ",".join(f"{HOST}:{peer}" for peer in self._ports),
                # Nodes talk UDP, so they can share the number of the TCP port.
                "peer-port": port,
                "client-advertise": f"{HOST}:{port}",
                "cluster-secret": self._secret,
            }
        return options

    def _peer_options(self) -> dict[str, object]:
        options: dict[str, object] = {"save": "", "repl-diskless-sync-delay": 0}
        if self.setup.policy != "noeviction":
            options["maxmemory"] = f"{self.setup.memory_mb}mb"
        if self.setup.mode.sync:
            options |= {"appendonly": "yes", "appendfsync": self.setup.mode.sync}
        return options

    def start(self, cleanup: ExitStack) -> None:
        program = self.setup.program
        # Cairn would read CAIRN_* variables as options.
        env = {name: value for name, value in os.environ.items() if not name.startswith("CAIRN_")}
        for port in self._ports:
            check_port(port)
            data = self._directory / str(port)
            data.mkdir()
            options = self._cairn_options(port) if program.is_cairn else self._peer_options()
            options |= {"dir": data, "bind": HOST, "port": port}
            options["maxmemory-policy"] = self.setup.policy
            words = [program.path]
            for name, value in options.items():
                words += [f"--{name}", str(value)]
            if not program.is_cairn and port != self._ports[0]:
                words += ["--replicaof", HOST, str(self._ports[0])]
            with data.with_suffix(".log").open("wb") as log:
                process = subprocess.Popen(words, stdout=log, stderr=log, env=env, process_group=0)
                cleanup.callback(_kill, process)
            self._processes[port] = process

    def error(self, message: str) -> RigError:
        lines = [f"{self.setup.name}: {message}"]
        for port in self._processes:
            log = (self._directory / f"{port}.log").read_text(errors="replace")
            lines += [f"--- end of the log of port {port}", *log.splitlines()[-8:]]
        return RigError("\n".join(lines))

    def _wait(self, what: str, find: Callable[[], int]) -> int:
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            if any(process.poll() is not None for process in self._processes.values()):
                raise self.error("a server has exited")
            with suppress(OSError, ReplyError):
                if found := find():
                    return found
            time.sleep(0.05)
        raise self.error(f"timed out after {TIMEOUT_S} s waiting for {what}")

    def wait_until_ready(self) -> None:
        first = self._ports[0]
        for port in self._ports if self.setup.program.is_cairn else [first]:
            self._wait_for_reply(port, "SET ready 1", "OK")
        for port in self._ports:
            self._wait_for_reply(port, "GET ready", "1")
        if self.setup.shards > 1:
            self._wait("balanced shards", self._is_balanced)
        elif self.setup.nodes > 1 and not self.setup.program.is_cairn:
            self._wait_for_reply(first, "WAIT 2 100", "2")

    def _wait_for_reply(self, port: int, command: str, reply: str) -> None:
        self._wait(f"{command} on port {port}", lambda: call(port, *command.split()) == reply)

    def _is_balanced(self) -> bool:
        status = json.loads(call(self._ports[0], "CAIRN.CLUSTER", "STATUS"))
        shards = [shard for shard in status["shards"] if shard["slots"]]
        led = Counter(shard["leader"] for shard in shards)
        return (
            [len(shard["voters"]) for shard in shards] == [self.setup.nodes] * self.setup.shards
            and None not in led
            and len(led) == self.setup.nodes
            and min(led.values()) >= self.setup.shards // self.setup.nodes
        )

    def port(self) -> int:
        """Returns the current leader's port, or the first node's if there are several shards."""

        def find() -> int:
            leaders = (it for it in self._ports if info(it, "replication")["role"] == "master")
            return next(leaders, 0)

        return self._ports[0] if self.setup.shards > 1 else self._wait("a leader", find)

    def cpu_seconds(self) -> float:
        return sum(cpu_seconds(process.pid) for process in self._processes.values())

    def wait_until_idle(self) -> None:
        """Lets deferred work finish, so that it counts for this server and slows no other."""

        def is_rewriting(port: int) -> bool:
            return info(port, "persistence")["aof_rewrite_in_progress"] != "0"

        has_aof = self.setup.mode.sync and not self.setup.program.is_cairn
        self._wait("an AOF rewrite", lambda: not (has_aof and any(map(is_rewriting, self._ports))))
        interval_s = 0.02
        for _ in range(50):
            before = self.cpu_seconds()
            time.sleep(interval_s)
            if self.cpu_seconds() - before < interval_s / 10:
                return


@contextmanager
def running(setups: list[Setup], parent: Path, first_port: int) -> Iterator[list[Deployment]]:
    with ExitStack() as cleanup:
        own = Path(cleanup.enter_context(TemporaryDirectory(prefix="cairn-compare-", dir=parent)))
        servers = [Deployment(it, first_port + MAX_NODES * at, own) for at, it in enumerate(setups)]
        for server in servers:
            server.start(cleanup)
        for server in servers:
            server.wait_until_ready()
        yield servers
