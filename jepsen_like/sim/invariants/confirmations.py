"""Invariant 11: linearizable reads are confirmed by a quorum (ReadIndex in Raft).

A history reveals a stale read only if a write happens to complete at the wrong moment, so this
checker tests the rule directly at the responding node. After the read arrives, a phase 2 quorum
must respond to heartbeats without having promised a higher ballot. The leader counts toward that
quorum only if it had not promised a higher ballot either. The read's result must also reflect every
slot that any node had applied when the read arrived. The checker uses the observed message order,
not the replica's round numbers.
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
        self._read_arrivals: dict[tuple[NodeId, ClientId, int], tuple[int, Slot, Ballot]] = {}

    def on_start(self, facts: ObservedNodeState) -> None:
        """Forget the responses that a node received before it restarted."""
        self._acks[facts.voter.node] = {}

    def on_read(self, facts: ObservedNodeState, client: ClientId, read: Read) -> None:
        """Record the arrival of a linearizable read."""
        applied = max(each.applied_through for each in self._node_states.values())
        key = (facts.voter.node, client, read.number)
        self._read_arrivals.setdefault(key, (self._response_sequence, applied, facts.promised))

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

    def on_read_reply(
        self, facts: ObservedNodeState, client: ClientId, read: Read, response: ReadAnswer
    ) -> None:
        """Check the response to a linearizable read."""
        me = facts.voter
        arrival_sequence, applied, promised = self._read_arrivals.pop(
            (me.node, client, read.number)
        )
        if response.status != _STATUS_DONE:
            return
        acks = self._acks.get(me.node, {})
        acked_voters = [
            voter for voter, send_sequence in acks.items() if send_sequence > arrival_sequence
        ]
        if promised <= facts.issued:  # a leader's ballot is the last one it issued
            acked_voters.append(me)
        voters = frozenset(acked_voters)
        text = (
            "{} serves {} as leader at ballot {} (promised {} when the read arrived); only {}"
            " confirmed its leadership after that"
        )
        for configuration in self._timeline.live_configurations(facts.decided_watermark):
            has_quorum = configuration.quorums.is_phase2(voters)
            names = sorted(map(str, acked_voters))
            require(has_quorum, 11, text, me, read, facts.issued, promised, names)
        text = "{} serves {} at slot {}, but slot {} was already applied when the read arrived"
        require(response.slot >= applied, 11, text, me, read, response.slot, applied)
