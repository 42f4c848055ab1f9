"""A URL's host list. A client uses one host at a time."""

from __future__ import annotations

from collections.abc import Sequence


class Hosts:
    """Failover state shared by a client's connections, so that only one has to time out."""

    def __init__(self, addresses: Sequence[tuple[str, int]]) -> None:
        self.addresses = addresses
        # Number of failovers so far.
        self.epoch = 0

    def __repr__(self) -> str:
        return f"Hosts({self.addresses})"

    def address(self, epoch: int) -> tuple[str, int]:
        return self.addresses[epoch % len(self.addresses)]

    def leave(self, epoch: int) -> None:
        """Fail over to the next host. Concurrent failures in one epoch advance only once."""
        if self.epoch == epoch:
            self.epoch = epoch + 1
