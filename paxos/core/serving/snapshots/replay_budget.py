"""The limit on the work that a restart repeats.

The regular schedule counts bytes of log, but a short command can take long to apply. Only a clock
can tell, and clocks differ. So every node measures its own time since its last snapshot, and the
leader proposes a ``SnapshotMark`` once that is too long. All replicas take a snapshot at the mark's
slot, so they can still compare their snapshots, and serve the same one to a peer.
"""

from __future__ import annotations

from paxos.core.ids import Slot
from paxos.core.limits import Limits

REPLAY_S = 3.0
"""The budget of a small state, with the default ``snapshot_log_bytes``."""

SNAPSHOT_BYTES_PER_S = 25_000_000
"""A large state gets a second for so many bytes, because its snapshots cost more to write."""

CAPTURE_FACTOR = 10
"""The budget is at least so many times the latest capture, because writes pause for each one."""


class ReplayBudget:
    """One node's time in commands since its last snapshot.

    Attributes:
        capture_s: How long the latest capture of the state took.
    """

    def __init__(self, limits: Limits, snapshot_slot: Slot) -> None:
        # An operator who has raised the interval prefers fewer snapshots to a short replay.
        factor = max(1.0, limits.snapshot_log_bytes / Limits().snapshot_log_bytes)
        self._minimum_s = factor * REPLAY_S
        self.capture_s = 0.0
        self._snapshot_slot = snapshot_slot
        self._start_s = 0.0  # the node's total when that snapshot began, or at its last mark

    def add_replay(self, seconds: float) -> None:
        """Count the replay at startup, which the next start would repeat."""
        self._start_s -= seconds

    def is_spent(self, total_s: float, snapshot_slot: Slot, snapshot_bytes: int) -> bool:
        """Return whether a snapshot is needed. Call it regularly, on followers too.

        Args:
            total_s: The time that this process has spent applying slots since its start.
            snapshot_slot: The slot of the latest snapshot, which may not be durable yet.
            snapshot_bytes: The size of the latest durable one.
        """
        if snapshot_slot != self._snapshot_slot:
            self._snapshot_slot, self._start_s = snapshot_slot, total_s
        return total_s - self._start_s > max(
            self._minimum_s, snapshot_bytes / SNAPSHOT_BYTES_PER_S, CAPTURE_FACTOR * self.capture_s
        )

    def renew(self, total_s: float) -> None:
        """Start over after proposing a mark. If it leads to no snapshot, another will follow."""
        self._start_s = total_s
