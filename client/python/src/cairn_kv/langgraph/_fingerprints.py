"""Recognizes a stored message without serializing it.

Each checkpoint has the whole chat, and serializing a message takes several times as long as hashing
its attributes. Identity would be cheaper still, but nodes edit messages in place, and each run
loads new objects.

The hash is not cryptographic, since that would triple the cost. Fingerprints have 128 bits and a
random seed, never leave the process, and are compared only within a thread.
"""

from __future__ import annotations

from secrets import randbits
from typing import Any

import ormsgpack
from langchain_core import messages
from xxhash import xxh3_128_digest

_SEED = randbits(64)

# The attributes of these exact types determine their serialized form. A subclass may override it.
_NAMES = {
    kind: kind.__name__
    for kind in (
        messages.AIMessage,
        messages.AIMessageChunk,
        messages.ChatMessage,
        messages.HumanMessage,
        messages.SystemMessage,
        messages.ToolMessage,
    )
}
# Reject every type that would be packed like another.
_ONLY_PLAIN = (
    ormsgpack.OPT_PASSTHROUGH_DATACLASS
    | ormsgpack.OPT_PASSTHROUGH_DATETIME
    | ormsgpack.OPT_PASSTHROUGH_ENUM
    | ormsgpack.OPT_PASSTHROUGH_SUBCLASS
    | ormsgpack.OPT_PASSTHROUGH_TUPLE
    | ormsgpack.OPT_PASSTHROUGH_UUID
)


def fingerprint(message: Any, is_encrypted: bool) -> bytes | None:
    """Hash a standard message that holds only plain data. Return None for any other value.

    `is_encrypted` is included because copies of a saver share caches but not serializers.
    """
    if (name := _NAMES.get(type(message))) is None:
        return None
    try:
        state = [is_encrypted, name, message.__dict__, message.__pydantic_extra__]
        return xxh3_128_digest(ormsgpack.packb(state, option=_ONLY_PLAIN), _SEED)
    except ormsgpack.MsgpackEncodeError:
        return None
