"""Pinned (page-locked) mappings, for DMA by a GPU.

The mapping is shared and read-only. The kernel would copy every page of a private writable one.
"""

from __future__ import annotations

import ctypes
import errno
import importlib.util
import mmap
import os
from collections.abc import Callable
from typing import Any

from . import _pages

# cudaHostRegisterReadOnly
_READ_ONLY = 8


class Pinned(mmap.mmap):
    """A mapping that stays pinned for as long as any array references it."""

    _unregister: Callable[[], object] | None = None

    def __del__(self) -> None:
        # Unregister from CUDA before unmapping. Unmapping releases an mlock implicitly.
        if self._unregister is not None:
            self._unregister()


def pin(file: int, size: int) -> Pinned:
    """Map and pin a file: with CUDA if PyTorch finds a GPU, otherwise with mlock."""
    mapping = _pages.mapping(Pinned, file, size, mmap.ACCESS_READ)
    address = _pages.address_of(mapping)
    if (cuda := _cuda()) is None:
        _lock(address, size)
    elif code := int(cuda.cudaHostRegister(address, size, _READ_ONLY)):
        raise RuntimeError(
            f"cudaHostRegister failed with error {code}. Not every GPU can pin read-only memory: "
            "leave pin() out, and copy the tensors to the GPU as they are."
        )
    else:
        mapping._unregister = lambda: cuda.cudaHostUnregister(address)
    return mapping


def _cuda() -> Any:
    if importlib.util.find_spec("torch") is None:
        return None
    import torch

    return torch.cuda.cudart() if torch.cuda.is_available() else None


def _lock(address: int, size: int) -> None:
    import resource

    if ctypes.CDLL(None, use_errno=True).mlock(ctypes.c_void_p(address), ctypes.c_size_t(size)):
        code, (limit, _) = ctypes.get_errno(), resource.getrlimit(resource.RLIMIT_MEMLOCK)
        advice = f"{os.strerror(code)}. See that the machine has enough free memory."
        if code in (errno.ENOMEM, errno.EPERM) and limit != resource.RLIM_INFINITY:
            advice = (
                f"this process may lock {limit} bytes in all (RLIMIT_MEMLOCK). Raise the limit "
                "with `ulimit -l`, Docker's `--ulimit memlock=-1` or systemd's LimitMEMLOCK."
            )
        raise OSError(code, f"{size} bytes cannot be pinned: {advice}")
