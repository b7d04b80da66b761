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

from jepsen_like.sim.coverage import Marks
from jepsen_like.sim.invariants.facts import NodeFacts
from jepsen_like.sim.invariants.ledger import Ledger
from jepsen_like.sim.invariants.machines import StateMachines
from jepsen_like.sim.invariants.timeline import Timeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import Configurations
from paxos.core.ids import Slot
from paxos.core.messages import (
    Accept,
    Accepted,
    BarrierAnswer,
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
from paxos.core.records import WatermarkRecord
from paxos.core.replica import Replica

CLAIMS: Mapping[type, Callable[[Any], Slot]] = {
    **dict.fromkeys((Prepare, CatchUp), attrgetter("after")),
    **dict.fromkeys(
        (Promise, Accept, Accepted, Nack, Compacted, Heartbeat, HeartbeatAnswer, Decided),
        attrgetter("decided_through"),
    ),
    BarrierAnswer: attrgetter("decided_through"),
    SnapshotOffer: attrgetter("decided_through"),
}
"""For each message type, a function that returns the sender's advertised decided watermark."""


class Watermarks:
    """Tracks each node's decided and applied watermarks, in memory and on disk.

    Args:
        timeline: The membership configurations.
        ledger: The chosen values.
        machines: The log of applied commands.
        marks: The coverage counters.
    """

    def __init__(
        self, timeline: Timeline, ledger: Ledger, machines: StateMachines, marks: Marks
    ) -> None:
        self._timeline = timeline
        self._ledger = ledger
        self._machines = machines
        self._marks = marks

    def started(self, facts: NodeFacts, replica: Replica) -> None:
        """Check that a node recovered every durable vote."""
        facts.decided_through = facts.applied_through = 0
        decided, applied = replica.learner.decided_through, replica.executor.applied_through
        if decided:
            self.decided(facts, replica, decided)
        if applied:
            self.applied(facts, applied)
        acceptor = replica.acceptor
        text = "{} recovered {} in slot {}, where it had durably accepted {} at ballot {}"
        let_go = max(facts.compacted_through, facts.snapshot_through)
        for slot, (ballot, value) in facts.held.items():
            if slot <= let_go:
                continue
            held = acceptor.held(slot)
            kept = held is not None and (
                held.decided or (held.ballot == ballot and held.value == value)
            )
            found = "nothing" if held is None else held.value
            require(kept, 10, text, facts.voter, found, slot, value, ballot)
        following = facts.decided_through + 1
        if acceptor.highest > following and acceptor.held(following) is None:
            self._marks.hit("recovered above a hole")

    @staticmethod
    def claims(facts: NodeFacts, message: PeerMessage, replica: Replica) -> None:
        """Check that a sent message does not overstate the sender's decided watermark."""
        claim = CLAIMS.get(type(message))
        if claim is not None and claim(message) > replica.learner.decided_through:
            text = "{} sends {} with decided watermark {}, but has decided only through slot {}"
            known = replica.learner.decided_through
            require(False, 5, text, facts.voter, message, claim(message), known)

    def applied(self, facts: NodeFacts, applied: Slot) -> None:
        """Check a change of the applied watermark."""
        before, decided = facts.applied_through, facts.decided_through
        if not before < applied <= decided:
            text = "{} moved its applied watermark from slot {} to {}; its decided watermark is {}"
            require(False, 5, text, facts.voter, before, applied, decided)
        self._machines.applied(facts, applied)
        facts.applied_through = applied

    def decided(self, facts: NodeFacts, replica: Replica, decided: Slot) -> None:
        """Check a change of the decided watermark."""
        text = "{} moved its decided watermark back from slot {} to {}"
        before = facts.decided_through
        require(decided > before, 5, text, facts.voter, before, decided)
        covered = max(facts.snapshot_through, facts.compacted_through)
        for slot in range(max(before, covered) + 1, decided + 1):
            held = replica.acceptor.held(slot)
            if held is None:
                require(False, 5, "{} has no value in decided slot {}", facts.voter, slot)
            else:
                self._ledger.marked(facts.voter.node, slot, held.value)
        facts.decided_through = decided
        if facts.configurations is not None:
            self._compare(facts, facts.configurations, decided)

    def _compare(self, facts: NodeFacts, believed: Configurations, decided: Slot) -> None:
        """Check the node's active configurations, if they may have changed."""
        latest = believed.latest
        if latest is not facts.believed or self._timeline.at(decided + believed.alpha) != latest:
            facts.believed = latest
            self._timeline.agrees(facts.voter, decided, believed)

    def durable(self, facts: NodeFacts, record: WatermarkRecord) -> None:
        """Check the slots that a durable watermark record marks as decided.

        The record decides only the slots that the node accepted at the record's ballot.
        """
        for slot in list(facts.open):
            if slot > record.through:
                continue
            ballot, value = facts.held[slot]
            if ballot == record.ballot:
                self._ledger.marked(facts.voter.node, slot, value)
                facts.known[slot] = value
                del facts.open[slot]
            else:
                self._marks.hit("watermark passed over a slot")
