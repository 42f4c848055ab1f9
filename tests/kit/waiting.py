"""Failed checks, and waiting for a condition."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

TIMEOUT_S = 120


class RigError(Exception):
    """A failed check, or a condition that did not come true."""


def check(holds: object, failure: str) -> None:
    if not holds:
        raise RigError(failure)


def until(
    what: str,
    find: Callable[[], T | None],
    retry_on: tuple[type[Exception], ...] = (),
    interval_s: float = 0.02,
) -> T:
    """Poll until `find` returns something true. The errors in `retry_on` count as false."""
    deadline, last_error = time.monotonic() + TIMEOUT_S, None
    while time.monotonic() < deadline:
        try:
            if found := find():
                return found
        except retry_on as error:
            last_error = error
        time.sleep(interval_s)
    raise RigError(f"timed out waiting for {what}") from last_error
