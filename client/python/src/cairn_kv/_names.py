"""Escaping of user-supplied text in key names.

Reserved characters (`%`, braces) and unprintable ones are percent-encoded as in URLs, which keeps
keys readable and unambiguous.
"""

from __future__ import annotations

from urllib.parse import unquote

_RESERVED = frozenset("%{}")


def quote(text: str) -> str:
    """Escape `text` for use in a key. The encoding is injective and never empty."""
    if not text:
        # An empty hash tag is ignored, which would put a thread's keys in different slots.
        return "%"
    return "".join(
        char if char.isprintable() and char not in _RESERVED else _percent(char) for char in text
    )


def unquote_name(name: str) -> str:
    """Invert `quote`."""
    return "" if name == "%" else unquote(name, errors="surrogatepass")


def _percent(char: str) -> str:
    return "".join(f"%{byte:02X}" for byte in char.encode("utf-8", "surrogatepass"))


def glob(text: str) -> str:
    """Return a glob pattern that matches `text` literally."""
    return "".join(f"\\{char}" if char in "*?[]\\^-" else char for char in text)


def as_bytes(text: str) -> bytes:
    """Encode as UTF-8, allowing lone surrogates."""
    return text.encode("utf-8", "surrogatepass")


def as_text(data: bytes) -> str:
    return data.decode("utf-8", "surrogatepass")
