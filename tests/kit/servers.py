"""Starts and stops servers. A server that is used as a context manager is killed on exit."""

import json
import os
import random
import re
import secrets
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self, TypeVar

from .resp import HOST, Connection, ReplyError
from .waiting import RigError, check, until

T = TypeVar("T")

# Command-line options by name, without the dashes.
Options = Mapping[str, object]

_NO_OPTIONS: Options = {}
_UNAVAILABLE = (OSError, ReplyError)
# The same as in tests/src/node_log.rs.
_FAULTS = re.compile(" panicked| is void| is damaged|: run `cairn check --deep`")
_given_ports: set[int] = set()


def free_ports(count: int = 1) -> range:
    """Return consecutive free TCP and UDP ports, which this process never returns again.

    They lie below the ephemeral range, so that no connection takes one while its server restarts,
    and below those of the Rust tests. A node's default ports, 1,000 or more higher, lie outside.
    """

    def find() -> range | None:
        ports = range(first := random.SystemRandom().randrange(10_000, 10_990), first + count)
        for port in ports:
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(type=kind) as probe:
                    probe.bind((HOST, port))
        return ports if _given_ports.isdisjoint(ports) else None

    _given_ports.update(ports := until("free ports", find, (OSError,), interval_s=0))
    return ports


def clean_environment() -> dict[str, str]:
    """Return the environment without the variables that a node would read as options."""
    prefixes = ("CAIRN_", "REDIS_", "VALKEY_")
    return {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}


def cpu_seconds(pid: int) -> float:
    # The clock of clock_getcpuclockid(3): schedstat's run time, including threads that have exited.
    own = time.clock_gettime(~pid << 3 | 2)
    # cutime and cstime cover the child processes that rewrite an AOF.
    children = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[13:15]
    return own + sum(map(int, children)) / os.sysconf("SC_CLK_TCK")


def parse_options(line: str) -> dict[str, str]:
    """Parse `--name value` or `--name=value` pairs, as given to a rig."""
    return dict(re.findall(r"--([\w-]+)[= ]+(\S+)", line))


def _flags(options: Options) -> list[str]:
    return [word for name, value in options.items() for word in (f"--{name}", str(value))]


