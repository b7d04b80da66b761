"""The dispatcher that routes observations to the invariant checkers.

The simulated nodes call the hooks of ``Invariants``. Each hook must be called exactly at the point
that its docstring states.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from jepsen_like.sim.coverage import Marks
from jepsen_like.sim.invariants import votes
from jepsen_like.sim.invariants.bounds import Bounds
from jepsen_like.sim.invariants.confirmations import Confirmations
from jepsen_like.sim.invariants.coverage import Sightings
from jepsen_like.sim.invariants.elections import Elections
from jepsen_like.sim.invariants.facts import NodeFacts
from jepsen_like.sim.invariants.histories import Histories
from jepsen_like.sim.invariants.leadership import Leadership
from jepsen_like.sim.invariants.ledger import Ledger
from jepsen_like.sim.invariants.machines import StateMachines
from jepsen_like.sim.invariants.memberships import Memberships
from jepsen_like.sim.invariants.quorums import PhaseOne
from jepsen_like.sim.invariants.recovery import Recovery
from jepsen_like.sim.invariants.snapshots import Snapshots
from jepsen_like.sim.invariants.staleness import Ages
from jepsen_like.sim.invariants.timeline import Timeline
from jepsen_like.sim.invariants.violation import require
from jepsen_like.sim.invariants.watermarks import Watermarks
from paxos.core.config import Configuration, Configurations
from paxos.core.effects import Reply
from paxos.core.events import (
    AdminRequested,
    ClientGone,
    DeadlinePassed,
    DiskFull,
    Event,
    PeerDisconnected,
    ReadsRequested,
    Received,
    SnapshotFetched,
    Submitted,
    WatchCancelled,
    WatchRequested,
)
from paxos.core.ids import Voter
from paxos.core.limits import DEFAULT_LIMITS, DEFAULT_TIMING, Limits, Timing
from paxos.core.messages import (
    Accept,
    Accepted,
    AdminAnswer,
    Compacted,
    Decided,
    FreshAnswer,
    FreshRead,
    Heartbeat,
    HeartbeatAnswer,
    Level,
    Nack,
    Overloaded,
    PeerMessage,
    Prepare,
    Promise,
    ReadAnswer,
    Redirect,
    Results,
    Settled,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotRequest,
    TakeOver,
)
from paxos.core.records import (
    AcceptedRecord,
    DecidedRecord,
    IssuedRecord,
    PeerLogRecord,
    PromisedRecord,
    Record,
    Recovered,
    WatermarkRecord,
)
from paxos.core.replica import Replica
from paxos.core.state_machine import StateMachine

_ASKS_FOR_A_VOTE = (Prepare, Accept)


class Invariants:
    """All checkers of one run.

    Args:
        configurations: The bootstrap configuration and alpha (the reconfiguration window).
        models: Reference state machines, by name, to compare with the cluster's.
        limits: The nodes' limits.
        timing: The nodes' timing settings.

    Attributes:
        facts: The observed state of each node.
        marks: The coverage counters.
        timeline, ledger, machines, histories, leadership, snapshots: Checkers that other components
            use directly.
    """

    def __init__(
        self,
        configurations: Configurations,
        models: Mapping[str, StateMachine],
        limits: Limits = DEFAULT_LIMITS,
        timing: Timing = DEFAULT_TIMING,
    ) -> None:
        self.facts: dict[int, NodeFacts] = {}
        self.marks = Marks()
        founding = configurations.at(1)
        self.timeline = Timeline(founding, configurations.alpha, self.marks)
        self.ledger = Ledger(self.timeline, self.marks)
        self.machines = StateMachines(self.ledger, models)
        self.histories = Histories(self.machines, self.marks)
        self._founders = frozenset(member.node for member in founding.members)
        self._phase_one = PhaseOne(self.timeline, self.marks)
        self._watermarks = Watermarks(self.timeline, self.ledger, self.machines, self.marks)
        self._bounds = Bounds(limits, configurations.alpha, self.ledger)
        self._sightings = Sightings(self.marks)
        self._confirmations = Confirmations(self.timeline, self.facts)
        self.ages = Ages(self.ledger.clocks)
        self._elections = Elections(self.timeline, timing)
        self._recovery = Recovery(self.timeline, self.ledger, self.facts)
        self.snapshots = Snapshots(self.timeline, self.facts, self.marks)
        self._memberships = Memberships(self.timeline, self.ledger, self.facts, self.marks)
        self.leadership = Leadership(self.ledger, self._phase_one, self.marks)
        self._route_events()
        self._route_effects()

    def _route_events(self) -> None:
        """Register the handlers for incoming events, by type."""
        self._arriving: dict[type, Callable[[NodeFacts, Voter, Any, Replica], None]] = {
            Promise: self._promise_arrives,
            Accepted: self._sightings.accepted_arrives,
            Decided: self._sightings.decided_arrives,
            HeartbeatAnswer: self._answer_arrives,
            SnapshotOffer: self.snapshots.offer_arrives,
            SnapshotRequest: self.snapshots.request_arrives,
            SnapshotChunk: self.snapshots.chunk_arrives,
            TakeOver: self._take_over_arrives,
            Compacted: self._compacted_arrives,
        }
        self._coming: dict[type, Callable[[NodeFacts, Any, Replica], None]] = {
            Submitted: self._submissions_come,
            ReadsRequested: self._reads_come,
            WatchRequested: self._watch_comes,
            WatchCancelled: self._watch_ends,
            ClientGone: self._client_goes,
            DeadlinePassed: self._notes_leading,
            DiskFull: self._notes_leading,
            AdminRequested: self._memberships.asked,
            PeerDisconnected: self.snapshots.link_broke,
            SnapshotFetched: self.snapshots.fetched,
        }
        self._grown: dict[type, Callable[[NodeFacts, Replica], None]] = {
            Submitted: self._bounds.submissions,
            ReadsRequested: self._bounds.waiting,
            WatchRequested: self._bounds.waiting,
            DeadlinePassed: self._deadline_passed,
            DiskFull: self._deadline_passed,
        }

    def _route_effects(self) -> None:
        """Register the handlers for effects, by type."""
        self._leaving: dict[type, Callable[[NodeFacts, Any, Replica], None]] = {
            Accepted: votes.accepted_leaves,
            Promise: votes.promise_leaves,
            Prepare: self._prepare_leaves,
            Accept: self._accept_leaves,
            Nack: self._nack_leaves,
            Heartbeat: self._elections.heartbeat_leaves,
            HeartbeatAnswer: self._confirmations.answer_leaves,
            Settled: self._memberships.settled_leaves,
        }
        self._answering: dict[type, Callable[[NodeFacts, Event, Reply, Any], None]] = {
            Results: self._sightings.results_leave,
            Overloaded: self._sightings.overload_leaves,
            Redirect: self._sightings.redirect_leaves,
            ReadAnswer: self._read_answered,
            FreshAnswer: self._read_answered,
            AdminAnswer: self._admin_answered,
        }
        self._staged: dict[type, Callable[[NodeFacts, Any, Replica], None]] = {
            AcceptedRecord: self._acceptance_staged,
            PromisedRecord: votes.promises,
            IssuedRecord: self._issue_staged,
            DecidedRecord: self._decision_staged,
        }
        self._durable: dict[type, Callable[[NodeFacts, Any], None]] = {
            AcceptedRecord: self._accepted_durable,
            PromisedRecord: self._promised_durable,
            IssuedRecord: self._issued_durable,
            DecidedRecord: self._decided_durable,
            WatermarkRecord: self._watermarks.durable,
            PeerLogRecord: votes.peer_log_durable,
        }

    # --- node lifecycle ---

    def add(self, voter: Voter, executes: bool = True) -> NodeFacts:
        """Start tracking a node. ``executes`` is whether it runs state machines."""
        facts = self.facts[voter.node] = NodeFacts(voter, executes=executes)
        return facts

    def restarting(self, facts: NodeFacts) -> None:
        """Called before a node recreates its state machines and recovers."""
        facts.life += 1
        facts.applied = facts.learned_through = 0

    def started(self, facts: NodeFacts, replica: Replica) -> None:
        """Called after a replica has recovered from disk."""
        facts.up = True
        self.ledger.clocks.learned(facts.voter.node)
        facts.full = facts.failed = False
        facts.unwritten.clear()
        facts.reads.clear()
        facts.watches.clear()
        facts.submission_bytes = 0
        self._confirmations.started(facts)
        self._elections.started(facts)
        votes.recovered(facts, replica)
        votes.peer_logs_recovered(facts, replica)
        self._watermarks.started(facts, replica)

    def died(self, facts: NodeFacts, survived: Sequence[Record]) -> None:
        """Called after a crash. ``survived`` are the in-flight records that became durable."""
        self.durable(facts, survived)
        facts.up = False
        if survived:
            self.marks.hit("died between write and reply")
        if not any(each.up for each in self.facts.values()):
            self.marks.hit("everyone was down")

    def found(
        self, facts: NodeFacts, survived: Sequence[Record], torn: bool, kept: Recovered
    ) -> None:
        """Called after a node reads its disk.

        ``survived`` lists the records that were not yet fsynced at the crash but are still on disk.
        """
        self.durable(facts, survived)
        name = None if kept.snapshot is None else kept.snapshot[0]
        facts.restoring = facts.snapshot_through = 0 if name is None else name.through
        facts.compacted_through = kept.compacted_through
        if name is not None:
            facts.snapshot_through = name.through
            self.marks.hit("restart from a snapshot")
        elif kept.compacted_through:
            self.marks.hit("state was lost and votes were not")
        if kept.unknown:
            facts.damaged(kept)
            self.marks.hit("damaged node started with unknown slots")
        if survived:
            self.marks.hit("died between write and reply")
        if torn:
            self.marks.hit("torn tail was cut")

    def healed(self) -> None:
        """Called when all faults have ended."""
        self.recoverable()
        self.leadership.healed()

    # --- events ---

    def before(self, facts: NodeFacts, event: Event, replica: Replica) -> None:
        """Called before a replica handles an event."""
        if type(event) is Received:
            arrives = self._arriving.get(type(event.message))
            if arrives is not None:
                arrives(facts, event.sender, event.message, replica)
        else:
            comes = self._coming.get(type(event))
            if comes is not None:
                comes(facts, event, replica)

    def handled(self, facts: NodeFacts, event: Event, replica: Replica) -> None:
        """Called after a replica has handled an event and all its effects have been reported."""
        promised = replica.acceptor.promised
        if promised is not facts.promised:
            votes.holds(facts, promised)
        decided = replica.learner.decided_through
        if decided != facts.decided_through:
            self._watermarks.decided(facts, replica, decided)
        applied = replica.executor.applied_through
        if applied != facts.applied_through:
            self._watermarks.applied(facts, applied)
            self.ages.applied(facts, applied)
            self.ledger.clocks.learned(facts.voter.node)
        grown = self._grown.get(type(event))
        if grown is not None:
            grown(facts, replica)
        elif facts.full and type(event) is Received and type(event.message) in _ASKS_FOR_A_VOTE:
            self.marks.hit("full disk refused a vote")

    def _promise_arrives(
        self, facts: NodeFacts, sender: Voter, promise: Promise, replica: Replica
    ) -> None:
        decided = replica.learner.decided_through
        self._phase_one.promise_arrives(sender, facts.life, promise, decided)

    def _take_over_arrives(
        self, facts: NodeFacts, sender: Voter, message: TakeOver, replica: Replica
    ) -> None:
        self._elections.takes_over(facts)
        self._memberships.takes_over(facts, sender, message, replica)

    def _compacted_arrives(
        self, facts: NodeFacts, sender: Voter, message: Compacted, _: Replica
    ) -> None:
        self.marks.hit("accept of a compacted slot")

    def _admin_answered(
        self, facts: NodeFacts, event: Event, reply: Reply, answer: AdminAnswer
    ) -> None:
        self._memberships.answered(facts, reply.client, answer)

    def _answer_arrives(
        self, facts: NodeFacts, sender: Voter, answer: HeartbeatAnswer, replica: Replica
    ) -> None:
        self._sightings.answer_arrives(facts, sender, answer, replica)
        self._confirmations.answer_arrives(facts, sender, answer, replica)
        self._elections.answer_arrives(facts, sender, answer)

    @staticmethod
    def _submissions_come(facts: NodeFacts, event: Submitted, _: Replica) -> None:
        largest = max(len(submission.payload) for submission in event.submissions)
        facts.submission_bytes = max(facts.submission_bytes, largest)

    def _reads_come(self, facts: NodeFacts, event: ReadsRequested, _: Replica) -> None:
        for client, read in event.reads:
            facts.reads.setdefault(client, {})[read.number] = read
            if isinstance(read, FreshRead):
                self.ages.read_comes(facts, client, read)
            elif read.level is Level.LINEARIZABLE:
                self._confirmations.read_comes(facts, client, read)

    @staticmethod
    def _watch_comes(facts: NodeFacts, event: WatchRequested, _: Replica) -> None:
        facts.watches.setdefault(event.client, {})[event.watch.number] = None

    @staticmethod
    def _watch_ends(facts: NodeFacts, event: WatchCancelled, _: Replica) -> None:
        facts.watches.get(event.client, {}).pop(event.number, None)

    @staticmethod
    def _client_goes(facts: NodeFacts, event: ClientGone, _: Replica) -> None:
        facts.reads.pop(event.client, None)
        facts.watches.pop(event.client, None)

    @staticmethod
    def _notes_leading(facts: NodeFacts, event: Event, replica: Replica) -> None:
        facts.led = replica.proposer.leading
        facts.due = isinstance(event, DeadlinePassed)
        if isinstance(event, DiskFull):
            facts.full = event.full

    def _deadline_passed(self, facts: NodeFacts, replica: Replica) -> None:
        self._bounds.everything(facts, replica)
        facts.due = False
        if facts.led and not replica.proposer.leading:
            self.marks.hit("leader gave way by itself")

    # --- effects ---

    def staged(self, facts: NodeFacts, records: Sequence[Record], replica: Replica) -> None:
        """Called when a node stages records for writing."""
        if facts.full and records:
            require(False, 14, "{} writes to a full disk", facts.voter)
        for record in records:
            facts.unwritten.append(record)
            look = self._staged.get(type(record))
            if look is not None:
                look(facts, record, replica)

    def _acceptance_staged(
        self, facts: NodeFacts, record: AcceptedRecord, replica: Replica
    ) -> None:
        votes.accepts(facts, record)
        if record.ballot.node == facts.voter.node:
            # A leader handles its own Accept without sending it.
            accept = Accept(record.ballot, record.slot, record.value, 0)
            self._accept_leaves(facts, accept, replica)

    def _issue_staged(self, facts: NodeFacts, record: IssuedRecord, replica: Replica) -> None:
        votes.issues(facts, record, replica)
        self._elections.campaigns(facts, record)

    def _decision_staged(self, facts: NodeFacts, record: DecidedRecord, replica: Replica) -> None:
        self.ledger.marked(facts.voter.node, record.slot, record.value)
        if record.slot > replica.learner.decided_through:
            self.marks.hit("decided above a hole")

    def answers(self, facts: NodeFacts, event: Event, reply: Reply) -> None:
        """Called when a replica responds to a client while handling ``event``."""
        look = self._answering.get(type(reply.message))
        if look is not None:
            look(facts, event, reply, reply.message)

    def _read_answered(
        self, facts: NodeFacts, event: Event, reply: Reply, answer: ReadAnswer
    ) -> None:
        read = facts.reads.get(reply.client, {}).get(answer.number)
        if isinstance(read, FreshRead):
            if isinstance(answer, FreshAnswer):
                self.ages.answer_leaves(facts, reply.client, read, answer)
        elif read is not None and read.level is Level.LINEARIZABLE:
            self._confirmations.read_answered(facts, reply.client, read, answer)
        self._sightings.read_answered(facts, event, reply, answer)

    def leaves(self, facts: NodeFacts, message: PeerMessage, replica: Replica) -> None:
        """Called when a node sends a message, including to itself."""
        self._watermarks.claims(facts, message, replica)
        check = self._leaving.get(type(message))
        if check is not None:
            check(facts, message, replica)

    def _prepare_leaves(self, facts: NodeFacts, prepare: Prepare, _: Replica) -> None:
        votes.prepare_leaves(facts, prepare)
        self._phase_one.prepares(facts.voter.node, facts.life, prepare)
        node, latest = facts.voter.node, self.timeline.latest
        if node < latest.next_node and not latest.member(node):
            self.marks.hit("removed node asked for votes")

    def _nack_leaves(self, facts: NodeFacts, nack: Nack, _: Replica) -> None:
        led = self.leadership.ballots
        self._sightings.nack_leaves(nack, nack.ballot in led or nack.promised in led)

    def _accept_leaves(self, facts: NodeFacts, accept: Accept, replica: Replica) -> None:
        if accept is facts.proposed:
            return  # the same object is sent to all voters
        facts.proposed = accept
        if facts.failed:
            votes.refuse(facts, accept)
        if accept.ballot not in self.leadership.ballots:
            self.leadership.leads(accept.ballot)
            self._memberships.leads(accept.ballot, self._founders)
        change = accept.value.change
        if change is not None and not self.ledger.was_proposed(accept.slot, accept.value):
            self._elections.changes(facts, change.configuration)
        self._phase_one.accept_leaves(accept, replica.learner)
        self._bounds.slots(facts, replica)
        self.ledger.proposed(facts.voter.node, accept)

    # --- disks ---

    def durable(self, facts: NodeFacts, records: Sequence[Record]) -> None:
        """Called when records become durable, or are found to have survived a crash."""
        for record in records:
            votes.durable(facts, record)
            self._durable[type(record)](facts, record)

    def _accepted_durable(self, facts: NodeFacts, record: AcceptedRecord) -> None:
        ballot, slot, value = record.ballot, record.slot, record.value
        facts.durable_votes.add((ballot, slot))
        if ballot is not facts.durable_promised:
            facts.durable_promised = max(facts.durable_promised, ballot)
        before = facts.held.get(slot)
        if before is not None and before[1] is not value and before[1] != value:
            self.marks.hit("accepted value overruled")
        facts.held[slot] = (ballot, value)
        if slot not in facts.known:
            facts.open[slot] = None
        facts.repairs((slot,), "accepting anew", self.marks)
        facts.highest = max(facts.highest, slot)
        self.ledger.accepted(facts.voter, record)

    @staticmethod
    def _promised_durable(facts: NodeFacts, record: PromisedRecord) -> None:
        facts.durable_promised = max(facts.durable_promised, record.ballot)

    @staticmethod
    def _issued_durable(facts: NodeFacts, record: IssuedRecord) -> None:
        facts.durable_issued.add(record.ballot)
        facts.issued = max(facts.issued, record.ballot)

    def _decided_durable(self, facts: NodeFacts, record: DecidedRecord) -> None:
        facts.open.pop(record.slot, None)
        facts.known[record.slot] = record.value
        facts.repairs((record.slot,), "its decided value", self.marks)

    def recoverable(self) -> None:
        """Check invariant 10: the disks of any phase 1 quorum can recover every chosen value."""
        self._recovery.recoverable()

    def at_stake(self) -> list[Configuration]:
        """Return every configuration whose voters may still be needed to recover a slot."""
        return self._recovery.at_stake()
