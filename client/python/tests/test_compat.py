"""Errors are recognized from Cairn, Redis and Valkey."""

import pytest
from redis import ResponseError

from cairn_kv import _compat


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("TOOLATE any text [STALESTAMP]", True),
        ("TOOLATE for a bid", False),
        ("no such key [STALESTAMP]", False),
    ],
)
def test_a_stale_stamp_is_recognized_by_its_subcode(text: str, expected: bool) -> None:
    assert _compat.is_stale_stamp(ResponseError(text)) is expected


def test_an_unknown_prefix_is_told_from_an_unknown_command() -> None:
    assert _compat.lacks_once_prefix(ResponseError("unknown command 'CAIRN.ONCE', with args"))
    assert not _compat.lacks_once_prefix(ResponseError("unknown command 'GTE', with args"))
    assert not _compat.lacks_once_prefix(1_700_000_000)
