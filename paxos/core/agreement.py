"""Agreement: what stands in each slot of the log, and that it never changes.

It owns acceptor, learner, proposer and configurations, and every rule that takes two of them. Who
leads, who is reached, clients, reads and snapshots are outside: they may be late or wrong about
each other, and no two nodes will ever apply different values for a slot.

**Why no acknowledged write is lost.** A client is told "done" when its command was applied, and
only decided values are applied. A value is decided when a phase-2 quorum has accepted it at one
ballot, each voter on disk before it said so. Whoever proposes for that slot at a higher ballot has
asked a phase-1 quorum first. The two quorums share a voter. If that one had accepted the value
before it was asked, it reports it, and of all that is reported the value of the highest ballot is
proposed again; had it been asked before, it would have refused to accept. So every higher ballot
proposes the same value, and no other can be decided.

Each step of that is guarded in one file. In this order they can be read:

1. ``ballot``: no two nodes have the same ballot.
2. ``quorum``: every phase-1 quorum meets every phase-2 quorum.
3. ``config``: all nodes know the same voters for a slot, also while members change.
4. ``effects``: a vote leaves only in the ``then`` of the write that makes it durable.
5. ``records``: what was promised, accepted and issued is known again after a restart.
6. ``acceptor``: no vote below a promise; a slot that was forgotten never passes for an empty one.
7. ``learner``: votes are counted as a set of voters, for one ballot, by who may vote in that slot.
8. ``proposer``: no ballot is issued twice, one value per ballot and slot, and what may be decided
   already is proposed again.
9. ``agreement``, this file: whose requests are voted on, when a ballot must end, which decisions
   need a record of their own, what may be forgotten.
10. ``executor``: decided values are applied in order, without a gap, each request once.

Outside the core ``paxos.runtime.log_writer`` holds each ``then`` back until its write is durable.

Paxos Made Simple, sections 2 and 3.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from paxos.core.acceptor import Acceptor
from paxos.core.ballot import BALLOT_ZERO, Ballot
from paxos.core.config import Configurations, Governing
from paxos.core.effects import Compact, Effect, Persist, Send
from paxos.core.ids import Instant, Slot, Voter
from paxos.core.learner import Learner
from paxos.core.limits import Limits, Timing
from paxos.core.messages import (
    Accept,
    Accepted,
    Compacted,
    Decided,
    Prepare,
    Promise,
    Settle,
    Settled,
)
from paxos.core.proposer import Proposer
from paxos.core.records import DecidedRecord, Held, Recovered
from paxos.core.replicated_clock import Moment
from paxos.core.value import Value


@dataclass(slots=True)
class Learned:
    """What became known decided in one step.

    Attributes:
        ready: The slots that are decided now with all before them, in order: to be applied.
        writes: Decisions that need a record of their own. Nothing waits for them.
        was_preempted: Whether the ballot of this node has ended: another one decided a slot of it.
    """

    ready: list[tuple[Slot, Value]]
    writes: list[Effect]
    was_preempted: bool


class Agreement:
    """One node's part in deciding the log.

    Args:
        me: This node.
        accepts: Whether it votes. If not it still learns, and may propose.
        configurations: Who votes on which slot.
        recovered: What this node remembers.
        limits: Bounds.
        timing: Durations: when the proposer sends again.
        dropped: Counts by reason what is ignored.

    Attributes:
        acceptor: This node's votes.
        learner: What it knows decided.
        proposer: Its ballots.
        configurations: As given.
        disk_full: Set from outside. A node without room neither votes nor learns what would need a
            record; it is asked again.
    """

    def __init__(
        self,
        me: Voter,
        accepts: bool,
        configurations: Configurations,
        recovered: Recovered,
        limits: Limits,
        timing: Timing,
        dropped: Counter[str],
    ) -> None:
        self._me = me
        self._accepts = accepts
        self._dropped = dropped
        self.configurations = configurations
        self.acceptor = Acceptor(recovered, limits.promise_bytes_max)
        self.learner = Learner(configurations)
        self.proposer = Proposer(me, configurations, recovered.issued, limits, timing)
        self.disk_full = False

    # --- voting ---

    def on_prepare(
        self, sender: Voter, m: Prepare, leader: Ballot, clock: int, out: list[Effect]
    ) -> None:
        """Promise, or refuse. ``leader`` and ``clock`` are only passed on in the answer."""
        if sender == self._me:
            self.proposer.handle_own_prepare(m)
        if self._may_vote(sender, m.ballot):
            through = self.learner.decided_through
            effects = self.acceptor.handle_prepare(m, through, leader, clock)
            if sender != self._me or type(effects[0]) is not Send:  # it need not refuse itself
                out.extend(effects)

    def on_accept(self, sender: Voter, m: Accept, leader: Ballot, out: list[Effect]) -> bool:
        """Accept, or refuse. Return False if the request was none that a sound peer makes now."""
        if not self._may_vote(sender, m.ballot):
            return False
        if m.slot > m.decided_through + self.configurations.alpha:
            # Who votes there may still change: its proposer cannot know.
            self._dropped["beyond the window"] += 1
            return False
        effects = self.acceptor.handle_accept(m, self.learner.decided_through, leader)
        if effects is None:
            self._dropped["contradicts what is known"] += 1
            return False
        if sender != self._me or type(effects[0]) is not Send:  # it need not refuse itself
            out.extend(effects)
        return True

    def _may_vote(self, sender: Voter, ballot: Ballot) -> bool:
        """Whether to vote on a request at ``ballot``.

        Only if it comes from the node whose ballot that is: nobody else knows what was proposed at
        it. And not on a full disk: the vote could not be made durable, and those that wait for the
        write would pile up.
        """
        if not self._accepts:
            self._dropped["not an acceptor"] += 1
        elif ballot.node != sender.node:
            self._dropped["a ballot of another node"] += 1
        elif self.disk_full:
            self._dropped["disk full"] += 1
        else:
            return True
        return False

    # --- proposing ---

    @property
    def may_campaign(self) -> bool:
        """Whether a ballot could be made durable now: there is room, and none is on its way."""
        return not (self.disk_full or self.proposer.issuing)

    def campaign(self, above: Ballot, now: Instant) -> list[Effect]:
        """Prepare a new ballot, above what this node has promised and above ``above``."""
        self.learner.count_at(BALLOT_ZERO)
        above = max(above, self.acceptor.promised)
        through, ahead = self.learner.decided_through, self.learner.ahead
        return self.proposer.campaign(above, through, ahead, now)

    def start_leading(self, applied: Moment, now: Instant) -> bool:
        """Begin to propose, if a quorum has promised. Return whether that happened now."""
        through = self.learner.decided_through
        if not self.proposer.start_leading(through):
            return False
        self.proposer.note_time(applied, now)
        self.proposer.start_clock(through, now)
        self.learner.count_at(self.proposer.ballot)
        return True

    def propose(self, latest_stamp: int, now: Instant, out: list[Effect]) -> None:
        """Give values to the slots that are due, and ask all who vote there.

        This node's own vote is made like any other: an Accepted that comes back to it once it is
        durable. The requests to the others come first, and need not wait for that.
        """
        accepts = self.proposer.propose(self.learner.decided_through, latest_stamp, now)
        for accept in accepts:
            self.learner.open(accept.slot, accept.value)
            voters = self.configurations.at(accept.slot).voters
            out.extend([Send(voter.node, accept) for voter in voters if voter != self._me])
        for accept in accepts:
            self.on_accept(self._me, accept, accept.ballot, out)

    def resend(self, now: Instant) -> list[Effect]:
        """Send again what has had no answer for too long."""
        return self.proposer.resend(self.learner.votes, self.learner.decided_through, now)

    def resend_to(self, peer: Voter) -> list[Effect]:
        """Send again, on a new connection, what this peer has not answered."""
        return self.proposer.resend_to(peer, self.learner.votes, self.learner.decided_through)

    def stop(self) -> None:
        """Send nothing more at the present ballot, and count no more votes for it."""
        self.proposer.stop()
        self.learner.count_at(BALLOT_ZERO)

    # --- learning ---

    def on_promise(self, sender: Voter, m: Promise, now: Instant) -> Learned | None:
        """Count a promise; learn what it marks decided."""
        if self.disk_full:
            return None
        decided = self.proposer.handle_promise(sender, m, self.learner.decided_through, now)
        return self._learn([(each.slot, each.value) for each in decided]) if decided else None

    def on_accepted(self, sender: Voter, m: Accepted) -> Learned | None:
        """Count a vote for what this node proposed."""
        if sender == self._me:
            self.proposer.written(m.ballot, m.slot)
        if self.disk_full:
            return None
        value = self.learner.handle_accepted(sender, m)
        return None if value is None else self._learn([(m.slot, value)], m.ballot)

    def on_watermark(self, ballot: Ballot, through: Slot) -> Learned | None:
        """The leader of ``ballot`` says that what it proposed through ``through`` is decided."""
        if self.disk_full:
            return None
        marked = self.acceptor.under_watermark(ballot, through)
        return self._learn(marked, ballot, through) if marked else None

    def on_decided(self, m: Decided) -> Learned | None:
        """A peer that knows them decided sends values."""
        if self.disk_full:
            self._dropped["disk full"] += 1
            return None
        return self._learn(list(enumerate(m.values, m.first)))

    def on_compacted(self, m: Compacted) -> None:
        """An acceptor has forgotten a slot that was proposed: it is decided, and never empty."""
        if m.ballot == self.proposer.ballot:
            self.proposer.note_compacted(m.through)

    def _learn(
        self,
        decided: list[tuple[Slot, Value]],
        ballot: Ballot | None = None,
        watermark: Slot | None = None,
    ) -> Learned:
        """Take decided values.

        A decision is durable in one of two ways. Either a watermark record says "all that was
        accepted here at ``ballot`` through some slot is decided", and is written with the next vote
        anyway. Or the slot has a record of its own. It needs one if a watermark does not cover it:
        nothing, or something else, was accepted here at that ballot; or the slot lies above a gap,
        where this node's watermarks do not reach yet. Without one, a later watermark would make
        recovery believe that whatever was accepted in that slot is what was decided.

        Args:
            decided: The slots and their values.
            ballot: At which they were decided, if a watermark of that ballot will follow.
            watermark: How far its leader says that they are; None if this node is that leader.
        """
        ready: list[tuple[Slot, Value]] = []
        writes: list[Effect] = []
        was_preempted = False
        learner = self.learner
        for slot, value in decided:
            if learner.is_decided(slot):
                continue
            covered = self.acceptor.mark_decided(slot, value, ballot)
            if not self.proposer.handle_decided(slot, value):
                # A higher ballot has decided. This one may say nothing more, above all no
                # watermark: it would vouch for the value that lost, where that was accepted.
                self.stop()
                was_preempted = True
            ready += learner.decide(slot, value)
            if not covered or slot > learner.decided_through:
                # One write each, for the shell to group: together they may be larger than its room.
                writes.append(Persist((DecidedRecord(slot, value),), ()))
        if ballot is not None:
            through = learner.decided_through
            if watermark is not None and watermark < through:
                through = watermark  # it says no more than its leader did
            self.acceptor.note_watermark(ballot, through)
        self._reconfigure(ready)
        return Learned(ready, writes, was_preempted)

    def _reconfigure(self, ready: list[tuple[Slot, Value]]) -> None:
        """Note the changes of members among what is decided without a gap."""
        for slot, value in ready:
            if value.change is not None:
                self.configurations.decide(slot, value.change)

    # --- what others are told is decided ---

    def decided_above(self, after: Slot) -> tuple[Value, ...]:
        """Return the values above ``after``, as far as they are known decided and still held."""
        return self.acceptor.decided_run(after, self.learner.decided_through)

    def settle(self, sender: Voter, m: Settle, out: list[Effect]) -> None:
        """Confirm, once it is so, that recovery here would find all through a slot decided."""
        if self.learner.decided_through >= m.through and not self.disk_full:
            records = self.acceptor.flush_watermark()
            out.append(Persist(records, (Send(sender.node, Settled(m.through)),)))

    # --- snapshots ---

    def recall(self, held: Mapping[Slot, Held]) -> Learned:
        """Learn again, at start, what this node's own log knows decided."""
        ready: list[tuple[Slot, Value]] = []
        for slot, each in sorted(held.items()):
            if each.decided and not self.learner.is_decided(slot):
                ready += self.learner.decide(slot, each.value)
        self._reconfigure(ready)
        return Learned(ready, [], False)

    def install(self, through: Slot, governing: Sequence[Governing]) -> Learned:
        """Go on behind a durable snapshot: all that it covers is decided.

        A slot that this node had proposed there may hold another value: the snapshot does not say.
        Then its ballot ends, as it would if that were known.
        """
        self.configurations.install(governing)
        was_preempted = not self.proposer.handle_installed(through)
        if was_preempted:
            self.stop()
        ready = self.learner.install(through)
        self._reconfigure(ready)
        return Learned(ready, [], was_preempted)

    def forget(self, through: Slot, out: list[Effect]) -> None:
        """Let go of all slots through ``through``, which a durable snapshot covers.

        From now on this node answers for them "decided, and forgotten", never "empty".
        """
        if through > self.acceptor.compacted_through:
            self.acceptor.compact(through)
            self.configurations.forget(through)
            out.append(Compact(through))
