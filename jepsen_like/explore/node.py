"""One node of the explored cluster: a real ``Agreement``, its log, and the steps that it can take.

This module replaces ``Replica`` and the runtime. It contains no consensus rule. It passes each
message to ``Agreement`` as ``Replica`` does, and executes the effects as the log writer does.
Wherever ``Replica`` waits for a timer or a client, the step is possible at any time.
"""

from __future__ import annotations

from collections import Counter
from enum import Enum

from jepsen_like.explore.bounds import Bounds, voter
from jepsen_like.explore.fingerprints import UnorderedTuple
from jepsen_like.explore.invariants import Fact, StepChecker
from paxos.core.config import Change, Configurations
from paxos.core.consensus.agreement import Agreement, Decisions
from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.consensus.batch_builder import BatchBuilder
from paxos.core.consensus.proposal_queue import Batch, ProposalQueue
from paxos.core.consensus.proposer import Phase
from paxos.core.consensus.records import (
    AcceptedRecord,
    IssuedRecord,
    PromisedRecord,
    Record,
    replay,
)
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.consensus.value import Value
from paxos.core.effects import Effect, Persist, Send
from paxos.core.ids import Instant, Slot, Voter
from paxos.core.limits import Limits, Timing
from paxos.core.messages import Accept, Accepted, Decided, Heartbeat, Nack, Prepare, Promise

# The clock is frozen, and the resend interval rounds to zero when it is added to the time. Every
# retransmission is therefore always due, and no timestamp distinguishes two states.
FROZEN_INSTANT = Instant(1.0, 0)
TIMING = Timing(resend_interval_s=1e-30)
# Promises arrive too late for their clock readings to be stored, which would record their order.
PROMISE_ARRIVAL_INSTANT = Instant(60.0, 0)
# Every slot gets its own part of a Promise.
LIMITS = Limits(promise_bytes_max=1)
CLIENT_ID = 1


class Action(Enum):
    """A step that no message triggers. The value describes it in a trace."""

    CAMPAIGN = "campaigns"
    SUBMIT = "receives a command from a client"
    CHANGE = "receives a membership change"
    RESEND = "retransmits after a timeout"
    RECONNECT = "reconnects to its peers"
    ANNOUNCE = "tells its peers what is decided"
    SYNC = "completes an fsync"
    CRASH = "crashes and restarts"


class _UnchainedBatches(BatchBuilder):
    """Omits ``Value.follows``, which consensus ignores, and which would multiply the states."""

    def build(
        self,
        slot: Slot,
        pending: ProposalQueue,
        is_pipelined: bool,
        latest_stamp: int,
        now: Instant,
    ) -> tuple[Value, Batch | None]:
        return super().build(slot, pending, False, latest_stamp, now)


class _AlwaysSend:
    """A send filter that, unlike a function, has a fingerprint. Lost messages cover the others."""

    def __call__(self, *_: object) -> bool:
        return True


