"""One linearizable read, run through the production ``ReadHandler`` of every node.

This module contains no read rule. It passes each message to ``ReadHandler`` as ``Replica`` does,
and has stubs for the elector, which numbers the heartbeats, and for the executor.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, NamedTuple

from jepsen_like.explore.bounds import voter
from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import Ballot
from paxos.core.effects import Effect, Reply, Send
from paxos.core.events import ReadsRequested
from paxos.core.ids import ClientId, Instant, Slot, Voter
from paxos.core.limits import DEFAULT_LIMITS, DEFAULT_TIMING
from paxos.core.messages import (
    BarrierAnswer,
    BarrierRequest,
    FreshRead,
    Heartbeat,
    HeartbeatAnswer,
    Level,
    Read,
    ReadAnswer,
    Status,
)
from paxos.core.serving.client_connections import ClientRouting
from paxos.core.serving.confirmation.gate import ResponseGate
from paxos.core.serving.reads.handler import ReadHandler

# The clock is frozen, so no barrier request is retransmitted and no read times out.
_NOW = Instant(1.0, 0)


class Reader(NamedTuple):
    """The node that receives a read, and whether the read is a follower read (``FreshRead``)."""

    node: Voter
    is_follower_read: bool

    def __str__(self) -> str:
        return f"{'follower read' if self.is_follower_read else 'read'} at {self.node}"


class _ElectorStub:
    """An elector that always reports one leader, and sends each heartbeat to all nodes."""

    def __init__(self, ballot: Ballot, peers: list[Voter]) -> None:
        self.number = 0
        self._ballot = ballot
        self._peers = peers

    def leader(self, now: Instant) -> Ballot:
        return self._ballot

    def send_quorum_heartbeat(
        self, ballot: Ballot, decided_through: Slot, now: Instant, **digests: object
    ) -> list[Send]:
        self.number += 1
        heartbeat = Heartbeat(self.number, ballot, True, decided_through)
        return [Send(peer.node, heartbeat) for peer in self._peers]

    def on_reads_confirmed(self, now: Instant) -> None:
        pass


class _ReadNode:
    """The read path of one node."""

    def __init__(self, me: Voter, agreement: Agreement, elector: _ElectorStub) -> None:
        self._me = me
        self._elector: Any = elector
        self._clients = ClientRouting(DEFAULT_LIMITS)
        self._executor: Any = SimpleNamespace(
            applied_through=0,
            acl=SimpleNamespace(version=0, grants=()),
            can_copy=lambda _: False,
            query=lambda *_: (Status.DONE, b""),
        )
        self._attach(agreement)

    def _attach(self, agreement: Agreement) -> None:
        self._agreement = agreement
        self._executor.applied_through = agreement.learner.decided_through
        snapshots: Any = SimpleNamespace(digest=None, results=None)
        self.handler = ReadHandler(
            self._me,
            agreement,
            self._elector,
            self._executor,
            snapshots,
            self._clients,
            gate=ResponseGate(DEFAULT_LIMITS.pending_bytes_max),
            is_executor=True,
            timing=DEFAULT_TIMING,
            send_heartbeats=self._send_heartbeats,
            redirect=lambda *_: None,
        )

    def _send_heartbeats(self, now: Instant, out: list[Effect]) -> None:
        ballot, through = self._agreement.proposer.ballot, self._agreement.learner.decided_through
        out.extend(self._elector.send_quorum_heartbeat(ballot, through, now))

    def advance_to(self, agreement: Agreement) -> None:
        """Continue with a later consensus state, and keep the reads in flight."""
        previous = self.handler
        self._attach(agreement)
        self.handler.barrier, self.handler.staleness = previous.barrier, previous.staleness

    def apply_through(self, slot: Slot) -> list[Effect]:
        out: list[Effect] = []
        self._executor.applied_through = max(self._executor.applied_through, slot)
        self.handler.serve_ready_reads(out)
        return out

    def receive(self, sender: Voter, m: object) -> list[Effect]:
        out: list[Effect] = []
        handler, proposer = self.handler, self._agreement.proposer
        match m:
            case ReadsRequested():
                handler.on_reads(m, _NOW, out)
            case Heartbeat():
                promised = self._agreement.acceptor.promised
                response = HeartbeatAnswer(m.number, promised, m.ballot, True, 0, 0)
                response.missing_slot = handler.missing_slot(m)
                out.append(Send(sender.node, response))
            case HeartbeatAnswer() | BarrierRequest() if (
                not proposer.can_confirm_reads or proposer.is_preempted_by(m.promised)
            ):
                pass  # treated as lost: a leader that steps down instead serves fewer reads
            case HeartbeatAnswer():
                handler.on_heartbeat_response(sender, m, _NOW, out)
            case BarrierRequest():
                handler.on_barrier_request(sender, m, out)
            case BarrierAnswer():
                handler.on_barrier_response(m, out)
            case _:
                raise NotImplementedError(f"the model checker cannot deliver {m}")
        if proposer.can_confirm_reads and handler.barrier.needs_round:
            handler.begin_round(_NOW, out)
        if handler.staleness.needs_barrier:
            handler.request_barrier(_NOW, out)
        return out


class ReadRun:
    """The read paths of all nodes, and the messages in flight between them.

    Args:
        agreements: The consensus state of each node. It is never modified.
        ballot: The ballot of the node that all take for the leader.
        allows_overlap: Whether rounds and barrier requests may overlap.

    Attributes:
        in_flight: The messages that were sent and not yet delivered, each with its sender.
    """

    def __init__(
        self, agreements: Mapping[Voter, Agreement], ballot: Ballot, allows_overlap: bool
    ) -> None:
        self.in_flight: list[tuple[Voter, Send]] = []
        self._served_slots: dict[ClientId, Slot] = {}
        self._nodes: dict[Voter, _ReadNode] = {}
        for me, agreement in agreements.items():
            elector = _ElectorStub(ballot, [each for each in agreements if each != me])
            self._nodes[me] = _ReadNode(me, agreement, elector)
            self._nodes[me].handler.barrier.allows_overlap = allows_overlap

    def advance_to(self, agreements: Mapping[Voter, Agreement]) -> None:
        """Continue with later consensus states."""
        for me, agreement in agreements.items():
            self._nodes[me].advance_to(agreement)

    def start_read(self, client: ClientId, reader: Reader) -> None:
        """Let a client's only read arrive."""
        fields = (1, Level.LINEARIZABLE, "", b"", 0)
        read = FreshRead(*fields, 0) if reader.is_follower_read else Read(*fields)
        event = ReadsRequested([(client, read)])
        self._execute(reader.node, self._nodes[reader.node].receive(reader.node, event))

    def deliver(self) -> None:
        """Deliver the messages in flight, oldest first, but not the ones that they cause."""
        messages, self.in_flight = self.in_flight, []
        for sender, send in messages:
            self._execute(voter(send.to), self._nodes[voter(send.to)].receive(sender, send.message))

    def served_slot(self, client: ClientId, node: Voter, slots: Slot) -> Slot | None:
        """Let ``node`` apply up to ``slots`` slots. Return where it serves the read, if it does."""
        for slot in range(1, slots + 1):
            self._execute(node, self._nodes[node].apply_through(slot))
        return self._served_slots.get(client)

    def _execute(self, node: Voter, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Send):
                self.in_flight.append((node, effect))
            elif not (isinstance(effect, Reply) and isinstance(effect.message, ReadAnswer)):
                raise NotImplementedError(f"the model checker cannot execute {effect}")
            elif effect.message.status == Status.DONE:
                self._served_slots[effect.client] = effect.message.slot
