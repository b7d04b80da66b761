"""What a node tells its monitoring, as values: cheap enough to be asked for every second."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from paxos.core.replica import ReplicaStatus
    from paxos.runtime.status import ShellStatus


class NodeMetrics(NamedTuple):
    """A node at one moment.

    Attributes:
        replica: What the replica says.
        shell: What the shell knows beside it.
    """

    replica: ReplicaStatus
    shell: ShellStatus
