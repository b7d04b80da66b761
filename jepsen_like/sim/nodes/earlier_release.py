"""A stand-in for a node of an earlier release, which writes the logs that this release raises."""

from __future__ import annotations

from paxos.core.replica import Replica


def act_as_earlier_release(replica: Replica) -> None:
    """Make a new replica serve at its log's feature level, however low, and never raise it."""
    replica.agreement.configurations.is_outdated = lambda slot: False  # type: ignore[method-assign]
    replica.executor.versions.outdated_machines = list  # type: ignore[method-assign]
