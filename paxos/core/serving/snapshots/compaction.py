"""Snapshot scheduling and the limits on log compaction.

Compaction never passes the latest durable snapshot (invariant 5). While a peer fetches a snapshot,
the log entries after that snapshot are *pinned*: they are kept for the peer. The snapshot schedule
depends only on the log, so all replicas take snapshots at the same slots.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from paxos.core.config import Configuration
from paxos.core.ids import Instant, Slot, Voter
from paxos.core.limits import Limits
from paxos.core.messages import SnapshotName

PIN_TIMEOUT_S = 60.0
"""A peer that makes no progress for this many seconds no longer blocks compaction."""

PINNED_INTERVALS_MAX = 32
"""A pin stops blocking snapshots once the log has grown by this many snapshot intervals.

That is at least four times the snapshot's size, so the peer is too slow ever to catch up.
"""

LAGGING_TAIL_FACTOR = 8
"""For a connected peer that lags, ``kept_entries`` and ``kept_bytes`` are multiplied by this."""

WRITE_AMPLIFICATION_MAX = 8
"""The most bytes of snapshot that are written per byte of log.

Replaying a byte of small commands takes about this many times as long as restoring one. A restart
therefore spends about as long on the log as on the snapshot.
"""

SNAPSHOT_RETENTION_COUNT = 2
"""The number of durable snapshots kept: the latest, and one that a peer may still be fetching."""


class CompactionScheduler:
    """One node's durable snapshots, and the schedule for the next one.

    A snapshot is due when the cumulative log size passes a multiple of ``snapshot_log_bytes``, or
    when the slot number passes a multiple of ``snapshot_entries``. Both intervals are doubled until
    the last snapshot is within ``WRITE_AMPLIFICATION_MAX`` times the byte interval.
    All these inputs are replicated. ``replay_budget`` adds snapshots if the commands are slow.

    Args:
        limits: The snapshot intervals.
        latest: The latest durable snapshot at startup, or None if no snapshot holds state.
        log_bytes: The cumulative log size at that snapshot.
    """

    def __init__(self, limits: Limits, latest: SnapshotName | None, log_bytes: int) -> None:
        self._limits = limits
        self._snapshot_names: list[SnapshotName] = [] if latest is None else [latest]
        self.covered_slot: Slot = 0 if latest is None else latest.through
        """The highest slot that is covered by durable snapshots, on this node or on its peers."""
        self._in_flight_snapshot_slot: Slot = 0
        self._next_snapshot_slot: Slot = 0
        self._next_snapshot_log_bytes = 0
        self._saved_log_bytes = log_bytes  # when the latest snapshot became durable
        self._interval_bytes = 0
        self._skipped_count = 0  # the snapshots that came due since the last one began
        self._pins: dict[Voter, tuple[Slot, float]] = {}  # snapshot slot and last request time
        self._schedule_next(self.covered_slot, log_bytes)

    @property
    def latest(self) -> SnapshotName | None:
        """The latest durable snapshot that holds state."""
        return self._snapshot_names[-1] if self._snapshot_names else None

    @property
    def in_flight_snapshot_slot(self) -> Slot:
        """The slot of the snapshot that is being written, 0 for none."""
        return self._in_flight_snapshot_slot

    def has_snapshot(self, name: SnapshotName) -> bool:
        """Whether this snapshot is durable here and can be served."""
        return name in self._snapshot_names

    # --- scheduling ---

    def is_due(self, slot: Slot, log_bytes: int, is_forced: bool = False) -> bool:
        """Whether to take a snapshot at ``slot``. Call this once after applying each slot.

        A due snapshot is skipped while another is being saved, or while a peer is fetching an older
        snapshot that the new one would replace.
        """
        if (
            slot < self._next_snapshot_slot
            and log_bytes < self._next_snapshot_log_bytes
            and not is_forced
        ):
            return False
        self._schedule_next(slot, log_bytes)
        self._skipped_count += 1
        if log_bytes - self._saved_log_bytes > PINNED_INTERVALS_MAX * self._interval_bytes:
            self._pins.clear()
        return self._can_start_snapshot()

    @property
    def is_overdue(self) -> bool:
        """Whether the last save took so long that a restart would replay several intervals."""
        return self._skipped_count > 1 and self._can_start_snapshot()

    def _can_start_snapshot(self) -> bool:
        latest = self._snapshot_names[-1].through if self._snapshot_names else 0
        return not self._in_flight_snapshot_slot and all(
            slot >= latest for slot, _ in self._pins.values()
        )

    def on_save_started(self, through: Slot) -> None:
        """Record that a snapshot at ``through`` is being written."""
        self._in_flight_snapshot_slot, self._skipped_count = through, 0

    def on_save_ended(self) -> None:
        """Record that the write has finished or failed."""
        self._in_flight_snapshot_slot = 0

    def on_saved(self, name: SnapshotName, slot: Slot, log_bytes: int) -> None:
        """Record a durable snapshot. ``slot`` and ``log_bytes`` are the current applied position.

        Call ``on_save_ended`` separately. This snapshot may have come from a peer, while a local
        snapshot of the same slot is still being written.
        """
        self.mark_covered(name.through)
        latest = self.latest
        if latest is None or name.through > latest.through:
            self._snapshot_names = [*self._snapshot_names, name][-SNAPSHOT_RETENTION_COUNT:]
            self._saved_log_bytes = log_bytes
            self._schedule_next(slot, log_bytes)

    def mark_covered(self, through: Slot) -> None:
        """Record that full voters (not witnesses) have snapshots that cover slot ``through``.

        Before this call, the membership configurations for the slots after ``through`` must be
        durable on this node.
        """
        self.covered_slot = max(self.covered_slot, through)

    def discard_corrupt(self, name: SnapshotName) -> bool:
        """Forget an unreadable snapshot. Return whether it was one of the durable snapshots."""
        if name not in self._snapshot_names:
            return False
        self._snapshot_names.remove(name)
        return True

    def discard_before(self, slot: Slot) -> None:
        """Stop serving the snapshots before ``slot``, which a purge is about to delete."""
        self._snapshot_names = [name for name in self._snapshot_names if name.through >= slot]

    def _schedule_next(self, slot: Slot, log_bytes: int) -> None:
        size = self._snapshot_names[-1].size if self._snapshot_names else 0
        interval_bytes = self._limits.snapshot_log_bytes
        interval_slots = self._limits.snapshot_entries
        while interval_bytes * WRITE_AMPLIFICATION_MAX < size:
            interval_bytes, interval_slots = 2 * interval_bytes, 2 * interval_slots
        self._interval_bytes = interval_bytes
        self._next_snapshot_log_bytes = (log_bytes // interval_bytes + 1) * interval_bytes
        self._next_snapshot_slot = (slot // interval_slots + 1) * interval_slots

    @property
    def lagging_tail_limits(self) -> tuple[int, int]:
        """The most entries and bytes below ``covered_slot`` that are kept for a connected peer.

        A tail that is smaller than the snapshot is always the cheaper one to send.
        """
        size = self._snapshot_names[-1].size if self._snapshot_names else 0
        return (
            LAGGING_TAIL_FACTOR * self._limits.kept_entries,
            max(LAGGING_TAIL_FACTOR * self._limits.kept_bytes, size),
        )

    # --- snapshots that peers are fetching ---

    def pin(self, peer: Voter, through: Slot, now: Instant) -> None:
        """Keep the log above ``through`` for ``peer``, which is fetching that snapshot."""
        self._pins[peer] = (through, now.monotonic)

    def advance_pin(self, peer: Voter, decided_through: Slot, now: Instant) -> bool:
        """Move a peer's pin as it reads the log after its snapshot. Return whether it is released.

        If the pin ended with the download, a peer whose download outlasts the snapshot interval
        would find the next slots compacted, and would download snapshots forever.
        """
        if peer not in self._pins:
            return False
        if decided_through >= self.covered_slot:
            self.unpin(peer)
        elif decided_through > self._pins[peer][0]:
            self.pin(peer, decided_through, now)
        return peer not in self._pins

    def unpin(self, peer: Voter) -> None:
        """Release the pin of a peer that has caught up or disconnected."""
        self._pins.pop(peer, None)

    def lowest_pinned_slot(self, now: Instant) -> Slot | None:
        """Expire idle pins, and return the lowest pinned slot, or None."""
        since = now.monotonic - PIN_TIMEOUT_S
        for peer in [
            peer for peer, (_, requested_at) in self._pins.items() if requested_at < since
        ]:
            del self._pins[peer]
        return min((through for through, _ in self._pins.values()), default=None)


def quorum_snapshot_slot(
    snapshot_slots: Mapping[Voter, Slot], live: Iterable[Configuration]
) -> Slot:
    """Return the highest slot that a quorum of full voters has in durable snapshots.

    In every live configuration, the full voters whose snapshots reach that slot form a phase-2
    quorum. A node that keeps no state machine, such as a witness, may compact only up to that slot.

    Args:
        snapshot_slots: The slot of each voter's latest durable snapshot.
        live: The live configurations.
    """
    bounds: list[Slot] = []
    for configuration in live:
        slots = {
            v: snapshot_slots[v] for v in sorted(configuration.full_voters) if v in snapshot_slots
        }
        covered_slot = 0
        for slot in sorted(set(slots.values()), reverse=True):
            if configuration.quorums.is_phase2({v for v, s in slots.items() if s >= slot}):
                covered_slot = slot
                break
        bounds.append(covered_slot)
    return min(bounds)
