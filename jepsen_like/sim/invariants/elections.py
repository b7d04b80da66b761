"""Invariant 13, in part: the pre-vote, quorum check and voter catch-up rules.

A node must not campaign while other nodes are still in contact with a leader. A leader must step
down when it cannot reach a quorum. A node must catch up before it becomes a voter. A healed cluster
often stabilizes by luck without these rules, so each rule is checked directly whenever it applies.
The checker uses observed heartbeats and responses, not the replica's view of its peers.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.timeline import ConfigurationTimeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import Configuration
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.quorum import QuorumSystem
from paxos.core.consensus.records import IssuedRecord
from paxos.core.events import Receiving, Stalled
from paxos.core.ids import Slot, Voter
from paxos.core.limits import Timing
from paxos.core.messages import Busy, Heartbeat, HeartbeatAnswer
from paxos.core.replica import Replica

HEARTBEAT_HISTORY_MAX = 256
"""Number of heartbeat send times kept per node, far more than one election timeout needs."""


@dataclass(slots=True)
class HeartbeatLog:
    """A node's heartbeats since it started. Times are on its monotonic clock.

    Attributes:
        first_number: The number of its first heartbeat.
        last_number: That of its last.
        sent_at: The send time of each recent heartbeat.
        watermarks: The node's decided watermark in each heartbeat.
        responses: For each voter, its response to the latest heartbeat that it answered.
        alive_at: When each voter last sent a new response, ``Busy`` or a part of a large frame.
        leader_ballot: The ballot at which the node claims leadership.
        leader_since: The time at which the node first claimed leadership at that ballot.
        was_leader: Whether the node has been leader.
        is_transfer_target: Whether the node received a leadership transfer and has not campaigned
            since.
    """

    first_number: int = 0
    last_number: int = -1
    sent_at: dict[int, float] = field(default_factory=dict)
    watermarks: dict[int, Slot] = field(default_factory=dict)
    responses: dict[Voter, HeartbeatAnswer] = field(default_factory=dict)
    alive_at: dict[Voter, float] = field(default_factory=dict)
    leader_ballot: Ballot = BALLOT_ZERO
    leader_since: float = 0.0
    was_leader: bool = False
    is_transfer_target: bool = False


class ElectionChecker:
    """Checks when nodes may campaign and when leaders must step down.

    Args:
        timeline: The membership configurations.
        timing: The nodes' timing settings.
    """

    def __init__(self, timeline: ConfigurationTimeline, timing: Timing) -> None:
        self._timeline = timeline
        # A leader checks its quorum once per heartbeat interval, and may have just done so.
        self._timeout_s = timing.election_timeout_s + 2 * timing.heartbeat_interval_s
        self._interval_s = timing.heartbeat_interval_s
        self._heartbeats: defaultdict[int, HeartbeatLog] = defaultdict(HeartbeatLog)

    def on_start(self, facts: ObservedNodeState) -> None:
        """Reset a node's heartbeat state when it starts."""
        self._heartbeats[facts.voter.node] = HeartbeatLog()

    def on_heartbeat_sent(self, facts: ObservedNodeState, heartbeat: Heartbeat, _: Replica) -> None:
        """Record a sent heartbeat, and check any claim to leadership."""
        heartbeats, now = self._heartbeats[facts.voter.node], facts.now
        if heartbeat.number in heartbeats.sent_at:
            return  # the same heartbeat is sent to all voters
        heartbeats.first_number = heartbeats.first_number or heartbeat.number
        heartbeats.last_number = heartbeat.number
        heartbeats.sent_at[heartbeat.number] = now
        heartbeats.watermarks[heartbeat.number] = heartbeat.decided_through
        if len(heartbeats.sent_at) > HEARTBEAT_HISTORY_MAX:
            oldest = next(iter(heartbeats.sent_at))
            del heartbeats.sent_at[oldest], heartbeats.watermarks[oldest]
        if not heartbeat.connected:
            heartbeats.leader_ballot = BALLOT_ZERO
        elif heartbeat.ballot != heartbeats.leader_ballot:
            heartbeats.leader_ballot = heartbeat.ballot
            heartbeats.leader_since = now
            heartbeats.was_leader = True
        elif facts.is_handling_deadline:
            self._check_leader_quorum(facts, heartbeats, now)

    def on_heartbeat_response(
        self, facts: ObservedNodeState, sender: Voter, response: HeartbeatAnswer
    ) -> None:
        """Record the arrival of a heartbeat response."""
        heartbeats = self._heartbeats[facts.voter.node]
        if not heartbeats.first_number <= response.number <= heartbeats.last_number:
            return  # the heartbeat was sent before a restart
        known = heartbeats.responses.get(sender)
        if known is None or known.number < response.number:
            heartbeats.alive_at[sender] = facts.now
        if known is None or known.number <= response.number:
            heartbeats.responses[sender] = response

    def on_busy(self, facts: ObservedNodeState, sender: Voter, busy: Busy, _: Replica) -> None:
        """Record that a peer is busy. One that claims to lead supports no other leader."""
        if busy.ballot == BALLOT_ZERO:
            self._heartbeats[facts.voter.node].alive_at[sender] = facts.now

    def on_receiving(self, facts: ObservedNodeState, event: Receiving, _: Replica) -> None:
        """Record that a peer's data is arriving."""
        self._heartbeats[facts.voter.node].alive_at[event.peer] = facts.now

    def on_stalled(self, facts: ObservedNodeState, event: Stalled, _: Replica) -> None:
        """Exclude a node's own stall from the silence of its peers."""
        heartbeats = self._heartbeats[facts.voter.node]
        heartbeats.leader_since += event.seconds
        heartbeats.alive_at = {v: at + event.seconds for v, at in heartbeats.alive_at.items()}

    def on_campaign(self, facts: ObservedNodeState, record: IssuedRecord) -> None:
        """Check the pre-votes for a new ballot. Former leaders and transfer targets are exempt."""
        me = facts.voter
        heartbeats = self._heartbeats[me.node]
        self._check_candidate(facts, record)
        is_transfer_target, heartbeats.is_transfer_target = heartbeats.is_transfer_target, False
        if heartbeats.was_leader or is_transfer_target:
            return
        pre_voters = [me]
        for voter, response in heartbeats.responses.items():
            if response.leader.node in (0, me.node):
                pre_voters.append(voter)
        text = "{} campaigns at ballot {} without a pre-vote quorum: only {} report no other leader"
        voters, names = frozenset(pre_voters), [str(voter) for voter in pre_voters]
        for quorums in self._active_quorums(facts):
            has_quorum = quorums.is_phase1(voters) and quorums.is_phase2(voters)
            require(has_quorum, 13, text, me, record.ballot, names)

    def _check_candidate(self, facts: ObservedNodeState, record: IssuedRecord) -> None:
        """Check that the candidate is a full voter, unless it was never a member.

        A node that was never a member is a standalone proposer, which may campaign.
        """
        live = self._timeline.live_configurations(facts.decided_watermark)
        member = [each for each in live if facts.voter in each.full_voters]
        text = "{} campaigns at ballot {}, but is not a full voter in any active configuration"
        require(member or self._was_never_member(facts), 13, text, facts.voter, record.ballot)

    def _was_never_member(self, facts: ObservedNodeState) -> bool:
        """Return whether the node was never a member of any configuration."""
        configurations = self._timeline.configurations_since(1)
        return not any(each.member(facts.voter.node) for each in configurations)

    def on_leadership_transfer(self, facts: ObservedNodeState) -> None:
        """Record that a leadership transfer asked a node to campaign."""
        self._heartbeats[facts.voter.node].is_transfer_target = True

    def _check_leader_quorum(
        self, facts: ObservedNodeState, heartbeats: HeartbeatLog, now: float
    ) -> None:
        """Check that a node that still claims leadership has recently reached a quorum."""
        me, since = facts.voter, now - self._timeout_s
        if heartbeats.leader_since > since:
            return
        reachable_voters = [
            me,
            *(voter for voter, at in heartbeats.alive_at.items() if at >= since),
        ]
        text = "{} remains leader at ballot {}, but only {} responded within {:.2f} s"
        voters, names = frozenset(reachable_voters), [str(voter) for voter in reachable_voters]
        for quorums in self._active_quorums(facts):
            has_quorum = quorums.is_phase2(voters)
            require(has_quorum, 13, text, me, heartbeats.leader_ballot, names, self._timeout_s)

    def check_new_voters(self, facts: ObservedNodeState, configuration: Configuration) -> None:
        """Check that the new voters in a newly proposed change have caught up.

        Take the last heartbeat that the voter responded to. The voter's decided watermark is
        compared with the watermark that the leader had three heartbeat intervals before that
        heartbeat. The margin allows for the delay in announcing decisions, and for gaps of up to
        two intervals between the leader's samples of its own watermark.
        """
        latest = self._timeline.latest
        heartbeats = self._heartbeats[facts.voter.node]
        if configuration.version != latest.version + 1 or not heartbeats.sent_at:
            return  # the change will have no effect, or no heartbeat was sent yet
        text = "{} proposes configuration version {} with the new voter {}, which {}"
        for voter in configuration.voters:
            if voter in latest.voters or voter == facts.voter:
                continue
            response = heartbeats.responses.get(voter)
            args = (facts.voter, configuration.version, voter)
            require(response is not None, 13, text, *args, "never responded to a heartbeat")
            if response is None or response.number not in heartbeats.sent_at:
                continue
            before = heartbeats.sent_at[response.number] - 3 * self._interval_s
            known = [
                heartbeats.watermarks[n] for n, sent in heartbeats.sent_at.items() if sent <= before
            ]
            lag = max(known, default=0) - response.decided_through
            alpha = self._timeline.alpha
            detail = f"was {lag} slots behind at its last response (limit {alpha})"
            require(lag <= alpha, 13, text, *args, detail)

    def _active_quorums(self, facts: ObservedNodeState) -> list[QuorumSystem]:
        return [
            each.quorums for each in self._timeline.live_configurations(facts.decided_watermark)
        ]
