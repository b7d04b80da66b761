"""The marker of a trial run, in which a command runs only in order to be checked."""

from __future__ import annotations

from contextvars import ContextVar

TRIAL_NETWORK_EVENTS: ContextVar[list[str]] = ContextVar("network_events")
"""The current trial run's attempts to use the network. It is unset outside such a run."""


def is_trial_run() -> bool:
    """Whether the caller is within one of the two runs of ``check_repeatable``."""
    return TRIAL_NETWORK_EVENTS.get(None) is not None