class Server:
    """A process that speaks RESP on `port`. It runs in the directory of its log."""

    password: str | None = None

    def __init__(self, words: Sequence[object], log: Path, port: int, host: str = HOST) -> None:
        self.words, self.port, self.host = list(map(str, words)), port, host
        self.name, self.url = log.stem, f"redis://{host}:{port}"
        self._log = log.resolve()
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        try:
            self.start()
            self.wait_until_ready()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.close()

    def start(self) -> None:
        """Start or restart the process, without waiting for it."""
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self.words,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._log.parent,
                env=clean_environment(),
                # Linux schedules CPU by session (autogroup), and clients must not starve a server.
                start_new_session=True,
            )

    @property
    def pid(self) -> int:
        assert self._process, f"{self.name} is down"
        return self._process.pid

    @property
    def is_up(self) -> bool:
        """Whether it was started, and not stopped or killed since."""
        return self._process is not None

    def pause(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Send a signal to the process and its children, and wait for it to exit."""
        if process := self._process:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, how)
            until(f"{self.name} to exit", lambda: process.poll() is not None, interval_s=0.001)
            self._process = None

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    def close(self) -> None:
        self.kill()

    def check_running(self) -> None:
        if self._process and (status := self._process.poll()) is not None:
            raise RigError(f"{self.name} has exited with status {status}\n{self.log_tail()}")

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def log_tail(self) -> str:
        return "\n".join([f"--- end of the log of {self.name}", *self.log().splitlines()[-15:]])

    def connect(self) -> Connection:
        return Connection(self.port, self.host, self.password)

    def call(self, *words: str | bytes | float) -> Any:
        """Send one command on a new connection."""
        self.check_running()
        with self.connect() as connection:
            return connection.call(*words)

    def info(self, field: str) -> str:
        """Return a field of INFO, or an empty string."""
        found = re.search(f"^{field}:(.*)\r", self.call("INFO", "everything").decode(), re.M)
        return found[1] if found else ""

    def wait_until_ready(self) -> None:
        """Wait until it has loaded its data. The short interval allows timing a restart."""
        until(self.name, lambda: self.call("DBSIZE") >= 0, _UNAVAILABLE, interval_s=0.001)


class Redis(Server):
    """Redis or Valkey, without persistence unless `options` say otherwise."""

    def __init__(
        self,
        directory: Path,
        options: Options = _NO_OPTIONS,
        *,
        program: str | Path = "redis-server",
        port: int | None = None,
    ) -> None:
        directory, port = directory.resolve(), port or free_ports()[0]
        directory.mkdir(exist_ok=True)
        flags = _flags({"dir": directory, "bind": HOST, "port": port, "save": "", **options})
        super().__init__([_located(program), *flags], Path(f"{directory}.log"), port)


def _located(program: str | Path) -> str:
    """Make a path absolute. A bare name is left to PATH."""
    return os.path.abspath(program) if os.sep in str(program) else str(program)


class Node(Server):
    """Cairn, from `CAIRN_BIN` by default. Its log is beside its data directory.

    `within` is a command prefix, such as `ip netns exec NAME`.
    """

    def __init__(
        self,
        directory: Path,
        options: Options = _NO_OPTIONS,
        *,
        program: str | Path | None = None,
        port: int | None = None,
        host: str = HOST,
        within: Sequence[object] = (),
    ) -> None:
        self.directory, port = directory.resolve(), port or free_ports()[0]
        self.program = _located(program or os.environ.get("CAIRN_BIN", "cairn"))
        # The default ports could collide with another node's.
        own = {"dir": self.directory, "bind": host, "port": port}
        self.options = {**own, "http-port": "no", "direct-port": "no", **options}
        self.password = str(self.options.get("requirepass", ""))
        self._within = list(map(str, within))
        super().__init__([], Path(f"{self.directory}.log"), port, host)

    def start(self) -> None:
        self.words = [*self._within, self.program, *_flags(self.options)]
        super().start()

    def leads(self) -> bool:
        """Whether it is standalone, or the leader of the first shard."""
        return self.info("role") == "master"

    def check_log(self) -> None:
        found = [line for line in self.log().splitlines() if _FAULTS.search(line)]
        check(not found, f"{self.name} logged a fault: {found[:1]}")

    def __exit__(self, failure: object, *_: object) -> None:
        with ExitStack() as stack:
            stack.callback(self.close)
            if not failure:
                self.check_running()
                self.check_log()


class Cluster:
    """Nodes that form a cluster, or one standalone node.

    As a context manager it waits until they serve. On exit, it checks that none has exited or
    logged a fault. `node` makes each node from its directory, its options and `arguments`.
    """

    def __init__(
        self,
        directory: Path,
        count: int = 3,
        options: Options = _NO_OPTIONS,
        *,
        node: Callable[..., Node] = Node,
        hosts: Sequence[str] = (),
        **arguments: Any,
    ) -> None:
        """`hosts` gives each node an address of its own, with the default ports."""
        ports = [6379] * count if hosts else free_ports(count)
        # Nodes talk UDP, so a peer port can have the number of the client port.
        peers = [
            f"{host}:{port}" for host, port in zip(hosts or [HOST] * count, ports, strict=True)
        ]
        joined = {"expect": count, "join": ",".join(peers), "cluster-secret": secrets.token_hex(32)}
        self._shards = str(options.get("shards", ""))
        self.nodes: list[Node] = []
        for number, port in enumerate(ports):
            own = {**joined, "peer-port": port, "client-advertise": peers[number]}
            given = {**own, **options} if count > 1 else options
            host = hosts[number] if hosts else HOST
            data = directory / f"node{number + 1}"
            self.nodes.append(node(data, given, port=port, host=host, **arguments))

    def __enter__(self) -> Self:
        try:
            for node in self.nodes:
                node.start()
            self.wait_until_ready()
        except BaseException as error:
            self.__exit__(error)
            raise
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        with ExitStack() as stack:
            for node in self.nodes:
                stack.callback(node.close)
            for node in self.nodes:
                if not failure:
                    node.check_running()
                    node.check_log()
                elif node.is_up:
                    print(node.log_tail())

    def check_running(self) -> None:
        for node in self.nodes:
            node.check_running()

    def until(self, what: str, find: Callable[[], T | None]) -> T:
        """Like `until`. It retries failed calls, and fails at once if a node exits."""

        def checked() -> T | None:
            self.check_running()
            return find()

        return until(what, checked, _UNAVAILABLE, interval_s=0.1)

    def status(self) -> Any:
        first = next(node for node in self.nodes if node.is_up)
        return json.loads(first.call("CAIRN.CLUSTER", "STATUS"))

    def leader(self) -> Node:
        """Wait for a leader of the first shard."""
        running = [node for node in self.nodes if node.is_up]
        return self.until("a leader", lambda: next(filter(Node.leads, running), None))

    def wait_until_ready(self) -> None:
        """Wait until the initial shards exist, and all take writes through every node."""

        def is_sharded() -> bool:
            status = self.status()
            owners = sum(bool(shard["slots"]) for shard in status["shards"])
            return owners == int(self._shards) and not status["is_moving"]

        # Deleting absent keys is a write that leaves nothing behind.
        probes = [f"kit:probe:{number}" for number in range(40)]
        self.until("writes", lambda: all(it.call("DEL", *probes) == 0 for it in self.nodes))
        if self._shards not in ("", "1", "auto"):
            self.until("the shards", is_sharded)
            self.until("writes", lambda: all(it.call("DEL", *probes) == 0 for it in self.nodes))
