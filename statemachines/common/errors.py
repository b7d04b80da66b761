"""Errors shared by the configuration client and the recipes."""

from __future__ import annotations

from paxos.core.errors import PaxosError


class LeaseLost(PaxosError):
    """What was held is held no more: its lease was not renewed in time. It never comes back."""
