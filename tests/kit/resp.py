"""A RESP2 client without retries, which can also send without reading."""

import socket
from collections.abc import Iterable, Sequence
from typing import Any, Self

from .waiting import TIMEOUT_S

try:
    # Benchmarks install it, so that they measure the server rather than this client.
    import hiredis  # type: ignore[import-not-found, unused-ignore]
except ImportError:
    hiredis = None

HOST = "127.0.0.1"

Command = Sequence[str | bytes | float]


class ReplyError(Exception):
    """An error reply."""

    @property
    def code(self) -> str:
        return str(self).split(" ")[0]


def _encode(command: Command) -> bytes:
    if hiredis:
        return bytes(hiredis.pack_command(tuple(command)))
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in words)


class Connection:
    """Replies are bytes, integers, lists or None."""

    def __init__(self, port: int, host: str = HOST, password: str | None = None) -> None:
        self._socket = socket.create_connection((host, port), TIMEOUT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self._socket.makefile("rb")
        self._reader = hiredis and hiredis.Reader(replyError=ReplyError)
        if password:
            self.call("AUTH", password)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._input.close()
        self._socket.close()

    def send(self, commands: Iterable[Command]) -> None:
        self._socket.sendall(b"".join(map(_encode, commands)))

    def pipeline(self, commands: Sequence[Command], *, raises: bool = True) -> list[Any]:
        """Return the replies. Unless `raises` is set, they can be a `ReplyError`."""
        self.send(commands)
        replies = [self._receive() for _ in commands]
        for reply in replies if raises else ():
            if isinstance(reply, ReplyError):
                raise reply
        return replies

    def call(self, *words: str | bytes | float) -> Any:
        return self.pipeline([words])[0]

    def _receive(self) -> Any:
        if self._reader:
            while (reply := self._reader.gets()) is False:
                if not (received := self._socket.recv(1 << 16)):
                    raise ConnectionError("the server closed the connection")
                self._reader.feed(received)
            return reply
        line = self._input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        kind, text = line[:1], line[1:-2]
        if kind in b"+-":
            return text if kind == b"+" else ReplyError(text.decode(errors="replace"))
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"$":
            return self._input.read(number + 2)[:-2]
        return [self._receive() for _ in range(number)]
