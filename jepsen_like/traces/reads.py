"""The observer of linearizable reads and read barriers.

A replica does not show when a round begins. So a round begins here for every waiting read after
each step of the leader, if the specification allows it. When the leader responds, one of those
rounds must be able to end, with the confirmations that the leader has received.

A ``BarrierRequest`` is a read of its own, because ``max_age`` relies on the response. It also
carries the linearizable reads that were waiting at the follower when it was sent.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

from jepsen_like.traces.log import LogObserver, Process
from jepsen_like.traces.multipaxos_spec import Specification
from jepsen_like.traces.relation import Refused
from jepsen_like.traces.witnesses import first_allowed, subsets
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.effects import Effect, Reply, Send
from paxos.core.events import ClientGone, Event, ReadsRequested, Received, WatchCancelled
from paxos.core.ids import ClientId, NodeId, Slot, Voter
from paxos.core.messages import (
    BarrierAnswer,
    BarrierRequest,
    FreshRead,
    Heartbeat,
    HeartbeatAnswer,
    Level,
    ReadAnswer,
    Status,
)


class _Round(NamedTuple):
    ballot: Ballot
    through: Slot
    required: Slot


@dataclass(slots=True, eq=False)
class _Request:
    """The reads for which a leader owes one barrier.

    Attributes:
        rounds: The rounds that have begun for them.
        confirmers: The nodes whose confirmation may have reached the leader.
        slot: The lowest barrier that they have got.
        copies: How many copies of a ``BarrierRequest`` are unanswered.
    """

    reads: list[int]
    rounds: list[_Round] = field(default_factory=list)
    confirmers: set[Voter] = field(default_factory=set)
    slot: Slot | None = None
    copies: int = 0


@dataclass(slots=True)
class _Reads:
    """The reads of one process.

    Attributes:
        leader_reads: Its clients' reads that need a round of its own.
        follower_reads: Those that need a ``BarrierAnswer``, even if this node leads.
        remote: The barrier requests that it has received, in the order of their arrival.
        waiting: The requests for which it may still begin or end a round.
    """

    leader_reads: dict[tuple[ClientId, int], _Request] = field(default_factory=dict)
    follower_reads: dict[tuple[ClientId, int], int] = field(default_factory=dict)
    remote: dict[tuple[NodeId, int], _Request] = field(default_factory=dict)
    waiting: dict[_Request, NodeId] = field(default_factory=dict)  # with the sender, or 0


class ReadObserver:
    """Takes the actions of ``spec/multipaxos.ivy`` that concern reads."""

    def __init__(self, log: LogObserver) -> None:
        self._log, self._spec = log, log.spec
        self._numbers = count()
        self._nodes: dict[NodeId, _Reads] = {}
        # The reads of each BarrierRequest, and its sender's durable promise at that time.
        self._sent_requests: dict[tuple[Voter, int], tuple[list[int], Ballot]] = {}
        # The requests that each HeartbeatAnswer may confirm, by sender, recipient and number.
        self._sent_answers: dict[tuple[Voter, NodeId, int], list[_Request]] = {}

    def on_start(self, me: Voter) -> None:
        """Forget the reads of a node's previous process."""
        self._nodes[me.node] = _Reads()

    def _arrive(self) -> int:
        self._spec.read_arrives(read := next(self._numbers))
        return read

    # --- events ---

    def on_event(self, process: Process, event: Event) -> None:
        """Observe an event, once its decisions are known. Its effects come later."""
        reads = self._nodes[process.me.node]
        if type(event) is Received:
            if type(event.message) is HeartbeatAnswer:
                answer = (event.sender, process.me.node, event.message.number)
                for request in self._sent_answers.get(answer, ()):
                    request.confirmers.add(event.sender)
            elif type(event.message) is BarrierRequest:
                self._on_barrier_request(process, event.sender, event.message.number)
        elif type(event) is ReadsRequested:
            self._on_reads(reads, event)
        elif type(event) is WatchCancelled:  # it cancels a read too
            self._take_read(reads, (event.client, event.number))
        elif type(event) is ClientGone:
            for key in [*reads.leader_reads, *reads.follower_reads]:
                if key[0] == event.client:
                    self._take_read(reads, key)
        if reads.waiting:
            self._step_rounds(process, reads)

    def _on_reads(self, reads: _Reads, event: ReadsRequested) -> None:
        for client, read in event.reads:
            key = (client, read.number)
            if isinstance(read, FreshRead):
                if not read.max_age and key not in reads.follower_reads:
                    reads.follower_reads[key] = self._arrive()
            elif read.level is Level.LINEARIZABLE and key not in reads.leader_reads:
                request = reads.leader_reads[key] = _Request([self._arrive()])
                reads.waiting[request] = 0

    def _take_read(self, reads: _Reads, key: tuple[ClientId, int]) -> _Request | int | None:
        if (request := reads.leader_reads.pop(key, None)) is None:
            return reads.follower_reads.pop(key, None)
        reads.waiting.pop(request, None)
        return request

    def _on_barrier_request(self, process: Process, sender: Voter, number: int) -> None:
        reads, proposer = self._nodes[process.me.node], process.replica.proposer
        if not proposer.can_confirm_reads:
            return
        numbers, promised = self._sent_requests[sender, number]
        request = reads.remote.setdefault((sender.node, number), _Request(numbers))
        request.copies += 1
        reads.waiting.pop(request, None)
        reads.waiting[request] = sender.node
        request.confirmers.add(sender)
        # The request was a confirmation when it was sent, but only now is its ballot known. So that
        # step is taken in the sender's state of that time.
        past = Specification(self._log.model)
        past.promise(sender, promised)
        with suppress(Refused):
            for read in numbers:
                past.read_arrives(read)
                past.confirm(sender, proposer.ballot, read)
        self._spec.confirmed.change((), sorted(past.confirmed))

    # --- rounds ---

    def _step_rounds(self, process: Process, reads: _Reads) -> None:
        proposer = process.replica.proposer
        if not proposer.can_confirm_reads:
            reads.waiting.clear()
            return
        ballot, through = proposer.ballot, process.through
        now = _Round(ballot, through, max(through, self._log.last_shared.get(ballot, 0)))
        for request in reads.waiting:
            if now not in request.rounds[-1:]:
                with suppress(Refused):
                    self._begin(process, request, now)
            if not proposer.leading:  # a slot can be skipped only while it is the next one
                with suppress(Refused):
                    self._end(process, request, through)

    def _begin(self, process: Process, request: _Request, each: _Round) -> None:
        b, d, w = each

        def begin(q: frozenset[Voter]) -> None:
            for r in request.reads:
                self._spec.begin_round(process.me, b, r, d, w, q, d + 1, w + 1)

        first_allowed(begin, subsets(process.promises[b]))
        request.rounds.append(each)

    def _end(self, process: Process, request: _Request, slot: Slot) -> Slot:
        """Return a barrier of at most ``slot``, which the leader has given to these reads."""
        if request.slot is not None and request.slot <= slot:
            return request.slot
        may_skip = slot == process.through and not process.replica.proposer.leading
        rounds = [each for each in request.rounds if each.required <= slot or may_skip]
        if not rounds:  # let the specification say why no such round has begun
            rounds = [_Round(process.replica.proposer.ballot, process.through, slot)]
            self._begin(process, request, rounds[0])
        confirmers = {process.me, *request.confirmers}
        ended, _ = first_allowed(
            lambda each: self._end_round(process, request, *each, slot),
            ((each, q) for each in rounds for q in subsets(confirmers)),
        )
        request.slot = min(slot, ended.required)
        return request.slot

    def _end_round(
        self, process: Process, request: _Request, each: _Round, q: frozenset[Voter], slot: Slot
    ) -> None:
        me, now, (b, d, w) = process.me, process.through, each
        for r in request.reads:
            self._spec.end_round(me, b, r, d, w, q, now, d + 1, w + 1)
            if slot < w:
                self._spec.skip_slot(
                    me, b, r, d, w, now, now + 1, self._log.configuration_of(now + 1)
                )

    # --- effects ---

    def on_effects(self, process: Process, event: Event | None, effects: Iterable[Effect]) -> None:
        """Observe the confirmations, barriers and responses of a step."""
        for effect in effects:
            if type(effect) is Send:
                message = effect.message
                if type(message) is HeartbeatAnswer:
                    assert isinstance(event, Received)
                    assert isinstance(event.message, Heartbeat)
                    self._confirm(process.me, effect.to, event.message.ballot, message)
                elif type(message) is BarrierRequest:
                    self._request_barrier(process.me, message.number)
                elif type(message) is BarrierAnswer:
                    is_shortcut = type(event) is Received and type(event.message) is BarrierRequest
                    self._give_barrier(process, effect.to, message, is_shortcut)
            elif type(effect) is Reply and isinstance(effect.message, ReadAnswer):
                self._serve(process, effect.client, effect.message)

    def _confirm(self, me: Voter, leader: NodeId, ballot: Ballot, m: HeartbeatAnswer) -> None:
        requests = list(self._nodes[leader].waiting)
        if not requests or ballot == BALLOT_ZERO:
            return
        self._sent_answers.setdefault((me, leader, m.number), []).extend(requests)
        for read in (read for request in requests for read in request.reads):
            if m.missing_slot:
                self._spec.report_missing(me, ballot, m.missing_slot, read)
            with suppress(Refused):  # the node answers even if it has promised a higher ballot
                self._spec.confirm(me, ballot, read)

    def _request_barrier(self, me: Voter, number: int) -> None:
        reads = [self._arrive(), *self._nodes[me.node].follower_reads.values()]
        self._sent_requests[me, number] = reads, self._log.promised.get(me, BALLOT_ZERO)

    def _give_barrier(
        self, process: Process, to: NodeId, m: BarrierAnswer, is_shortcut: bool
    ) -> None:
        reads = self._nodes[process.me.node]
        request = reads.remote[to, m.number]
        self._end(process, request, max(m.decided_through, m.shared_through))
        request.copies -= 1
        if request not in reads.waiting or request.copies > 0:
            return
        # Rounds end in order, so the earlier requests of that node are done too. But a shortcut
        # overtakes the rounds in flight, which still collect confirmations and give their barriers.
        for each, sender in [(request, to)] if is_shortcut else list(reads.waiting.items()):
            if sender == to:
                del reads.waiting[each]
            if each is request:
                break

    def _serve(self, process: Process, client: ClientId, m: ReadAnswer) -> None:
        taken = self._take_read(self._nodes[process.me.node], (client, m.number))
        if taken is None or m.status == Status.REFUSED:
            return
        if isinstance(taken, _Request):
            read, slot = taken.reads[0], self._end(process, taken, m.slot)
        else:
            barriers = [slot for _, slot in self._spec.barrier.select((0,), taken)]
            read, slot = taken, min(barriers, default=0)
        self._spec.serve(process.me, read, process.through, slot, m.slot)
