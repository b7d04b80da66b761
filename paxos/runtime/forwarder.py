"""What a node leaves to somebody else: requests about state machines that it does not run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from paxos.core.ids import ClientId


class Forwarder(Protocol):
    """Answers clients in place of their node, by ``Node.answer``."""

    def take(self, client: ClientId, frames: Sequence[bytes]) -> Sequence[bytes]:
        """Take what is not for the node, and return the rest. Called in the node's pass."""

    def forget(self, client: ClientId) -> None:
        """Hear that a client is gone."""
