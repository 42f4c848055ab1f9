"""An artifact that a reader holds open. Nothing here talks to a server."""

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
    """The bytes that a key held when it was opened. They never change.

    Arrays and tensors lie on these bytes without a copy, and they outlive `close`.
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
        """One array of a safetensors file, for NumPy. It is read-only."""
        return as_array(self.buffer, self._header.places[name])

    def tensor(self, name: str) -> Any:
        """The same for PyTorch. A write copies the page, so no other reader sees it."""
        place = self._header.places[name]
        if not self._is_pinned:
            return as_tensor(self._mapped(mmap.ACCESS_COPY), place)
        with warnings.catch_warnings():
            # PyTorch has no read-only tensors. `pin` tells its caller so.
            warnings.filterwarnings("ignore", "The given buffer is not writable")
            return as_tensor(self.buffer, place)

    def arrays(self) -> dict[str, NDArray[Any]]:
        """All arrays by name."""
        return {name: self.array(name) for name in self._header.places}

    def tensors(self) -> dict[str, Any]:
        """All tensors by name, as `load_state_dict` takes them."""
        return {name: self.tensor(name) for name in self._header.places}

    def pin(self) -> None:
        """Pin the bytes in place: for CUDA where PyTorch finds a GPU, and with mlock elsewhere.

        Arrays and tensors that are taken afterwards lie on the pinned memory. It is read-only, so
        a write to such a tensor kills the process. The pin ends when the artifact is closed and the
        last of them is gone.
        """
        if self.size and not self._is_pinned:
            pinned = _pinning.pin(self.fileno(), self.size)
            self._mappings, self._is_pinned = {mmap.ACCESS_READ: memoryview(pinned)}, True

    def fileno(self) -> int:
        """The file's descriptor. The path /proc/self/fd/N opens it anew."""
        return self._file.fileno()

    def close(self) -> None:
        """Let go of the file. Its memory is free when its key and the last array are gone too."""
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
    """Refuse a name that would lead out of a directory."""
    if "\0" in name or any(part in ("", ".", "..") for part in name.split("/")):
        raise ValueError(f"{name!r} cannot name a file. Give a relative path without . and ..")


@contextmanager
def directory(files: Mapping[str, Artifact]) -> Iterator[Path]:
    """A temporary directory in which artifacts stand under file names, for any loader.

    The files are links to this process's descriptors, so nothing is copied. Other processes of the
    same user can read them too. This needs Linux.
    """
    with ExitStack() as stack:
        root = stack.enter_context(scratch_directory())
        for name, artifact in files.items():
            check_file_name(name)
            # The number of a closed artifact's descriptor would soon name another file.
            file = os.dup(artifact.fileno())
            stack.callback(os.close, file)
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).symlink_to(f"/proc/{os.getpid()}/fd/{file}")
        yield root
