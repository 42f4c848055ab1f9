"""Read access to an open artifact. No network I/O."""

from __future__ import annotations

import mmap
import os
import warnings
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Self

from . import _pinning
from ._forks import scratch_directory
from ._pages import map_file
from ._safetensors import Header, Place, as_array, as_tensor, parse
from ._wire import Key

if TYPE_CHECKING:
    from numpy.typing import NDArray


class Artifact:
    """An immutable view of a key's value at the time it was opened.

    Arrays and tensors are zero-copy views of it, and remain valid after `close`.
    """

    def __init__(self, key: Key, file: BinaryIO, size: int) -> None:
        self.key, self._file, self.size = key, file, size
        self._mappings: dict[int, memoryview] = {}
        self._is_pinned = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def buffer(self) -> memoryview:
        """All bytes, read-only."""
        return self._mapped(mmap.ACCESS_READ)

    @property
    def places(self) -> dict[str, Place]:
        """The type and shape of each array of a safetensors file, by name."""
        return dict(self._header.places)

    @property
    def metadata(self) -> dict[str, str]:
        """The metadata of a safetensors file."""
        return dict(self._header.metadata)

    def array(self, name: str) -> NDArray[Any]:
        """Return one array of a safetensors file as a read-only NumPy array."""
        return as_array(self.buffer, self._header.places[name])

    def tensor(self, name: str) -> Any:
        """Like `array`, but return a PyTorch tensor. Writes to it are private (copy-on-write)."""
        place = self._header.places[name]
        if not self._is_pinned:
            return as_tensor(self._mapped(mmap.ACCESS_COPY), place)
        with warnings.catch_warnings():
            # PyTorch has no read-only tensors. `pin` documents the risk.
            warnings.filterwarnings("ignore", "The given buffer is not writable")
            return as_tensor(self.buffer, place)

    def arrays(self) -> dict[str, NDArray[Any]]:
        """Return all arrays by name."""
        return {name: self.array(name) for name in self._header.places}

    def tensors(self) -> dict[str, Any]:
        """Return all tensors by name, suitable for `load_state_dict`."""
        return {name: self.tensor(name) for name in self._header.places}

    def pin(self) -> None:
        """Pin the memory: with CUDA if PyTorch finds a GPU, otherwise with mlock.

        Arrays and tensors obtained afterwards use the pinned memory. It is read-only, so writing to
        such a tensor crashes the process. The memory is unpinned once the artifact is closed and
        all of them are released.
        """
        if self.size and not self._is_pinned:
            pinned = _pinning.pin(self.fileno(), self.size)
            self._mappings, self._is_pinned = {mmap.ACCESS_READ: memoryview(pinned)}, True

    def fileno(self) -> int:
        """Return the file descriptor. The file can be reopened as /proc/self/fd/N."""
        return self._file.fileno()

    def close(self) -> None:
        """Close the file. Its memory is freed once no key or array references it."""
        self._mappings = {}
        self._file.close()

    @cached_property
    def _header(self) -> Header:
        return parse(self.buffer, self.key)

    def _mapped(self, access: int) -> memoryview:
        if access not in self._mappings:
            self._mappings[access] = map_file(self.fileno(), self.size, access)
        # A caller may release its view.
        return self._mappings[access][:]


def check_file_name(name: str) -> None:
    """Reject a name that could escape its directory."""
    if "\0" in name or any(part in ("", ".", "..") for part in name.split("/")):
        raise ValueError(f"{name!r} cannot name a file. Give a relative path without . and ..")


@contextmanager
def directory(files: Mapping[str, Artifact]) -> Iterator[Path]:
    """Expose artifacts as files in a temporary directory, for loaders that need paths.

    The files are symlinks to this process's descriptors, so nothing is copied. Other processes of
    the same user can read them too. Linux only.
    """
    with ExitStack() as stack:
        root = stack.enter_context(scratch_directory())
        for name, artifact in files.items():
            check_file_name(name)
            # Duplicate the descriptor: its number would be reused if the artifact were closed.
            file = os.dup(artifact.fileno())
            stack.callback(os.close, file)
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).symlink_to(f"/proc/{os.getpid()}/fd/{file}")
        yield root
