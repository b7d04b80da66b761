"""The interface for forwarding requests to state machines that a node does not run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from paxos.core.ids import ClientId


class Forwarder(Protocol):
    """Handles client requests on behalf of a node, and responds through ``Node.answer``."""

    def take(self, client: ClientId, frames: Sequence[bytes]) -> Sequence[bytes]:
        """Consume the frames to forward and return the rest. Called in the node's event loop."""

    def forget(self, client: ClientId) -> None:
        """Drop the state of a client that has disconnected."""
