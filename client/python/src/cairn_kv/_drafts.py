"""An artifact while it is written. It belongs to one connection, and vanishes with it."""

from __future__ import annotations

import mmap
import os
from contextlib import suppress

from ._wire import Key, Wire

PIECE_BYTES = 4 << 20


class Draft:
    """The room for an artifact. No reader sees it before it is sealed."""

    def __init__(self, wire: Wire, key: Key, size: int) -> None:
        wire.call("CAIRN.CREATE", key, size)
        self._wire, self._key, self._size = wire, key, size
        self._file = wire.take_file() if wire.is_local else None
        self._mapping: mmap.mmap | None = None
        self._is_closed = False

    @property
    def buffer(self) -> memoryview:
        """The bytes to fill, zeros at first. Over TCP they are sent at the end."""
        if self._is_closed:
            raise ValueError("This draft has ended. Write to it inside of its `with` block.")
        if self._mapping is None and self._size:
            self._mapping = mmap.mmap(-1 if self._file is None else self._file, self._size)
        # Each caller gets a view of its own, so the mapping knows while one is in use.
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
        self._close()
        return self._wire.call("CAIRN.SEAL", self._key, *(["NX"] if nx else [])) is not None

    def _close(self) -> None:
        self._is_closed = True
        if self._mapping is not None:
            # A mapping that is still in use ends with its last view.
            with suppress(BufferError):
                self._mapping.close()
        if self._file is not None:
            os.close(self._file)
        self._mapping = self._file = None
