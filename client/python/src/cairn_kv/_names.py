"""Users' text in the names of keys.

A name stays readable, and no text can be taken for another part of a key: what has a meaning there
(`%`, braces) and what cannot be printed is percent-encoded, as in URLs.
"""

from __future__ import annotations

from urllib.parse import unquote

_RESERVED = frozenset("%{}")


def quote(text: str) -> str:
    """`text` as a part of a key. Distinct texts have distinct results, none of them empty."""
    if not text:
        # An empty hash tag is none, so keys of one thread would lie in several slots.
        return "%"
    return "".join(
        char if char.isprintable() and char not in _RESERVED else _percent(char) for char in text
    )


def unquote_name(name: str) -> str:
    """The text that `quote` made `name` of."""
    return "" if name == "%" else unquote(name, errors="surrogatepass")


def _percent(char: str) -> str:
    return "".join(f"%{byte:02X}" for byte in char.encode("utf-8", "surrogatepass"))


def glob(text: str) -> str:
    """A pattern that matches `text` alone."""
    return "".join(f"\\{char}" if char in "*?[]\\^-" else char for char in text)


def as_bytes(text: str) -> bytes:
    """UTF-8, also of a text with half of a surrogate pair."""
    return text.encode("utf-8", "surrogatepass")


def as_text(data: bytes) -> str:
    return data.decode("utf-8", "surrogatepass")
