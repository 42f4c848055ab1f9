"""Local servers and a low-overhead client."""

import contextlib
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import hiredis

PATIENCE_S = 120
Command = tuple[Any, ...]


class Client:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = hiredis.Reader()

    def call(self, *words: Any) -> Any:
        return self.pipeline([words])[0]

    def pipeline(self, commands: list[Command]) -> list[Any]:
        self.socket.sendall(b"".join(map(hiredis.pack_command, commands)))
        return [self._reply() for _ in commands]

    def _reply(self) -> Any:
        while (reply := self.reader.gets()) is False:
            received = self.socket.recv(1 << 16)
            if not received:
                raise ConnectionError("the server has closed the connection")
            self.reader.feed(received)
        if isinstance(reply, hiredis.ReplyError):
            raise reply
        return reply


class Server:
    def __init__(self, program: list[str], folder: Path) -> None:
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.log = folder / "output"
        (folder / "data").mkdir()
        self.command = [*program, "--port", str(self.port), "--dir", str(folder / "data")]

    def start(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline and self.process.poll() is None:
            with contextlib.suppress(ConnectionError, hiredis.ReplyError):
                self.client = Client(self.port)
                self.client.call("DBSIZE")
                return
            time.sleep(0.001)
        self.kill()
        raise RuntimeError(f"{self.command[0]} does not answer:\n{self.log.read_text()}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def running(program: list[str], under: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(dir=under) as folder:
        server = Server([*program, "--bind", "127.0.0.1"], Path(folder))
        server.start()
        try:
            yield server
        finally:
            server.kill()
