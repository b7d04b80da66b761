"""The values that a node exposes to monitoring. They are cheap enough to poll every second."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from paxos.core.replica import ReplicaStatus
    from paxos.runtime.reporting.status import RuntimeStatus


class NodeMetrics(NamedTuple):
    """A node's metrics at one moment.

    Attributes:
        replica: The status of the replica.
        runtime: The status of the runtime.
    """

    replica: ReplicaStatus
    runtime: RuntimeStatus
