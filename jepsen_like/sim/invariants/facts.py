"""The observed state of one node, shared by all checkers.

It is derived from the node's records and messages, independently of the replica's own bookkeeping.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field

from jepsen_like.sim.coverage import CoverageCounters
from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.records import Record, Recovered
from paxos.core.consensus.value import Value
from paxos.core.ids import ClientId, Slot, Voter
from paxos.core.messages import Accept, LogEnd, Read


@dataclass(slots=True)
class ObservedNodeState:
    """The observed state of one node, across restarts.

    Attributes:
        runs_state_machines: Whether it runs state machines.
        runs_earlier_release: Whether its process serves at old feature levels, and raises none.
        earlier_release_peers: The peers that run such a release, as far as it has been told.
        start_count: Number of starts.
        up: Whether it is running.
        promised: The highest ballot in any record staged since it started.
        staged_records: The staged records that are not yet durable, in order.
        durable_promised: The highest ballot in any durable record.
        durable_ballots: Every ballot durably recorded as issued.
        issued: The highest ballot in ``durable_ballots``.
        durable_votes: Every (ballot, slot) durably accepted.
        accepted: The latest durable acceptance of each slot.
        undecided_slots: The slots in ``accepted`` that no durable record marks as decided.
        decided: The value of each slot that recovery would treat as decided.
        snapshot_through: The slot of its latest durable snapshot.
        snapshot_slot_at_wipe: That slot at the time when the removed node was wiped.
        compacted_through: The highest slot for which it requested compaction.
        corrupt_slots: Slots whose accepted values were lost to corruption and are not yet repaired.
        restoring_snapshot_slot: The slot of the snapshot from which its state machines are being
            restored.
        configurations: The running replica's configuration history.
        last_configuration: The latest configuration in that history, as last observed.
        highest_accepted_slot: The highest slot in ``accepted``.
        decided_through, applied_through: The watermarks, as last observed.
        learned_through: The decided watermark while the current effects are being checked.
        applied_count: Number of commands that its state machines reflect.
        disk_full: Whether it was notified that its disk is full.
        sync_failed: Whether an fsync failed in the current process.
        must_not_vote: Whether its disk was lost or may have lost a promise, so it must never vote.
        last_accept: The last Accept sent, which is shared by all recipients.
        was_leader: Whether it was leader just before the last deadline or disk-full event.
        reads: Pending reads, by client connection and number.
        canceled_reads: The connection and number of each canceled read. It stays in ``reads``,
            because a node may drop it silently or still serve it, and any response is checked.
        watches: Pending watches, by client connection and number.
        peer_log_positions: The peer log positions that it has durably recorded.
        largest_submission_bytes: The size of the largest submission received since it started.
        now: Its last monotonic clock reading.
        is_handling_deadline: Whether it is handling a deadline, which is when a leader checks its
            quorum.
    """

    voter: Voter
    runs_state_machines: bool = True
    runs_earlier_release: bool = False
    earlier_release_peers: set[Voter] = field(default_factory=set)
    start_count: int = 0
    up: bool = False
    promised: Ballot = BALLOT_ZERO
    staged_records: deque[Record] = field(default_factory=deque)
    durable_promised: Ballot = BALLOT_ZERO
    durable_ballots: set[Ballot] = field(default_factory=set)
    issued: Ballot = BALLOT_ZERO
    durable_votes: set[tuple[Ballot, Slot]] = field(default_factory=set)
    accepted: dict[Slot, tuple[Ballot, Value]] = field(default_factory=dict)
    undecided_slots: dict[Slot, None] = field(default_factory=dict)
    decided: dict[Slot, Value] = field(default_factory=dict)
    snapshot_through: Slot = 0
    snapshot_slot_at_wipe: Slot = 0
    compacted_through: Slot = 0
    corrupt_slots: dict[Slot, None] = field(default_factory=dict)
    restoring_snapshot_slot: Slot = 0
    configurations: Configurations | None = None
    last_configuration: Configuration | None = None
    highest_accepted_slot: Slot = 0
    decided_through: Slot = 0
    applied_through: Slot = 0
    learned_through: Slot = 0
    applied_count: int = 0
    disk_full: bool = False
    sync_failed: bool = False
    must_not_vote: bool = False
    last_accept: Accept | None = None
    was_leader: bool = False
    reads: dict[ClientId, dict[int, Read]] = field(default_factory=dict)
    canceled_reads: set[tuple[ClientId, int]] = field(default_factory=set)
    # The reads whose response has waited for confirmation.
    held_reads: set[tuple[ClientId, int]] = field(default_factory=set)
    watches: dict[ClientId, dict[int, None]] = field(default_factory=dict)
    largest_submission_bytes: int = 0
    peer_log_positions: dict[Voter, LogEnd] = field(default_factory=dict)
    now: float = 0.0
    is_handling_deadline: bool = False

    @property
    def decided_watermark(self) -> Slot:
        """The node's current decided watermark."""
        return max(self.decided_through, self.learned_through)

    def is_durably_decided(self, through: Slot) -> bool:
        """Return whether recovery would treat all slots up to ``through`` as decided."""
        if self.must_not_vote:
            return False
        return all(slot in self.decided for slot in range(self.snapshot_through + 1, through + 1))

    def can_recover(self, slot: Slot, value: Value) -> bool:
        """Return whether a chosen value is recoverable from this node's promise or snapshot."""
        if slot <= self.snapshot_through or slot in self.decided:
            return True
        _, accepted = self.accepted.get(slot, (BALLOT_ZERO, None))
        return accepted is value or accepted == value

    def mark_repaired(self, slots: Iterable[Slot], method: str, coverage: CoverageCounters) -> None:
        """Mark corrupt slots as repaired."""
        if not self.corrupt_slots:
            return
        for slot in slots:
            if slot in self.corrupt_slots:
                del self.corrupt_slots[slot]
                coverage.hit(f"unknown slot was mended by {method}")

    def on_corruption(self, recovered: Recovered) -> None:
        """Update the observed state for the slots that recovery reported as unknown."""
        for slot in list(dict.fromkeys((*self.accepted, *self.decided))):
            if slot <= recovered.compacted_through:
                continue
            if not any(first <= slot <= last for first, last in recovered.unknown):
                continue
            self.corrupt_slots[slot] = None
            found, before = recovered.held.get(slot), self.accepted.get(slot)
            if found is not None and before == (found.ballot, found.value):
                continue
            for table in (self.accepted, self.decided, self.undecided_slots):
                table.pop(slot, None)
            self.durable_votes = {vote for vote in self.durable_votes if vote[1] != slot}
            if found is not None:  # an older acceptance survived
                self.accepted[slot] = (found.ballot, found.value)
                self.durable_votes.add((found.ballot, slot))
                self.undecided_slots[slot] = None

    def on_wipe(self) -> None:
        """Forget the node's disk contents after its machine is wiped."""
        self.accepted.clear()
        self.decided.clear()
        self.undecided_slots.clear()
        self.corrupt_slots.clear()
        self.snapshot_slot_at_wipe, self.snapshot_through = self.snapshot_through, 0
