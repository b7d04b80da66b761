"""The failures that a cluster tolerates, and those that its peer list promises to tolerate."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import combinations
from typing import Any

from paxos.core.consensus.quorum import Quorums, QuorumSystem

SEARCHED_FAILURES_MAX = 3
"""Explicit quorums are searched for this many failures, because the search grows exponentially."""


def tolerated_failures(quorums: QuorumSystem) -> int:
    """Return how many voters may fail, whichever they are, without blocking writes."""
    voters = quorums.voters
    if isinstance(quorums, Quorums):
        return len(voters) - max(quorums.phase1, quorums.phase2)
    for count in range(1, SEARCHED_FAILURES_MAX + 1):
        survivors = (voters.difference(failed) for failed in combinations(voters, count))
        if not all(quorums.is_phase1(each) and quorums.is_phase2(each) for each in survivors):
            return count - 1
    return (len(voters) - 1) // 2


def promised_failures(formation: Mapping[str, Any] | None) -> int:
    """Return what a majority of the listed peers tolerates, from a node's ``formation`` status."""
    return max(0, (int((formation or {}).get("peers", 0)) - 1) // 2)
