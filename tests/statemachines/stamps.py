"""Stamps of a chosen feature level, for tests that call a built-in state machine directly."""

from paxos.core.state_machine import Stamp
from paxos.upgrade.executor import rules_at


def set_level(at: Stamp, level: int) -> Stamp:
    """Give a stamp the level and the rules that ``OldExecutor`` would, and return it."""
    at.feature = level
    vars(at).update(rules_at(level).stamp_overrides)
    return at
