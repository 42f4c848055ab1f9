"""Artifacts being written. A draft is discarded when its connection closes."""

from __future__ import annotations

import mmap
import os
from contextlib import suppress

import redis

from . import _compat, _forks
from ._repeats import unrepeatable
from ._wire import Key, Wire

PIECE_BYTES = 4 << 20
_COPIES_MAX = 3


class Draft:
    """An artifact being written. It is invisible to readers until sealed."""

    def __init__(self, wire: Wire, key: Key, size: int, *, in_place: bool) -> None:
        self._wire, self._key, self._size = wire, key, size
        self._owner, self._forks = os.getpid(), _forks.count()
        wire.call("CAIRN.CREATE", key, size)
        self._file = wire.take_file() if in_place else None
        # An unused open descriptor would prevent sealing.
        wire.close_files()
        self._mapping: mmap.mmap | None = None
        self._is_closed = False

    @property
    def buffer(self) -> memoryview:
        """The writable, zero-initialized buffer. Over TCP it is sent when the block exits."""
        if self._is_closed:
            raise ValueError("This draft has ended. Write to it inside of its `with` block.")
        if self._mapping is None and self._size:
            self._mapping = mmap.mmap(-1 if self._file is None else self._file, self._size)
        # Return a new view each time, so that the mapping tracks outstanding references.
        return memoryview(bytearray() if self._mapping is None else self._mapping)

    def _write(self, offset: int, data: memoryview) -> None:
        done = 0
        while done < len(data):
            piece = data[done : done + PIECE_BYTES]
            if self._file is None:
                self._wire.call("CAIRN.WRITE", self._key, offset + done, [piece])
                done += len(piece)
            else:
                done += os.pwrite(self._file, piece, offset + done)

    def _seal(self, nx: bool) -> bool:
        if os.getpid() != self._owner:
            # A forked child is exiting the `with` block that it inherited.
            return False
        if self._mapping is not None:
            if self._file is None:
                self._write(0, self.buffer)
            try:
                self._mapping.close()
            except BufferError:
                raise BufferError(
                    f"{self._key!r} was not stored, because an array or a view could still write "
                    "to its draft. Delete those with `del` before the end of the block."
                ) from None
        if self._file is None:
            self._close()
            return self._ask_to_seal(nx)
        try:
            source = os.open(f"/proc/self/fd/{self._file}", os.O_RDONLY)
        except OSError:
            # Only the node's user can reopen the draft, so other users must copy before sealing.
            if _forks.count() != self._forks:
                self._copy(self._file)
            self._close()
            return self._ask_to_seal(nx)
        try:
            self._close()
            return self._seal_or_copy(source, nx)
        finally:
            os.close(source)

    def _seal_or_copy(self, source: int, nx: bool) -> bool:
        """Seal the draft, or a copy of it if a forked child still has write access."""
        for _ in range(_COPIES_MAX):
            try:
                return self._ask_to_seal(nx)
            except redis.ResponseError as error:
                if not _compat.is_draft_still_writable(error):
                    raise
            self._copy(source)
        return self._ask_to_seal(nx)

    def _copy(self, source: int) -> None:
        """Copy the data into a new draft, keeping no descriptor that a child could inherit."""
        self._wire.call("CAIRN.CREATE", self._key, self._size)
        os.close(self._wire.take_file())
        for offset in range(0, self._size, PIECE_BYTES):
            piece = memoryview(os.pread(source, PIECE_BYTES, offset))
            self._wire.call("CAIRN.WRITE", self._key, offset, [piece])

    def _ask_to_seal(self, nx: bool) -> bool:
        with unrepeatable():
            return self._wire.call("CAIRN.SEAL", self._key, *(["NX"] if nx else [])) is not None

    def _close(self) -> None:
        self._is_closed = True
        if self._mapping is not None:
            # A mapping still in use is unmapped when its last view is released.
            with suppress(BufferError):
                self._mapping.close()
        if self._file is not None:
            os.close(self._file)
        self._mapping = self._file = None
