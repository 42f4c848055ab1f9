"""Values that say what they hold: the safetensors format, read and written without a copy."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from typing import NamedTuple

# The format's name for each type, its name in NumPy and PyTorch, and its bytes.
_TYPES = {
    "BOOL": ("bool", 1),
    "U8": ("uint8", 1),
    "I8": ("int8", 1),
    "F8_E4M3": ("float8_e4m3fn", 1),
    "F8_E5M2": ("float8_e5m2", 1),
    "U16": ("uint16", 2),
    "I16": ("int16", 2),
    "F16": ("float16", 2),
    "BF16": ("bfloat16", 2),
    "U32": ("uint32", 4),
    "I32": ("int32", 4),
    "F32": ("float32", 4),
    "U64": ("uint64", 8),
    "I64": ("int64", 8),
    "F64": ("float64", 8),
    "C64": ("complex64", 8),
}
_CODES = {name: code for code, (name, _) in _TYPES.items()}
# The format's own limit.
_HEADER_BYTES_MAX = 100_000_000
# Vector instructions want their data at such a multiple.
_ALIGNMENT = 64


class Place(NamedTuple):
    """An array within a value."""

    dtype: str
    shape: tuple[int, ...]
    start: int
    end: int


def header(dtype: str, shape: Sequence[int]) -> bytes:
    """The bytes that stand before the elements of one array."""
    if dtype not in _CODES:
        raise TypeError(f"An array of {dtype} cannot be stored. These can: {', '.join(_CODES)}.")
    size = math.prod(shape) * _TYPES[_CODES[dtype]][1]
    about = {"dtype": _CODES[dtype], "shape": list(shape), "data_offsets": [0, size]}
    text = json.dumps({"array": about}, separators=(",", ":")).encode()
    text += b" " * (-(8 + len(text)) % _ALIGNMENT)
    return len(text).to_bytes(8, "little") + text


def places(value: memoryview) -> dict[str, Place] | None:
    """The arrays of a value by name. None if it is not in this format."""
    start = 8 + int.from_bytes(value[:8], "little")
    if bytes(value[8:9]) != b"{" or start > min(len(value), _HEADER_BYTES_MAX):
        return None
    found = {}
    try:
        for name, about in json.loads(bytes(value[8:start])).items():
            if name != "__metadata__":
                (dtype, size), (first, last) = _TYPES[about["dtype"]], about["data_offsets"]
                place = Place(dtype, tuple(about["shape"]), start + first, start + last)
                if first < 0 or last - first != math.prod(place.shape) * size:
                    return None
                found[name] = place
    except (ValueError, KeyError, TypeError, RecursionError):
        return None
    is_whole = max((place.end for place in found.values()), default=start) == len(value)
    return found if is_whole else None
