"""File mappings that do not hold a descriptor.

Python's `mmap` duplicates the descriptor, which would limit a process to about 1,000 arrays.
Instead, an anonymous `mmap` reserves the address range and the file is mapped over it. The `mmap`
object still unmaps the range.
"""

from __future__ import annotations

import ctypes
import mmap
import os
from functools import cache
from typing import Any, TypeVar

M = TypeVar("M", bound=mmap.mmap)

# The same on Linux, macOS and the BSDs.
_MAP_FIXED = 0x10


def map_file(file: int, size: int, access: int) -> memoryview:
    """Map a file. It is unmapped when the last view is released."""
    if not size:
        return memoryview(b"" if access == mmap.ACCESS_READ else bytearray())
    return memoryview(mapping(mmap.mmap, file, size, access))


def mapping(kind: type[M], file: int, size: int, access: int) -> M:
    """Like `kind(file, size, access=access)`, but only for use as a buffer."""
    if os.name != "posix":
        return kind(file, size, access=access)
    if (found := os.fstat(file).st_size) < size:
        raise ValueError(f"A file of {found} bytes cannot be mapped as one of {size}.")
    protection = mmap.PROT_READ | (0 if access == mmap.ACCESS_READ else mmap.PROT_WRITE)
    sharing = mmap.MAP_PRIVATE if access == mmap.ACCESS_COPY else mmap.MAP_SHARED
    pages = kind(-1, size, flags=mmap.MAP_PRIVATE, prot=protection)
    address = address_of(pages)
    if _mmap()(address, size, protection, sharing | _MAP_FIXED, file, 0) != address:
        code = ctypes.get_errno()
        raise OSError(code, f"{size} bytes cannot be mapped: {os.strerror(code)}")
    return pages


def address_of(pages: mmap.mmap) -> int:
    """Return a mapping's address. Also works for read-only mappings."""
    # A Py_buffer has eleven fields, of which the first is the address.
    view = (ctypes.c_void_p * 11)()
    ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(pages), view, 0)
    address = view[0] or 0
    ctypes.pythonapi.PyBuffer_Release(view)
    return address


@cache
def _mmap() -> Any:
    call, number = ctypes.CDLL(None, use_errno=True).mmap, ctypes.c_int
    call.argtypes = [ctypes.c_void_p, ctypes.c_size_t, number, number, number, ctypes.c_long]
    call.restype = ctypes.c_void_p
    return call
