"""The interface through which a node enforces the cluster's policy; see ``paxos.policy.keeper``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol


class PolicyEnforcer(Protocol):
    """No method may raise."""

    def check(self) -> None:
        """Enforce what has changed. Called before the first frame, and with each heartbeat."""

    def status(self) -> Mapping[str, Any]:
        """Return the ``policy`` field of the node's status."""
