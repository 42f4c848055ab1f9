"""Recognizes a stored message without serializing it.

Each checkpoint has the whole chat, and serializing a message takes several times as long as packing
its attributes. Identity would be cheaper still, but nodes edit messages in place, and each run
loads new objects.
"""

from __future__ import annotations

from typing import Any

import ormsgpack
from langchain_core import messages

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


def state_of(message: Any) -> bytes | None:
    """Pack a standard message that holds only plain data. Return None for any other value."""
    if (name := _NAMES.get(type(message))) is None:
        return None
    try:
        state = [name, message.__dict__, message.__pydantic_extra__]
        return ormsgpack.packb(state, option=_ONLY_PLAIN)
    except ormsgpack.MsgpackEncodeError:
        return None
