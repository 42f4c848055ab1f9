"""Errors are recognized from servers of any version."""

import pytest
from redis import ResponseError

from cairn_kv import _compat


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("TOOLATE any text [STALESTAMP]", True),
        ("TOOLATE the time is over a minute old, or its id has had a later one", True),
        ("TOOLATE for a bid", False),
        ("no such key [STALESTAMP]", False),
    ],
)
def test_a_stale_stamp_is_recognized_by_subcode_or_old_text(text: str, expected: bool) -> None:
    assert _compat.is_stale_stamp(ResponseError(text)) is expected


def test_an_unknown_prefix_is_told_from_an_unknown_command() -> None:
    assert _compat.lacks_once_prefix(ResponseError("unknown command 'CAIRN.ONCE', with args"))
    assert not _compat.lacks_once_prefix(ResponseError("unknown command 'GTE', with args"))
    assert not _compat.lacks_once_prefix(1_700_000_000)
