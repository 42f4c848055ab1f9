"""CAIRN.MAP on the Unix socket. redis-py would drop the descriptor that comes with a reply."""

from __future__ import annotations

import mmap
import os
import socket
import threading
from collections.abc import Sequence

import redis

Word = str | bytes


class Mapper:
    """One connection, which threads share. It is made anew after a fork or a restart."""

    def __init__(self, path: str, greetings: Sequence[Sequence[Word]], timeout_s: float | None):
        self._path, self._greetings, self._timeout_s = path, greetings, timeout_s
        self._lock, self._pid = threading.Lock(), os.getpid()
        self._socket: socket.socket | None = None

    def map(self, key: Word, access: int) -> memoryview | None:
        """The bytes of a string in place. None if the key does not exist."""
        if self._pid != os.getpid():
            self._lock, self._pid = threading.Lock(), os.getpid()
            self.close()
        with self._lock:
            try:
                reply, files = self._ask(key)
            except ConnectionError:
                # The node may have been started again since the last call.
                reply, files = self._ask(key)
        try:
            if not reply.startswith(b":"):
                return None
            if not files:
                raise OSError("The value's descriptor was lost: this process has too many files.")
            size = int(reply[1:])
            return memoryview(mmap.mmap(files[0], size, access=access) if size else b"")
        finally:
            for file in files:
                os.close(file)

    def close(self) -> None:
        """Close the connection. Mapped values stay."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _ask(self, key: Word) -> tuple[bytes, list[int]]:
        is_usable = False
        try:
            if self._socket is None:
                self._socket = socket.socket(socket.AF_UNIX)
                self._socket.settimeout(self._timeout_s)
                self._socket.connect(self._path)
                for words in self._greetings:
                    _check(_call(self._socket, words)[0])
            reply, files = _call(self._socket, ["CAIRN.MAP", key])
            is_usable = True
        finally:
            # A reply that comes late would be taken for the next one.
            if not is_usable:
                self.close()
        return _check(reply), files


def _call(connection: socket.socket, words: Sequence[Word]) -> tuple[bytes, list[int]]:
    """Send a command whose reply is one line."""
    parts = [word.encode() if isinstance(word, str) else word for word in words]
    bulks = b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)
    connection.sendall(b"*%d\r\n%b" % (len(parts), bulks))
    reply, files = b"", []
    while not reply.endswith(b"\r\n"):
        piece, passed, _, _ = socket.recv_fds(connection, 1024, 1)
        if not piece:
            raise ConnectionResetError("The node has closed the connection.")
        reply += piece
        files += passed
    return reply, files


def _check(reply: bytes) -> bytes:
    if reply.startswith(b"-"):
        raise redis.ResponseError(reply[1:-2].decode(errors="replace"))
    return reply
