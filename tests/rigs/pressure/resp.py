"""A minimal RESP2 client, which can also send without reading."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Sequence
from typing import Any

PASSWORD = "the-password-of-a-rig-on-loopback"
TIMEOUT_S = 120

Command = Sequence[str | bytes | int]


class ErrorReply(str):
    @property
    def code(self) -> str:
        return self.split(" ")[0]


def encode(commands: Iterable[Command]) -> bytes:
    out = bytearray()
    for command in commands:
        out += b"*%d\r\n" % len(command)
        for word in command:
            data = word if isinstance(word, bytes) else str(word).encode()
            out += b"$%d\r\n%s\r\n" % (len(data), data)
    return bytes(out)


class Connection:
    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self._input = self._socket.makefile("rb")
        self.call("AUTH", PASSWORD)

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self._input.close()
        self._socket.close()

    def send(self, commands: Iterable[Command]) -> None:
        self._socket.sendall(encode(commands))

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        self.send(commands)
        return [self._read() for _ in commands]

    def call(self, *words: str | bytes | int) -> Any:
        return self.pipeline([words])[0]

    def _read(self) -> Any:
        line = self._input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the node closed the connection")
        kind, text = line[:1], line[1:-2].decode(errors="replace")
        if kind in b"+-":
            return ErrorReply(text) if kind == b"-" else text
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"$":
            return self._input.read(number + 2)[:-2]
        return [self._read() for _ in range(number)]
