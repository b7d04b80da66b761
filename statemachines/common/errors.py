"""Errors shared by the configuration client and the recipes."""

from __future__ import annotations

from paxos.core.errors import PaxosError


class LeaseLost(PaxosError):
    """The lease was not renewed in time, so everything held through it is permanently lost."""
