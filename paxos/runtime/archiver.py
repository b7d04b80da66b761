"""The interface through which a node feeds its archive; see ``paxos.archive.uploader``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol


class Archiver(Protocol):
    """Both methods get the monotonic time in seconds, and must neither block nor raise."""

    def capture(self, now: float) -> None:
        """Take note of the slots that an event loop iteration has applied."""

    def status(self, now: float) -> Mapping[str, Any]:
        """Return the ``archive`` field of the node's status."""