class Node:
    """The complete state of one node.

    Attributes:
        crashes: How often this node may still crash. Once that is 0, its writes complete at once.
            Without a crash, a slow write only delays messages, which the network does anyway.
        campaign_count: How often it has campaigned.
        log: Its records, of which the first ``durable_record_count`` survive a crash.
        deferred_messages: Messages that wait for an fsync, each with the value of
            ``durable_record_count`` that it needs.
        is_disk_stalled: Whether nothing more becomes durable before the next crash. A step that
            writes behind an unfinished write stalls the disk. If that write is to survive, it can
            complete before the step instead.
    """

    def __init__(self, me: Voter, crashes: int, bounds: Bounds) -> None:
        self.me = me
        self.crashes = crashes
        self.campaign_count = 0
        self.log: tuple[Record, ...] = (PromisedRecord(BALLOT_ZERO),)
        self.durable_record_count = 1
        self._start(bounds)

    def _start(self, bounds: Bounds) -> Decisions:
        self.log = self.log[: self.durable_record_count]
        self.deferred_messages = UnorderedTuple()
        self.is_disk_stalled = False
        self._drop_counts: Counter[str] = Counter()
        recovered = replay(self.log)
        configurations = Configurations(bounds.initial_configuration, bounds.alpha)
        self.agreement = Agreement(
            self.me, True, configurations, recovered, LIMITS, TIMING, self._drop_counts
        )
        self.agreement.may_send = _AlwaysSend()
        self.agreement.proposer.batches = _UnchainedBatches(self.me, configurations)
        if bounds.reads:
            self.agreement.vote_subscribers = frozenset(bounds.nodes)
        return self.agreement.recover_decisions(recovered.held)

    def actions(self, bounds: Bounds) -> list[Action]:
        """Return the possible actions. The caller limits the total number of campaigns."""
        agreement, proposer = self.agreement, self.agreement.proposer
        is_proposer = self.me.node <= bounds.proposers
        has_initial_config = (
            agreement.configurations.latest.version == 1 and not proposer.is_changing
        )
        enabled_by_action = {
            Action.CAMPAIGN: is_proposer and agreement.may_campaign,
            Action.SUBMIT: proposer.leading,
            Action.CHANGE: proposer.leading and has_initial_config and bool(bounds.next_voters),
            Action.RESEND: is_proposer,
            Action.RECONNECT: is_proposer,
            Action.ANNOUNCE: agreement.acceptor.highest > 0,
            Action.SYNC: self.durable_record_count < len(self.log),
            Action.CRASH: self.crashes > 0,
        }
        return [action for action in Action if enabled_by_action[action]]

    def is_relevant(self, fact: Fact) -> bool:
        """Return False for a promise that should never affect this node again."""
        proposer = self.agreement.proposer
        if not isinstance(fact.content, Promise):
            return True
        active = proposer.phase is not Phase.IDLE and proposer.ballot == fact.content.ballot
        return active and fact.sender not in proposer.promised

    def is_within_bounds(self, bounds: Bounds) -> bool:
        """Return whether all proposals, and the first slots of changes, are within the bounds."""
        return all(
            slot + (0 if proposal.value.change is None else bounds.alpha) <= bounds.slots
            for slot, proposal in self.agreement.proposer.in_flight.items()
        )

    def step(self, event: Action | Fact, bounds: Bounds) -> list[Fact]:
        """Take an action or receive a message. Return what the node sent, wrote and decided.

        Raises:
            Violation: The step violates an invariant that concerns only this node.
        """
        out: list[Effect] = []
        decisions = None
        if event is Action.CRASH:
            self.crashes -= 1
            decisions = self._start(bounds)
        checker = StepChecker(self.me, self.agreement, self.log, self.durable_record_count)
        if event is Action.CRASH:
            checker.on_restart()
        elif event is Action.SYNC:
            self._sync(checker)
        elif isinstance(event, Action):
            self._perform_action(event, bounds, out)
        else:
            decisions = self._receive(event.sender or self.me, event.content, out)
        if decisions is not None:
            checker.on_learn(decisions.ready)
            out += decisions.writes
        self.agreement.start_leading(Moment(0, 0), FROZEN_INSTANT)
        self.agreement.propose(0, FROZEN_INSTANT, out)
        # A request that got no slot is withdrawn. It can be submitted again in any later state.
        self.agreement.proposer.forget(CLIENT_ID)
        self.agreement.proposer.submit_change(None)
        self._drop_counts.clear()  # statistics, which the core never reads
        if self.durable_record_count < len(self.log) and any(
            isinstance(e, Persist) and e.records for e in out
        ):
            self.is_disk_stalled = True
            self.log = self.log[: self.durable_record_count]
            self.deferred_messages = UnorderedTuple()
        for effect in out:
            self._execute(effect, checker)
        while not self.crashes and self.durable_record_count < len(self.log):
            self._sync(checker)
        facts = checker.finish(bounds)
        if not self.crashes:
            # No recovery will read the log again, so keep only what the invariants read.
            kept = [r for r in self.log if isinstance(r, IssuedRecord | AcceptedRecord)]
            self.log = (*kept, PromisedRecord(self.agreement.acceptor.promised))
            self.durable_record_count = len(self.log)
        return facts

    def _perform_action(self, action: Action, bounds: Bounds, out: list[Effect]) -> None:
        agreement, proposer = self.agreement, self.agreement.proposer
        all_nodes = bounds.nodes
        peers = [each for each in all_nodes if each != self.me]
        if action is Action.CAMPAIGN:
            self.campaign_count += 1
            out += agreement.campaign(BALLOT_ZERO, FROZEN_INSTANT)
        elif action is Action.SUBMIT:
            last = max([agreement.learner.decided_through, *proposer.in_flight])
            proposer.submit(CLIENT_ID, f"{proposer.ballot} after {last}".encode())
        elif action is Action.CHANGE:
            proposer.submit_change(Change(bounds.next_configuration))
        elif action is Action.RESEND:
            out += agreement.resend(FROZEN_INSTANT)
        elif action is Action.RECONNECT:
            out += [effect for peer in peers for effect in agreement.resend_to(peer)]
        else:
            through = agreement.learner.decided_through
            if proposer.leading and through:
                out += [Send(p.node, Heartbeat(0, proposer.ballot, True, through)) for p in peers]
            for after in range(bounds.slots):
                if values := agreement.decided_values_after(after):
                    out += [Send(p.node, Decided(after + 1, values, through)) for p in all_nodes]

    def _receive(self, sender: Voter, message: object, out: list[Effect]) -> Decisions | None:
        agreement = self.agreement
        match message:
            case Prepare():
                agreement.on_prepare(sender, message, BALLOT_ZERO, FROZEN_INSTANT.wall, out)
                self._stop_if_preempted()
                return None
            case Promise():
                return agreement.on_promise(sender, message, PROMISE_ARRIVAL_INSTANT)
            case Accept():
                if not agreement.on_accept(sender, message, BALLOT_ZERO, out):
                    return None
                self._stop_if_preempted()
                return agreement.on_watermark(message.ballot, message.decided_through)
            case Accepted():
                return agreement.on_accepted(sender, message)
            case Heartbeat():
                return agreement.on_watermark(message.ballot, message.decided_through)
            case Decided():
                return agreement.on_decided(message)
        raise NotImplementedError(f"the model checker cannot deliver {message}")

    def _stop_if_preempted(self) -> None:
        if self.agreement.proposer.is_preempted_by(self.agreement.acceptor.promised):
            self.agreement.stop()

    def _execute(self, effect: Effect, checker: StepChecker) -> None:
        if isinstance(effect, Persist):
            for record in effect.records:
                checker.on_append(record)
            if self.is_disk_stalled:
                return
            self.log += effect.records
            deferred_sends = [(len(self.log), voter(send.to), send.message) for send in effect.then]
            self.deferred_messages = UnorderedTuple((*self.deferred_messages, *deferred_sends))
            self._send_deferred_messages(checker)
        elif not isinstance(effect, Send):
            raise NotImplementedError(f"the model checker cannot execute {effect}")
        elif not isinstance(effect.message, Nack):  # only leader election reads a Nack
            checker.on_send(voter(effect.to), effect.message)

    def _sync(self, checker: StepChecker) -> None:
        """Make one more record durable, so that a crash can keep any prefix of the log."""
        self.durable_record_count += 1
        checker.on_sync(self.log[self.durable_record_count - 1])
        self._send_deferred_messages(checker)

    def _send_deferred_messages(self, checker: StepChecker) -> None:
        for required, to, message in self.deferred_messages:
            if required <= self.durable_record_count:
                checker.on_send(to, message)
        self.deferred_messages = UnorderedTuple(
            each for each in self.deferred_messages if each[0] > self.durable_record_count
        )
