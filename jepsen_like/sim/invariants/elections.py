"""Invariant 13, in part: the pre-vote, quorum check and voter catch-up rules.

A node must not campaign while other nodes are still in contact with a leader. A leader must step
down when it cannot reach a quorum. A node must catch up before it becomes a voter. A healed cluster
often stabilizes by luck without these rules, so each rule is checked directly whenever it applies.
The checker uses observed heartbeats and responses, not the replica's view of its peers.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from jepsen_like.sim.invariants.facts import NodeFacts
from jepsen_like.sim.invariants.timeline import Timeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.ballot import BALLOT_ZERO, Ballot
from paxos.core.config import Configuration
from paxos.core.ids import Slot, Voter
from paxos.core.limits import Timing
from paxos.core.messages import Heartbeat, HeartbeatAnswer
from paxos.core.quorum import QuorumSystem
from paxos.core.records import IssuedRecord
from paxos.core.replica import Replica

SENT_MAX = 256
"""Number of heartbeat send times kept per node, far more than one election timeout needs."""


@dataclass(slots=True)
class Contacts:
    """A node's heartbeats since it started. Times are on its monotonic clock.

    Attributes:
        sent: The send time of each heartbeat.
        knew: The node's decided watermark in each heartbeat.
        answers: For each voter, its response to the latest heartbeat that it answered.
        reached: The send time of the latest heartbeat that each voter responded to.
        claims: The ballot at which the node claims leadership.
        since: The time at which the node first claimed leadership at that ballot.
        led: Whether the node has been leader.
        summoned: Whether the node received a leadership transfer and has not campaigned since.
    """

    sent: dict[int, float] = field(default_factory=dict)
    knew: dict[int, Slot] = field(default_factory=dict)
    answers: dict[Voter, HeartbeatAnswer] = field(default_factory=dict)
    reached: dict[Voter, float] = field(default_factory=dict)
    claims: Ballot = BALLOT_ZERO
    since: float = 0.0
    led: bool = False
    summoned: bool = False


class Elections:
    """Checks when nodes may campaign and when leaders must step down.

    Args:
        timeline: The membership configurations.
        timing: The nodes' timing settings.
    """

    def __init__(self, timeline: Timeline, timing: Timing) -> None:
        self._timeline = timeline
        # A leader checks its quorum once per heartbeat interval, and may have just done so.
        self._patience_s = timing.election_timeout_s + 2 * timing.heartbeat_interval_s
        self._interval_s = timing.heartbeat_interval_s
        self._contacts: defaultdict[int, Contacts] = defaultdict(Contacts)

    def started(self, facts: NodeFacts) -> None:
        """Reset a node's heartbeat state when it starts."""
        self._contacts[facts.voter.node] = Contacts()

    def heartbeat_leaves(self, facts: NodeFacts, heartbeat: Heartbeat, _: Replica) -> None:
        """Record a sent heartbeat, and check any claim to leadership."""
        contacts, now = self._contacts[facts.voter.node], facts.now
        if heartbeat.number in contacts.sent:
            return  # the same heartbeat is sent to all voters
        contacts.sent[heartbeat.number] = now
        contacts.knew[heartbeat.number] = heartbeat.decided_through
        if len(contacts.sent) > SENT_MAX:
            oldest = next(iter(contacts.sent))
            del contacts.sent[oldest], contacts.knew[oldest]
        if not heartbeat.connected:
            contacts.claims = BALLOT_ZERO
        elif heartbeat.ballot != contacts.claims:
            contacts.claims, contacts.since, contacts.led = heartbeat.ballot, now, True
        elif facts.due:
            self._goes_on(facts, contacts, now)

    def answer_arrives(self, facts: NodeFacts, sender: Voter, answer: HeartbeatAnswer) -> None:
        """Record the arrival of a heartbeat response."""
        contacts = self._contacts[facts.voter.node]
        sent = contacts.sent.get(answer.number)
        if sent is None:
            return  # the heartbeat was sent before a restart
        contacts.reached[sender] = max(sent, contacts.reached.get(sender, sent))
        known = contacts.answers.get(sender)
        if known is None or known.number <= answer.number:
            contacts.answers[sender] = answer

    def campaigns(self, facts: NodeFacts, record: IssuedRecord) -> None:
        """Check the pre-votes for a new ballot. Former leaders and transfer targets are exempt."""
        me = facts.voter
        contacts = self._contacts[me.node]
        self._may_campaign(facts, record)
        summoned, contacts.summoned = contacts.summoned, False
        if contacts.led or summoned:
            return
        willing = [me]
        for voter, answer in contacts.answers.items():
            if answer.leader.node in (0, me.node):
                willing.append(voter)
        text = "{} campaigns at ballot {} without a pre-vote quorum: only {} report no other leader"
        voters, names = frozenset(willing), [str(voter) for voter in willing]
        for quorums in self._live(facts):
            enough = quorums.is_phase1(voters) and quorums.is_phase2(voters)
            require(enough, 13, text, me, record.ballot, names)

    def _may_campaign(self, facts: NodeFacts, record: IssuedRecord) -> None:
        """Check that the candidate is a full voter, unless it was never a member.

        A node that was never a member is a standalone proposer, which may campaign.
        """
        live = self._timeline.live(facts.knows_through)
        member = [each for each in live if facts.voter in each.full_voters]
        text = "{} campaigns at ballot {}, but is not a full voter in any active configuration"
        require(member or self._is_outsider(facts), 13, text, facts.voter, record.ballot)

    def _is_outsider(self, facts: NodeFacts) -> bool:
        """Return whether the node was never a member of any configuration."""
        every = self._timeline.since(1)
        return not any(each.member(facts.voter.node) for each in every)

    def takes_over(self, facts: NodeFacts) -> None:
        """Record that a leadership transfer asked a node to campaign."""
        self._contacts[facts.voter.node].summoned = True

    def _goes_on(self, facts: NodeFacts, contacts: Contacts, now: float) -> None:
        """Check that a node that still claims leadership has recently reached a quorum."""
        me, since = facts.voter, now - self._patience_s
        if contacts.since > since:
            return
        reached = [me, *(voter for voter, sent in contacts.reached.items() if sent >= since)]
        text = "{} remains leader at ballot {}, but only {} responded within {:.2f} s"
        voters, names = frozenset(reached), [str(voter) for voter in reached]
        for quorums in self._live(facts):
            enough = quorums.is_phase2(voters)
            require(enough, 13, text, me, contacts.claims, names, self._patience_s)

    def changes(self, facts: NodeFacts, configuration: Configuration) -> None:
        """Check that the new voters in a newly proposed change have caught up.

        Take the last heartbeat that the voter responded to. The voter's decided watermark is
        compared with the watermark that the leader had three heartbeat intervals before that
        heartbeat. The margin allows for the delay in announcing decisions, and for gaps of up to
        two intervals between the leader's samples of its own watermark.
        """
        latest = self._timeline.latest
        contacts = self._contacts[facts.voter.node]
        if configuration.version != latest.version + 1 or not contacts.sent:
            return  # the change will have no effect, or no heartbeat was sent yet
        text = "{} proposes configuration version {} with the new voter {}, which {}"
        for voter in configuration.voters:
            if voter in latest.voters or voter == facts.voter:
                continue
            answer = contacts.answers.get(voter)
            told = (facts.voter, configuration.version, voter)
            require(answer is not None, 13, text, *told, "never responded to a heartbeat")
            if answer is None or answer.number not in contacts.sent:
                continue
            before = contacts.sent[answer.number] - 3 * self._interval_s
            known = [contacts.knew[n] for n, sent in contacts.sent.items() if sent <= before]
            behind = max(known, default=0) - answer.decided_through
            alpha = self._timeline.alpha
            lacks = f"was {behind} slots behind at its last response (limit {alpha})"
            require(behind <= alpha, 13, text, *told, lacks)

    def _live(self, facts: NodeFacts) -> list[QuorumSystem]:
        return [each.quorums for each in self._timeline.live(facts.knows_through)]
