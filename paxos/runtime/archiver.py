"""The interface through which a node feeds its archive; see ``paxos.archive.uploader``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from paxos.core.messages import Archived


class Archiver(Protocol):
    """No method may block or raise. ``now`` is the monotonic time in seconds."""

    def capture(self, now: float) -> None:
        """Take note of the slots that an event loop iteration has applied."""

    def expedite(self, slot: int) -> bool:
        """Upload the slots up to ``slot`` without waiting for more. Return whether that is done."""

    def receive(self, message: Archived) -> None:
        """Take note of what a member knows of the archive."""

    def status(self, now: float) -> Mapping[str, Any]:
        """Return the ``archive`` field of the node's status."""
