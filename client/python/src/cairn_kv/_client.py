"""A client of redis-py that also stores arrays, and reads them in place."""

from __future__ import annotations

import math
import mmap
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import redis

from ._databases import Databases
from ._mapping import Mapper, Word
from ._safetensors import Place, header, places

if TYPE_CHECKING:
    from numpy.typing import DTypeLike, NDArray

_THIS_MACHINE = ("localhost", "127.0.0.1", "::1")


class Client(Databases):
    """All of `redis.Redis`, snapshots and branches of its database, and arrays.

    On the node's machine all processes that read an array share its memory. Elsewhere, and with
    other servers, each gets a copy.
    """

    _mapper: Mapper | None = None
    _has_looked = False

    def put_array(self, key: Word, array: Any, **options: Any) -> None:
        """Store a NumPy array or a PyTorch tensor with its type and shape.

        The value is a safetensors file. `options` are those of `set`, such as `ex`.
        """
        if hasattr(array, "detach"):
            import torch

            dtype = str(array.dtype).removeprefix("torch.")
            head = header(dtype, array.shape)
            flat = array.detach().cpu().resolve_conj().contiguous().reshape(-1)
            elements = flat.view(torch.uint8).numpy()
        else:
            head = header(array.dtype.name, array.shape)
            little_endian = array.astype(array.dtype.newbyteorder("<"), copy=False)
            elements = little_endian.ravel().view("uint8")
        self.set(key, b"".join([head, elements.data]), **options)

    def array(
        self,
        key: Word,
        dtype: DTypeLike | None = None,
        shape: Sequence[int] | None = None,
        *,
        name: str | None = None,
    ) -> NDArray[Any]:
        """The value at a key as a read-only NumPy array. It stays as it is when the key changes.

        A value from `put_array` says its type and shape. So does any safetensors file, where `name`
        chooses one of several arrays. Any other string is taken for bare elements of `dtype`.
        """
        import numpy as np

        value = self._read(key, mmap.ACCESS_READ)
        wanted = None if dtype is None else np.dtype(dtype)
        place = _place(value, key, name, None if wanted is None else wanted.name)
        elements = value[place.start : place.end]
        flat = np.frombuffer(elements, place.dtype if wanted is None else wanted)
        return flat.reshape(place.shape if shape is None else shape)

    def tensor(
        self,
        key: Word,
        dtype: Any = None,
        shape: Sequence[int] | None = None,
        *,
        name: str | None = None,
    ) -> Any:
        """The same as a PyTorch tensor. A write copies the page, so no other reader sees it."""
        import torch

        value = self._read(key, mmap.ACCESS_COPY)
        place = _place(value, key, name, dtype and str(dtype).removeprefix("torch."))
        elements, dtype = value[place.start : place.end], getattr(torch, place.dtype)
        if elements.readonly:
            elements = memoryview(bytearray(elements))
        flat = torch.frombuffer(elements, dtype=dtype) if elements else torch.empty(0, dtype=dtype)
        return flat.reshape(place.shape if shape is None else tuple(shape))

    def reads_in_place(self) -> bool:
        """Whether arrays share the node's memory, or are copies."""
        if not self._has_looked:
            self._mapper, self._has_looked = self._find_mapper(), True
        return self._mapper is not None

    def close(self) -> None:
        """Close all connections. Arrays stay."""
        if self._mapper is not None:
            self._mapper.close()
        super().close()

    def _read(self, key: Word, access: int) -> memoryview:
        if self.reads_in_place() and self._mapper is not None:
            try:
                value = self._mapper.map(key, access)
            except (FileNotFoundError, ConnectionError, TimeoutError) as error:
                raise redis.ConnectionError(f"The node's Unix socket: {error}") from error
        else:
            copy = self.execute_command("GET", key, NEVER_DECODE=True)  # type: ignore[no-untyped-call]
            value = None if copy is None else memoryview(copy)
        if value is None:
            raise KeyError(key)
        return value

    def _find_mapper(self) -> Mapper | None:
        options = self.connection_pool.connection_kwargs
        # Another machine must not choose the socket that the password goes to.
        if "path" not in options and options.get("host") not in _THIS_MACHINE:
            return None
        try:
            server: Any = self.info("server")
        except redis.exceptions.NoPermissionError:
            # Without INFO only a URL with the socket's path leads there.
            server = {"unixsocket": options.get("path")}
        path = server.get("unixsocket") and options.get("path", server["unixsocket"])
        if not path or not os.access(path, os.W_OK):
            return None
        user, password = options.get("username"), options.get("password")
        if "path" not in options:
            # A node in a container may name a path at which another node listens here.
            with redis.Redis(unix_socket_path=path, username=user, password=password) as there:
                try:
                    theirs: Any = there.info("server")
                except redis.RedisError:
                    return None
            if theirs["run_id"] != server["run_id"]:
                return None
        greetings: list[list[Word]] = [["AUTH", user or "default", password]] if password else []
        if options.get("db"):
            greetings.append(["SELECT", str(options["db"])])
        return Mapper(path, greetings, options.get("socket_timeout"))


def _place(value: memoryview, key: Word, name: str | None, dtype: str | None) -> Place:
    """The array that a caller means."""
    found = places(value)
    if found is None:
        if name is not None:
            raise ValueError(f"{key!r} is no safetensors file, so it has no array {name!r}.")
        return Place(dtype or "uint8", (-1,), 0, len(value))
    if name is None and len(found) == 1:
        [name] = found
    if name not in found:
        raise ValueError(f"{key!r} has the arrays {sorted(found)}: choose one with name=.")
    place = found[name]
    if dtype not in (None, place.dtype):
        size = math.prod(place.shape)
        raise TypeError(f"{key!r} has {size} elements of {place.dtype}, not of {dtype}.")
    return place
