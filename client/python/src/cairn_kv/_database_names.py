"""The syntax of database names."""

from __future__ import annotations

import re
from urllib.parse import quote

NAMING = (
    "A database has a non-negative number, or a name with a letter: up to 128 bytes without spaces "
    'or any of /\\,"(){}. A branch is written database/branch. cairn_kv.database_name() turns any '
    "ID into a name."
)
_NAME_BYTES_MAX = 128
_FORBIDDEN = (
    r'\x00-\x20/\\,"(){}\x7f-\xa0\u1680\u2000-\u200b\u200e\u200f\u2028-\u202f\u205f-\u206f'
    r"\u3000\ud800-\udfff\ufeff"
)
_PART = re.compile(f"[^{_FORBIDDEN}]+")
_LETTER = re.compile(r"[A-Za-z]|[^\x00-\x7f]")
_NUMBER = re.compile("[0-9]{1,20}")


def database_name(external_id: object) -> str:
    """Return the database name for an ID, such as a user's: 42 gives "id:42".

    Characters that a name cannot contain are percent-encoded. No ID selects a number, a branch or
    a tenant. Raises `ValueError` for None, an empty ID or a result above 128 bytes.
    """
    text = "" if external_id is None else str(external_id)
    name = "id:" + re.sub(f"[%{_FORBIDDEN}]", lambda found: quote(found[0], safe=""), text)
    if not text or not _is_part(name):
        raise ValueError(f"An ID must have 1 to 125 bytes after encoding, got {external_id!r}.")
    return name


def is_name(text: str) -> bool:
    """Return whether `text` names a database or a branch, rather than giving a number."""
    family, slash, branch = text.partition("/")
    if slash and not _is_part(branch):
        return False
    if slash and (not family or _NUMBER.fullmatch(family)):
        return True
    parts = family.split(":", 1) if family.startswith("@") else [family]
    return all(_is_part(part) and _LETTER.search(part) for part in parts)


def number_or_name(given: object) -> int | str:
    """Validate a database for SELECT. redis-py would treat None or "" as database 0."""
    if _NUMBER.fullmatch(text := str(given)):
        return int(text)
    if not isinstance(given, str) or text.startswith("/") or not is_name(text):
        raise ValueError(f"{NAMING} Got {given!r}.")
    return text


def _is_part(text: str) -> bool:
    return bool(_PART.fullmatch(text)) and len(text.encode()) <= _NAME_BYTES_MAX
