"""Invariants 1, 5, 8 and 10: the decided and applied watermarks.

A watermark is the slot up to which a node has decided, or applied, every slot. A slot is decided
before it is applied, decided only if chosen, and never skipped. A node never advertises a higher
watermark than it has, because peers would request slots that it cannot serve. Durable votes survive
restarts, and a node knows the configurations of the slots just above its decided watermark.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.ledger import ConsensusLedger
from jepsen_like.sim.invariants.machines import ReferenceLog
from jepsen_like.sim.invariants.timeline import ConfigurationTimeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import Configurations
from paxos.core.consensus.records import WatermarkRecord
from paxos.core.ids import Slot
from paxos.core.messages import (
    Accept,
    Accepted,
    BarrierAnswer,
    Busy,
    CatchUp,
    Compacted,
    Decided,
    Heartbeat,
    HeartbeatAnswer,
    Nack,
    PeerMessage,
    Prepare,
    Promise,
    SnapshotOffer,
)
from paxos.core.replica import Replica

WATERMARK_GETTERS: Mapping[type, Callable[[Any], Slot]] = {
    **dict.fromkeys((Prepare, CatchUp), attrgetter("after")),
    **dict.fromkeys(
        (Promise, Accept, Accepted, Nack, Compacted, Heartbeat, HeartbeatAnswer, Decided),
        attrgetter("decided_through"),
    ),
    BarrierAnswer: attrgetter("decided_through"),
    Busy: attrgetter("decided_through"),
    SnapshotOffer: attrgetter("decided_through"),
}
"""For each message type, a function that returns the sender's advertised decided watermark."""


class WatermarkChecker:
    """Tracks each node's decided and applied watermarks, in memory and on disk.

    Args:
        timeline: The membership configurations.
        ledger: The chosen values.
        machines: The log of applied commands.
        coverage: The coverage counters.
    """

    def __init__(
        self,
        timeline: ConfigurationTimeline,
        ledger: ConsensusLedger,
        machines: ReferenceLog,
        coverage: CoverageCounters,
    ) -> None:
        self._timeline = timeline
        self._consensus_ledger = ledger
        self._machines = machines
        self._coverage = coverage

    def on_start(self, facts: ObservedNodeState, replica: Replica) -> None:
        """Check that a node recovered every durable vote."""
        facts.decided_through = facts.applied_through = 0
        decided, applied_through = replica.learner.decided_through, replica.executor.applied_through
        if decided:
            self.check_decided(facts, replica, decided)
        if applied_through:
            self.check_applied(facts, applied_through)
        acceptor = replica.acceptor
        text = "{} recovered {} in slot {}, where it had durably accepted {} at ballot {}"
        compacted = max(facts.compacted_through, facts.snapshot_through)
        for slot, (ballot, value) in facts.accepted.items():
            if slot <= compacted:
                continue
            entry = acceptor.entry_at(slot)
            is_in_log = entry is not None and (
                entry.decided or (entry.ballot == ballot and entry.value == value)
            )
            found = "nothing" if entry is None else entry.value
            require(is_in_log, 10, text, facts.voter, found, slot, value, ballot)
        next_slot = facts.decided_through + 1
        if acceptor.highest > next_slot and acceptor.entry_at(next_slot) is None:
            self._coverage.hit("recovered above a hole")

    @staticmethod
    def check_sent_watermark(
        facts: ObservedNodeState, message: PeerMessage, replica: Replica
    ) -> None:
        """Check that a sent message does not overstate the sender's decided watermark."""
        get_watermark = WATERMARK_GETTERS.get(type(message))
        if get_watermark is not None and get_watermark(message) > replica.learner.decided_through:
            text = "{} sends {} with decided watermark {}, but has decided only through slot {}"
            known = replica.learner.decided_through
            require(False, 5, text, facts.voter, message, get_watermark(message), known)

    def on_decided_sent(self, facts: ObservedNodeState, message: Decided, _: Replica) -> None:
        """Check that a catch-up frame has the chosen value of each slot that it names."""
        for slot, value in enumerate(message.values, message.first):
            self._consensus_ledger.check_decided(facts.voter.node, slot, value)

    def check_applied(self, facts: ObservedNodeState, applied_through: Slot) -> None:
        """Check a change of the applied watermark."""
        before, decided = facts.applied_through, facts.decided_through
        if not before < applied_through <= decided:
            text = "{} moved its applied watermark from slot {} to {}; its decided watermark is {}"
            require(False, 5, text, facts.voter, before, applied_through, decided)
        self._machines.check_applied(facts, applied_through)
        facts.applied_through = applied_through

    def check_decided(self, facts: ObservedNodeState, replica: Replica, decided: Slot) -> None:
        """Check a change of the decided watermark."""
        text = "{} moved its decided watermark back from slot {} to {}"
        before = facts.decided_through
        require(decided > before, 5, text, facts.voter, before, decided)
        snapshot_slot = max(facts.snapshot_through, facts.compacted_through)
        for slot in range(max(before, snapshot_slot) + 1, decided + 1):
            entry = replica.acceptor.entry_at(slot)
            if entry is None:
                require(False, 5, "{} has no value in decided slot {}", facts.voter, slot)
            else:
                self._consensus_ledger.check_decided(facts.voter.node, slot, entry.value)
        facts.decided_through = decided
        if facts.configurations is not None:
            self._check_configurations(facts, facts.configurations, decided)

    def _check_configurations(
        self, facts: ObservedNodeState, configurations: Configurations, decided: Slot
    ) -> None:
        """Check the node's active configurations, if they may have changed."""
        latest = configurations.latest
        if (
            latest is not facts.last_configuration
            or self._timeline.at(decided + configurations.alpha) != latest
        ):
            facts.last_configuration = latest
            self._timeline.check_node(facts.voter, decided, configurations)

    def on_durable(self, facts: ObservedNodeState, record: WatermarkRecord) -> None:
        """Check the slots that a durable watermark record marks as decided.

        The record decides only the slots that the node accepted at the record's ballot.
        """
        for slot in list(facts.undecided_slots):
            if slot > record.through:
                continue
            ballot, value = facts.accepted[slot]
            if ballot == record.ballot:
                self._consensus_ledger.check_decided(facts.voter.node, slot, value)
                facts.decided[slot] = value
                del facts.undecided_slots[slot]
            else:
                self._coverage.hit("watermark passed over a slot")
