"""Invariant 11: linearizable reads are confirmed by a quorum (ReadIndex in Raft).

A history reveals a stale read only if a write happens to complete at the wrong moment, so this
checker tests the rule directly at the responding node. After the read arrives, a phase 2 quorum
must respond to heartbeats without having promised a higher ballot. The leader counts toward that
quorum only if it had not promised a higher ballot either. The read's result must also reflect every
slot that any node had applied when the read arrived. The checker uses the observed message order,
not the replica's round numbers.

The quorum is that of every live configuration at one moment between the arrival and the response. A
confirmed read may still wait for a slot in flight, and a membership change may be decided by then.
"""

from __future__ import annotations

from collections.abc import Mapping

from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.timeline import ConfigurationTimeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.consensus.ballot import Ballot
from paxos.core.ids import ClientId, NodeId, Slot, Voter
from paxos.core.messages import HeartbeatAnswer, Read, ReadAnswer, Status
from paxos.core.replica import Replica

_STATUS_DONE = Status.DONE.value


class ReadIndexChecker:
    """Tracks heartbeat responses in the order in which they were sent.

    Args:
        timeline: The membership configurations.
        facts: The observed state of each node.
    """

    def __init__(
        self, timeline: ConfigurationTimeline, facts: Mapping[int, ObservedNodeState]
    ) -> None:
        self._timeline = timeline
        self._node_states = facts
        # Counts sent responses; a response's step is its place in that order.
        self._response_sequence = 0
        # Step of the first response per number.
        self._send_sequences: dict[tuple[NodeId, int], int] = {}
        self._acks: dict[NodeId, dict[Voter, int]] = {}  # send step of each response received
        self._read_arrivals: dict[tuple[NodeId, ClientId, int], tuple[int, Slot, Slot, Ballot]] = {}
        self._acks_by_watermark: dict[tuple[NodeId, Slot], dict[Voter, int]] = {}

    def on_start(self, facts: ObservedNodeState) -> None:
        """Forget the responses that a node received before it restarted."""
        self._acks[facts.voter.node] = {}

    def on_read(self, facts: ObservedNodeState, client: ClientId, read: Read) -> None:
        """Record the arrival of a linearizable read."""
        applied = max(each.applied_through for each in self._node_states.values())
        key = (facts.voter.node, client, read.number)
        arrival = (self._response_sequence, applied, facts.decided_watermark, facts.promised)
        self._read_arrivals.setdefault(key, arrival)
        self._record_acks(facts)

    def _record_acks(self, facts: ObservedNodeState) -> None:
        node = facts.voter.node
        self._acks_by_watermark[node, facts.decided_watermark] = dict(self._acks.get(node, {}))

    def on_heartbeat_response_sent(
        self, facts: ObservedNodeState, response: HeartbeatAnswer, _: Replica
    ) -> None:
        """Record a sent heartbeat response, unless the node already answered that heartbeat."""
        self._response_sequence += 1
        self._send_sequences.setdefault(
            (facts.voter.node, response.number), self._response_sequence
        )

    def on_heartbeat_response(
        self, facts: ObservedNodeState, sender: Voter, response: HeartbeatAnswer, replica: Replica
    ) -> None:
        """Record a response's arrival, unless its sender has promised a higher ballot."""
        if response.promised > replica.proposer.ballot:
            return
        send_sequence = self._send_sequences.get((sender.node, response.number), 0)
        acks = self._acks.setdefault(facts.voter.node, {})
        acks[sender] = max(send_sequence, acks.get(sender, 0))
        self._record_acks(facts)

    def on_read_reply(
        self, facts: ObservedNodeState, client: ClientId, read: Read, response: ReadAnswer
    ) -> None:
        """Check the response to a linearizable read."""
        me = facts.voter
        key = (me.node, client, read.number)
        arrival_sequence, applied, decided, promised = self._read_arrivals.pop(key)
        if response.status != _STATUS_DONE:
            return
        self._record_acks(facts)
        own_ack = {me} if promised <= facts.issued else set()  # it leads at its last ballot
        voters_by_watermark = {
            watermark: own_ack | {voter for voter, sent in acks.items() if sent > arrival_sequence}
            for watermark in range(decided, facts.decided_watermark + 1)
            if (acks := self._acks_by_watermark.get((me.node, watermark))) is not None
        }
        is_confirmed = any(
            all(each.quorums.is_phase2(voters) for each in self._timeline.live_configurations(slot))
            for slot, voters in voters_by_watermark.items()
        )
        text = (
            "{} serves {} as leader at ballot {} (promised {} when the read arrived); only {}"
            " confirmed its leadership after that"
        )
        names = [str(voter) for voter in sorted(own_ack.union(*voters_by_watermark.values()))]
        require(is_confirmed, 11, text, me, read, facts.issued, promised, names)
        text = "{} serves {} at slot {}, but slot {} was already applied when the read arrived"
        require(response.slot >= applied, 11, text, me, read, response.slot, applied)
