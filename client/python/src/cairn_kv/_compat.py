"""Recognizes errors that have no code of their own on some servers: Redis or Valkey.

No other module matches an error's message. redis-py strips the code `ERR`.
"""

from __future__ import annotations


def is_stale_stamp(error: Exception) -> bool:
    """Whether the server rejected a stamp. A script may return its own TOOLATE after writing."""
    text = str(error)
    return text.startswith("TOOLATE ") and text.endswith(" [STALESTAMP]")


def lacks_command(error: Exception) -> bool:
    return "unknown command" in str(error)


def lacks_once_prefix(reply: object) -> bool:
    """Whether the server lacks CAIRN.ONCE, as opposed to the command after it."""
    text = str(reply).lower()
    return text.startswith("unknown command") and "cairn.once" in text[:32]


def is_duplicate_index(error: Exception) -> bool:
    return "already exists" in str(error)


def is_missing_index(error: Exception) -> bool:
    text = str(error)
    return text.startswith("SEARCH_INDEX_NOT_FOUND ") or "no such index" in text.lower()


def is_draft_still_writable(error: Exception) -> bool:
    """Whether sealing failed because a process has the draft open or mapped for writing."""
    return "for writing" in str(error)
