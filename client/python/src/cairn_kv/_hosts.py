"""The hosts of a URL, of which a client uses one at a time."""

from __future__ import annotations

from collections.abc import Sequence


class Hosts:
    """All connections of a client share this, so only one has to wait for a silent node."""

    def __init__(self, addresses: Sequence[tuple[str, int]]) -> None:
        self.addresses = addresses
        # The number of times that a host was left.
        self.epoch = 0

    def __repr__(self) -> str:
        return f"Hosts({self.addresses})"

    def address(self, epoch: int) -> tuple[str, int]:
        return self.addresses[epoch % len(self.addresses)]

    def leave(self, epoch: int) -> None:
        """Go on to the next host. Connections that fail together move the client only once."""
        if self.epoch == epoch:
            self.epoch = epoch + 1
