"""Zstandard compression of value blobs.

A plain blob is the serializer's type tag, a zero byte and the data. A compressed blob has the same
layout, with a tag of its own and one frame that holds the plain blob. Descriptions do not change,
so older versions of this package still prune and copy a compressed thread correctly.
"""

from __future__ import annotations

import zstandard

# Below this size, the tag and the frame header take most of the saving.
_MIN_BYTES = 512
# Larger values stay plain, so a reader can reject any frame that declares more.
_MAX_BYTES = 512 << 20
_LEVEL = 3
# The decoder allocates the declared window up front. `_LEVEL` uses at most 2 MiB.
_MAX_WINDOW_BYTES = 8 << 20
# Input per decoder call. It bounds the output between two size checks.
_SLICE_BYTES = 1024

# In older versions, LangGraph's serializer rejects this tag and quotes it in its error.
_TAG = b"zstd (upgrade cairn-kv)\0"
# A custom serializer may ignore tags. Older versions fail before calling it: this is not UTF-8.
_OPAQUE_TAG = b"\xffzstd\0"


def is_eligible(payload: bytes) -> bool:
    """Return whether a plain blob's size qualifies it for compression."""
    return _MIN_BYTES <= len(payload) <= _MAX_BYTES


def compress(payload: bytes, *, has_custom_serde: bool) -> bytes:
    """Compress a plain blob, or return it unchanged if that saves less than an eighth."""
    frame = zstandard.ZstdCompressor(level=_LEVEL, write_checksum=True).compress(payload)
    blob = (_OPAQUE_TAG if has_custom_serde else _TAG) + frame
    return blob if len(blob) <= len(payload) - len(payload) // 8 else payload


def decompress(blob: bytes) -> bytes:
    """Return the plain form of a blob. Raise `ValueError` if it is corrupt."""
    if not blob.startswith((_TAG, _OPAQUE_TAG)):
        return blob
    try:
        return _decode(memoryview(blob)[blob.index(0) + 1 :])
    except zstandard.ZstdError as error:
        raise _corrupt(str(error)) from error


def _decode(frame: memoryview) -> bytes:
    header = zstandard.get_frame_parameters(frame)
    if header.content_size > _MAX_BYTES or header.window_size > _MAX_WINDOW_BYTES:
        raise _corrupt("its header declares an invalid size")
    # The one-shot API would allocate the declared size before decoding anything.
    decoder = zstandard.ZstdDecompressor().decompressobj()
    parts, size_bytes = [], 0
    for at in range(0, len(frame), _SLICE_BYTES):
        parts.append(decoder.decompress(frame[at : at + _SLICE_BYTES]))
        size_bytes += len(parts[-1])
        if size_bytes > header.content_size:
            raise _corrupt("it is larger than its header declares")
    if not decoder.eof or decoder.unused_data:
        raise _corrupt("it is truncated or has trailing bytes")
    return b"".join(parts)


def _corrupt(reason: str) -> ValueError:
    return ValueError(
        f"A compressed value is corrupt ({reason}). Restore its thread from a backup, or call "
        "delete_thread."
    )
