"""Invariant checkers that observe the cluster after every simulation step.

Each module's first line names the invariants of docs/invariants.md that it checks. The checkers use
observed facts (durable records, messages, applied commands and client responses) and inspect a
replica's internal state only when there is no alternative. ``Invariants`` dispatches each
observation to the relevant checkers.
"""

from jepsen_like.sim.invariants.checkers import Invariants
from jepsen_like.sim.invariants.facts import NodeFacts
from jepsen_like.sim.invariants.histories import HistoryChecker
from jepsen_like.sim.invariants.machines import AppliedCommand, describe
from jepsen_like.sim.invariants.violation import NAMES, Violation, require

__all__ = [
    "NAMES",
    "AppliedCommand",
    "HistoryChecker",
    "Invariants",
    "NodeFacts",
    "Violation",
    "describe",
    "require",
]
