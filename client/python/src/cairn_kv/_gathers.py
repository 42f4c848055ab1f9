"""A faster way through redis-py's connections for CAIRN.GATHER.

redis-py would encode a table's keys for each request, and copy the rows several times. Its parsers
still get all other replies, such as errors.
"""

from __future__ import annotations

import asyncio
import re
import socket
import sys
from collections import deque
from functools import lru_cache
from typing import Any, NamedTuple

from ._commands import Batch, Words
from ._wire import RedisErrors

_HEADER = re.compile(rb"\*2\r\n\$(\d+)\r\n")
# The space before the rows, which keeps them aligned.
_HEADER_BYTES_MAX = 64
_ID_BYTES = 8
# The server refuses a larger gather.
_ROWS_BYTES_MAX = 512 << 20


class PackedIds(bytes):
    """The last argument of a gather that may take this way."""


def packed(commands: list[Words]) -> list[bytes] | None:
    """Encode the commands if all are such gathers."""
    if not all(isinstance(words[-1], PackedIds) for words in commands):
        return None
    return [b"".join(_head(words[:-1]) + _bulk(words[-1]) for words in commands)]


@lru_cache(maxsize=1024)
def _head(words: tuple[Any, ...]) -> bytes:
    return b"*%d\r\n" % (len(words) + 1) + b"".join(map(_bulk, (words[0].encode(), *words[1:])))


def _bulk(word: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(word), word)


class _Size(NamedTuple):
    """The size of a reply, from which everything after its header follows."""

    ids: int
    rows_bytes: int

    @property
    def body_bytes(self) -> int:
        return self.rows_bytes + len(b"\r\n$%d\r\n\r\n" % self.ids) + self.ids

    def allocate(self, header_bytes: int) -> memoryview:
        import numpy as np

        whole = np.empty(_HEADER_BYTES_MAX + self.body_bytes, "uint8").data
        return whole[_HEADER_BYTES_MAX - header_bytes :]

    def split(self, body: memoryview) -> list[Any]:
        """Return the rows and the flags."""
        return [body[: self.rows_bytes], body[-self.ids - 2 : -2]]


def _gathers_in(sent: object) -> list[tuple[Any, ...]]:
    """Return the commands if all are such gathers."""
    commands = [one.words for one in sent.commands] if isinstance(sent, Batch) else []
    return commands if all(isinstance(words[-1], PackedIds) for words in commands) else []


def row_counts(sent: object, sock: object) -> list[int]:
    """Return the IDs per command if all are such gathers, and the socket has no TLS."""
    commands = _gathers_in(sent) if type(sock) is socket.socket else []
    return [len(words[-1]) // _ID_BYTES for words in commands]


def receive(sock: socket.socket, count: int) -> list[Any] | None:
    """Return the rows and flags for `count` IDs. Before any other reply, return None."""
    with RedisErrors():
        if not (header := _HEADER.match(sock.recv(_HEADER_BYTES_MAX, socket.MSG_PEEK))):
            return None
        size = _Size(count, int(header[1]))
        buffer, done = size.allocate(header.end()), 0
        while done < len(buffer):
            if not (received := sock.recv_into(buffer[done:])):
                raise ConnectionResetError("The server has closed it.")
            done += received
    return size.split(buffer[header.end() :])


class Receiver(asyncio.BufferedProtocol):
    """`receive` for asyncio. It stands in for a stream's protocol while rows arrive.

    A transport cannot peek, so each buffer is sized for a reply with all rows. Any other bytes that
    land in it are passed to the stream, which then gets its transport back.
    """

    _buffer: memoryview
    _done: int

    @classmethod
    def before(cls, sent: object, writer: asyncio.StreamWriter) -> Receiver | None:
        """Take over a transport before `sent` is written, if all commands are such gathers."""
        sizes: deque[_Size] = deque()
        for *_, definition, ids in _gathers_in(sent):
            count = len(ids) // _ID_BYTES
            sizes.append(_Size(count, count * int(definition.partition(b":")[0])))
        if not sizes or any(size.rows_bytes > _ROWS_BYTES_MAX for size in sizes):
            return None
        # With TLS and on Windows, a transport keeps feeding a protocol that has been replaced.
        is_plain = sys.platform != "win32" and not writer.get_extra_info("sslcontext")
        return cls(writer.transport, sizes) if is_plain and not writer.is_closing() else None

    def __init__(self, transport: asyncio.BaseTransport, sizes: deque[_Size]) -> None:
        self._transport, self._sizes = transport, sizes
        self._stream: Any = transport.get_protocol()
        self._replies: deque[list[Any]] = deque()
        self._ended = asyncio.Event()
        self._expect()
        transport.set_protocol(self)

    async def receive(self, timeout_s: float | None) -> list[Any] | None:
        """Return the next rows and flags, or None if the stream has the next reply."""
        with RedisErrors():
            async with asyncio.timeout(timeout_s):
                await self._ended.wait()
        return self._replies.popleft() if self._replies else None

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer[self._done :]

    def buffer_updated(self, nbytes: int) -> None:
        self._done += nbytes
        header = _HEADER.match(self._buffer, 0, self._done)
        if not header or int(header[1]) > self._sizes[0].rows_bytes:
            self._end()
            return
        size = _Size(self._sizes[0].ids, int(header[1]))
        if self._done >= (end := header.end() + size.body_bytes):
            self._replies.append(size.split(self._buffer[header.end() : end]))
            self._buffer, self._done = self._buffer[end:], self._done - end
            self._sizes.popleft()
            if self._sizes and not self._done:
                self._expect()
            else:
                self._end()

    def eof_received(self) -> Any:
        self._end()
        return self._stream.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()
        self._stream.connection_lost(exc)

    def pause_writing(self) -> None:
        self._stream.pause_writing()

    def resume_writing(self) -> None:
        self._stream.resume_writing()

    def _expect(self) -> None:
        size = self._sizes[0]
        self._buffer, self._done = size.allocate(len(b"*2\r\n$%d\r\n" % size.rows_bytes)), 0

    def _end(self) -> None:
        self._transport.set_protocol(self._stream)
        if self._done:
            self._stream.data_received(bytes(self._buffer[: self._done]))
        # An idle connection must not retain the rows.
        self._buffer = memoryview(b"")
        self._ended.set()
