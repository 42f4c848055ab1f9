"""A client of redis-py that also stores arrays and models, and reads them in place."""

from __future__ import annotations

import math
import mmap
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from ._artifacts import Artifacts
from ._models import Model
from ._pages import map_file
from ._safetensors import Place, as_array, as_tensor, encode, for_torch, places
from ._tenants import Tenants
from ._wire import Key

if TYPE_CHECKING:
    from numpy.typing import DTypeLike, NDArray


class Client(Tenants, Artifacts):
    """All of `redis.Redis`, snapshots and branches of its database, arrays, artifacts and models.

    On the node's machine all processes that read an array share its memory. Elsewhere, and with
    other servers, each gets a copy.
    """

    def model(self, name: str) -> Model:
        """A named set of files in versions, to publish or to read."""
        return Model(self, name)

    def put_array(self, /, key: Key, array: Any, **options: Any) -> None:
        """Store a NumPy array or a PyTorch tensor with its type and shape.

        The value is a safetensors file. `options` are those of `set`, such as `ex`.
        """
        _, pieces = encode({"array": array})
        self.set(key, b"".join(pieces), **options)

    def array(
        self,
        key: Key,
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
        dtype_name = None if wanted is None else wanted.name
        place = _checked(_place(value, key, name, dtype_name), key, dtype_name)
        array = as_array(value, place, wanted)
        return array if shape is None else array.reshape(shape)

    def tensor(
        self,
        key: Key,
        dtype: Any = None,
        shape: Sequence[int] | None = None,
        *,
        name: str | None = None,
    ) -> Any:
        """The same as a PyTorch tensor. A write copies the page, so no other reader sees it."""
        value = self._read(key, mmap.ACCESS_COPY)
        dtype_name = dtype and str(dtype).removeprefix("torch.")
        place = _checked(for_torch(_place(value, key, name, dtype_name)), key, dtype_name)
        if value.readonly:
            value = memoryview(bytearray(value[place.start : place.end]))
            place = place._replace(start=0, end=len(value))
        tensor = as_tensor(value, place)
        return tensor if shape is None else tensor.reshape(tuple(shape))

    def _read(self, key: Key, access: int) -> memoryview:
        if isinstance(found := self._fetch(key), bytes):
            return memoryview(found)
        with found:
            return map_file(found.fileno(), found.size, access)


def _place(value: memoryview, key: Key, name: str | None, dtype: str | None) -> Place:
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
    return found[name]


def _checked(place: Place, key: Key, dtype: str | None) -> Place:
    if dtype not in (None, place.dtype):
        size = 0 if 0 in place.shape else math.prod(place.shape)
        raise TypeError(f"{key!r} has {size} elements of {place.dtype}, not of {dtype}.")
    return place
