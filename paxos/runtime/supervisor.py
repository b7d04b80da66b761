"""The interface through which the code that starts a node from a peer list guides that node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from paxos.core.config import Configuration
from paxos.core.ids import Voter


class Supervisor(Protocol):
    """Implemented by ``paxos.peer_node``. The node calls it from its event loop."""

    def answer_probe(self, body: bytes) -> bytes | None:
        """Return the answer to a probe, or None to refuse it."""

    def locate(self, latest: Configuration | None, voter: Voter, stored_url: str) -> str:
        """Return the URL at which to reach a member, or an empty string if it is unknown."""

    def status(self) -> Mapping[str, Any]:
        """Return the ``formation`` field of the node's status."""
