"""Detection of the coverage points that only messages reveal and no checker examines."""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.facts import ObservedNodeState
from paxos.core.effects import Effect, Reply, Send
from paxos.core.events import Event, ReadsRequested, Received, Submitted
from paxos.core.ids import Slot, Voter
from paxos.core.messages import (
    Accepted,
    BarrierAnswer,
    Decided,
    FreshAnswer,
    HeartbeatAnswer,
    Level,
    Nack,
    Overloaded,
    ReadAnswer,
    Redirect,
    Results,
    Status,
)
from paxos.core.replica import Replica

_STATUS_EXPIRED, _STATUS_REFUSED = Status.EXPIRED.value, Status.REFUSED.value


def has_stuck_slot(replica: Replica) -> bool:
    """Return whether full disks keep a leader from deciding a slot that its barrier covers."""
    is_read_only = replica.proposer.can_confirm_reads and not replica.proposer.leading
    return is_read_only and replica.agreement.barrier_slot > replica.learner.decided_through


class MessageCoverage:
    """Observes messages and counts the coverage points that they reach.

    Args:
        coverage: The coverage counters.
    """

    def __init__(self, coverage: CoverageCounters) -> None:
        self._record_hit = coverage.hit
        self._last_barriers: dict[Voter, tuple[int, Slot]] = {}  # request number and slot

    # --- from peers, before they are handled ---

    def on_accepted(
        self, facts: ObservedNodeState, sender: Voter, message: Accepted, replica: Replica
    ) -> None:
        """Detect a duplicate vote, and a shared vote that arrives before the proposal."""
        votes = replica.learner.votes.get(message.slot)
        if votes is not None and sender in votes and message.ballot == replica.proposer.ballot:
            self._record_hit("vote counted twice")
        is_between_followers = message.ballot.node not in (sender.node, facts.voter.node)
        if is_between_followers and message.slot > replica.acceptor.highest:
            self._record_hit("vote overtook its accept")

    def on_decided(
        self, facts: ObservedNodeState, sender: Voter, message: Decided, replica: Replica
    ) -> None:
        """Detect catch-up through decided values."""
        last = message.first + len(message.values) - 1
        if message.first <= replica.learner.decided_through + 1 <= last:
            self._record_hit("caught up by decided values")

    def on_heartbeat_response(
        self, facts: ObservedNodeState, sender: Voter, message: HeartbeatAnswer, replica: Replica
    ) -> None:
        """Detect a refused pre-vote. Heartbeat responses act as pre-votes before a campaign."""
        if replica.elector.is_campaign_due and message.leader.node not in (0, facts.voter.node):
            self._record_hit("pre-vote refused")

    def on_barrier_response(
        self, facts: ObservedNodeState, sender: Voter, message: BarrierAnswer, replica: Replica
    ) -> None:
        """Detect a barrier that requires a lower slot than an earlier one did."""
        last_number, last_slot = self._last_barriers.get(facts.voter, (0, 0))
        slot = max(message.decided_through, message.shared_through)
        if message.number > last_number and slot < last_slot:
            self._record_hit("barrier slot decreased")
        self._last_barriers[facts.voter] = (message.number, slot)

    # --- to peers ---

    def on_catch_up_served(self, effects: Sequence[Effect]) -> None:
        """Detect a response in which a frame's first slot depends on the length of another."""
        messages = [each.message for each in effects if type(each) is Send]
        if sum(type(m) is Decided and len(m.values) > 1 for m in messages) > 1:
            self._record_hit("catch-up had several frames of several values")

    def on_barrier_response_sent(
        self, facts: ObservedNodeState, message: BarrierAnswer, replica: Replica
    ) -> None:
        """Detect a barrier that does not require the slots in flight."""
        if has_stuck_slot(replica) and not message.shared_through:
            self._record_hit("barrier skipped a stuck slot")

    def on_nack_sent(self, message: Nack, has_proposed: bool) -> None:
        """Detect dueling campaigns. ``has_proposed`` refers to either ballot."""
        if not has_proposed:
            self._record_hit("campaigns duelled")

    # --- to clients ---

    def on_results_sent(
        self, facts: ObservedNodeState, event: Event, reply: Reply, message: Results
    ) -> None:
        """Detect evicted sessions, refused commands and deduplicated retries."""
        for _, status, slot, _ in message.results:
            if status == _STATUS_EXPIRED:
                self._record_hit("session was evicted")
            elif status == _STATUS_REFUSED:
                self._record_hit("too many requests open")
            elif slot <= facts.applied_through:
                self._record_hit("retry answered from the session table")

    def on_overload_sent(
        self, facts: ObservedNodeState, event: Event, reply: Reply, message: Overloaded
    ) -> None:
        """Count a submission refused because of overload."""
        self._record_hit("submission was overloaded")

    def on_redirect_sent(
        self, facts: ObservedNodeState, event: Event, reply: Reply, message: Redirect
    ) -> None:
        """Forget a redirected client's linearizable reads, or on a witness all its requests."""
        reads = facts.reads.get(reply.client)
        if not facts.runs_state_machines:
            facts.reads.pop(reply.client, None)
            facts.watches.pop(reply.client, None)
        if not reads or type(event) is Submitted:
            return
        lost = [n for n, read in reads.items() if read.level is Level.LINEARIZABLE]
        for number in lost:
            del reads[number]
        if lost and type(event) is not ReadsRequested:
            self._record_hit("barrier round was lost")

    def on_read_reply(
        self, facts: ObservedNodeState, event: Event, reply: Reply, message: ReadAnswer
    ) -> None:
        """Remove a completed read or watch, and detect how it was served."""
        facts.watches.get(reply.client, {}).pop(message.number, None)
        read = facts.reads.get(reply.client, {}).pop(message.number, None)
        if read is None:
            return
        if type(event) is ReadsRequested:
            if isinstance(message, FreshAnswer):
                self._record_hit("read was answered by a state of a known age")
            return
        if isinstance(message, FreshAnswer):
            if type(event) is Received and event.sender != facts.voter:
                self._record_hit("follower confirmed a read with the leader")
            return
        is_confirmed = type(event) is Received and type(event.message) is HeartbeatAnswer
        if read.level is not Level.LINEARIZABLE or not is_confirmed:
            self._record_hit("read waited for its slot")
