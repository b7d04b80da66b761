"""Read and watch handling for one replica.

``ReadHandler`` serves a read once the local state satisfies its consistency level:

- A local read is served at once, and a session read once slot ``at_least`` is applied.
- A linearizable read waits for the leader's read barrier (ReadIndex). See ``barrier``.
- A bounded-staleness or follower read waits until the state is known to be fresh enough. See
  ``staleness``.

Watches are polled after slots are applied. ``queries`` runs both.
"""

from __future__ import annotations

from collections.abc import Callable

from paxos.core.config import FEATURE_FOLLOWER_READS
from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.consensus.elector import Elector
from paxos.core.effects import Effect, Send
from paxos.core.events import ReadsRequested, WatchCancelled, WatchRequested
from paxos.core.ids import ClientId, Instant, NodeId, Slot, Voter
from paxos.core.limits import Timing
from paxos.core.messages import (
    KEEPALIVE,
    BarrierAnswer,
    BarrierRequest,
    FreshRead,
    Level,
    Read,
)
from paxos.core.serving.client_connections import ClientRouting
from paxos.core.serving.executor import Executor
from paxos.core.serving.reads.barrier import ReadBarrier, RemoteBarrierRequest
from paxos.core.serving.reads.queries import QueryRunner
from paxos.core.serving.reads.staleness import StalenessTracker, TimedRead, with_arrival_time
from paxos.core.serving.snapshots.coordinator import SnapshotCoordinator


class ReadHandler:
    """The reads and watches of one replica's clients.

    Args:
        me: This node.
        agreement: Provides the ballots, the decided prefix and the configurations.
        elector: Provides the leader, and numbers the heartbeats.
        executor: Runs queries and watches.
        snapshots: Provides the digests for heartbeats.
        clients: Holds the pending watches, and the reads that wait for a slot.
        is_executor: Whether this node runs state machines.
        timing: Timeouts and intervals.
        send_heartbeats: Sends the next heartbeat to all members.
        redirect: Redirects clients to the presumed leader.

    Attributes:
        barrier: The reads that wait for a quorum to confirm this node's leadership.
        staleness: The known staleness of the state, and the reads that wait for a fresher state.
        queries: Runs the reads and watches whose state is ready.
    """

    def __init__(
        self,
        me: Voter,
        agreement: Agreement,
        elector: Elector,
        executor: Executor,
        snapshots: SnapshotCoordinator,
        clients: ClientRouting,
        *,
        is_executor: bool,
        timing: Timing,
        send_heartbeats: Callable[[Instant, list[Effect]], None],
        redirect: Callable[[list[ClientId], Instant, list[Effect]], None],
    ) -> None:
        self._me = me
        self._agreement = agreement
        self._configurations = agreement.configurations
        self._acceptor = agreement.acceptor
        self._learner = agreement.learner
        self._proposer = agreement.proposer
        self._elector = elector
        self._executor = executor
        self._snapshots = snapshots
        self._clients = clients
        self._is_executor = is_executor
        self._send_heartbeats = send_heartbeats
        self._redirect = redirect
        self.barrier = ReadBarrier()
        self.staleness = StalenessTracker(elector.number, timing)
        self.queries = QueryRunner(executor, clients, lambda: self.staleness)
        self._serve_read, self._refuse = self.queries.serve, self.queries.refuse
        self._barrier_ballot = BALLOT_ZERO  # of the last barrier response that released reads

    # --- client requests ---

    def on_reads(self, event: ReadsRequested, now: Instant, out: list[Effect]) -> None:
        """Serve, queue, redirect or refuse each read, according to its consistency level."""
        clients_to_redirect: list[ClientId] = []
        for client, read in event.reads:
            uses_staleness_bound = type(read) is FreshRead and (
                self._has_follower_reads or self._proposer.can_confirm_reads
            )
            linearizable = read.level is Level.LINEARIZABLE and not uses_staleness_bound
            if linearizable and not self._proposer.can_confirm_reads:
                clients_to_redirect.append(client)
            elif not self._is_executor:
                self._redirect_or_refuse(client, read.number, now, out)
            elif isinstance(read, FreshRead):
                self._on_fresh_read(client, read, now, out)
            elif not linearizable and read == KEEPALIVE and not self._leader(now):
                self._refuse(client, read.number, b"this node knows no leader", out)
            elif not linearizable and self._is_fresh_enough(read):
                self._serve_read(client, read, out)
            elif not self._clients.admit_read(client):
                self._refuse(client, read.number, b"too many reads of this client wait", out)
            elif linearizable:
                self.barrier.add((client, read))
            else:
                self._clients.await_slot(read.at_least, client, read)
        self._redirect(clients_to_redirect, now, out)

    def _leader(self, now: Instant) -> NodeId:
        return self._me.node if self._proposer.can_confirm_reads else self._elector.leader(now).node

    def _is_fresh_enough(self, read: Read) -> bool:
        return read.level is Level.LOCAL or read.at_least <= self._executor.applied_through

    def _on_fresh_read(
        self, client: ClientId, read: FreshRead, now: Instant, out: list[Effect]
    ) -> None:
        """Serve a read from the local state once that state is known to be fresh enough."""
        applied = self._executor.applied_through
        timestamped_read = with_arrival_time(read, now)
        if self.staleness.is_fresh_enough(timestamped_read, applied) and read.at_least <= applied:
            self._serve_read(client, timestamped_read, out)
        elif self._clients.admit_read(client):
            self.staleness.wait(client, timestamped_read)
        else:
            self._refuse(client, read.number, b"too many reads of this client wait", out)

    def on_client_closed(self, client: ClientId) -> None:
        """Drop the deferred requests of a disconnected client, and its reads at a barrier."""
        self.queries.backpressure.forget(client)
        self.queries.cancel(client)
        self.barrier.forget(client)
        self.staleness.forget(client)

    # --- the read barrier, on the leader ---

    def begin_round(self, now: Instant, out: list[Effect]) -> None:
        """Send a heartbeat that confirms leadership for all reads that are waiting."""
        if not self._proposer.may_read(self._learner.decided_through):
            return  # an earlier ballot may have chosen values that are not yet known here
        through = self._learner.decided_through
        heartbeats = None
        if self._proposer.leading:
            heartbeats = self._elector.send_quorum_heartbeat(
                self._proposer.ballot,
                through,
                now,
                snapshot=self._snapshots.digest,
                results=self._snapshots.results,
            )
        if heartbeats is None:
            self._send_heartbeats(now, out)
        else:
            out.extend(heartbeats)
        self.barrier.begin(self._elector.number, self._agreement.barrier_slot)
        self.confirm(self._me, self._elector.number, now, out)

    def confirm(self, voter: Voter, number: int, now: Instant, out: list[Effect]) -> None:
        """Count a voter's confirmation of heartbeat ``number``. With a quorum, serve the reads."""
        live = self._configurations.live(self._learner.decided_through)
        required_slot, confirmed_reads = self.barrier.confirm(voter, number, live)
        if not confirmed_reads:
            return
        self._elector.on_reads_confirmed(now)
        for each in confirmed_reads:
            if isinstance(each, RemoteBarrierRequest):
                out.append(self._barrier_response(each, required_slot))
            else:
                self._clients.await_slot(required_slot, *each)
        self.serve_ready_reads(out)
        if self.barrier.needs_round:
            self.begin_round(now, out)

    def on_barrier_request(self, sender: Voter, m: BarrierRequest, out: list[Effect]) -> None:
        """Respond to a barrier request, or queue it for the next round.

        The caller must have checked that this node can confirm reads, and that ``m.promised`` does
        not preempt its ballot.
        """
        request = RemoteBarrierRequest(sender.node, m.number)
        through = self._learner.decided_through
        if self._proposer.may_read(through) and all(
            # The sender read its promised ballot after it recorded the request time, so that
            # promise confirms this node's leadership for this request. It does not do so for other
            # reads, which may have arrived later.
            configuration.quorums.is_phase2({self._me, sender})
            for configuration in self._configurations.live(through)
        ):
            out.append(self._barrier_response(request, self._agreement.barrier_slot))
        else:
            self.barrier.add_remote_request(request)

    def _barrier_response(self, request: RemoteBarrierRequest, slot: Slot) -> Send:
        ballot, through = self._proposer.ballot, self._learner.decided_through
        slots = (slot,) if slot <= through else (through, slot)
        return Send(request.node, BarrierAnswer(request.number, ballot, *slots))

    def abandon(self) -> list[ClientId]:
        """Reset the barrier after losing leadership, and return the clients to redirect."""
        clients = [client for client, _ in self.barrier.abandon()]
        for client in clients:
            self._clients.release_read(client)
        return clients

    # --- follower reads ---

    def request_barrier(self, now: Instant, out: list[Effect]) -> None:
        """Request a read barrier from the leader, which may be this node.

        If no leader can provide one in time, refuse or redirect the waiting reads.
        """
        leader = self._leader(now)
        may_request_barrier = leader == self._me.node or self._has_follower_reads
        if leader and may_request_barrier and not self.staleness.has_overdue_read(now):
            promised, overlap = self._acceptor.promised, self.barrier.allows_overlap
            out.extend(self.staleness.request_barrier(leader, promised, now, overlap))
            return
        problem = self.staleness.describe_failure(leader, now, self._executor.applied_through)
        reason = f"n{self._me.node} {problem}".encode()
        for client, read in self.staleness.abandon():
            self._clients.release_read(client)
            if may_request_barrier:
                self._refuse(client, read.number, reason, out)
            else:
                self._redirect([client], now, out)

    def on_barrier_response(self, m: BarrierAnswer, out: list[Effect]) -> None:
        """Serve the reads that waited for this response, once its slot is applied."""
        slot = max(m.decided_through, m.shared_through)
        reads = self.staleness.on_response(m.number, slot)
        if reads and m.ballot != self._barrier_ballot:
            # The previous leader's barrier may name a slot that was lost, and that an idle cluster
            # does not fill. This barrier was requested later, so it is valid for those reads too.
            self._barrier_ballot = m.ballot
            reads += self._clients.take_waiting_reads(TimedRead)
        for client, read in reads:
            self._clients.await_slot(max(slot, read.at_least), client, read)
        self.serve_ready_reads(out)

    @property
    def _has_follower_reads(self) -> bool:
        return self._configurations.latest.feature >= FEATURE_FOLLOWER_READS

    # --- watches ---

    def on_watch(self, event: WatchRequested, now: Instant, out: list[Effect]) -> None:
        """Register a watch and poll it once."""
        client, watch = event.client, event.watch
        if not self._is_executor:
            self._redirect_or_refuse(client, watch.number, now, out)
        elif self._clients.add_watch(client, watch):
            self.queries.poll_watch(client, watch, True, out)
        else:
            self._refuse(client, watch.number, b"too many watches of this client wait", out)

    def on_watch_cancelled(self, event: WatchCancelled, now: Instant, out: list[Effect]) -> None:
        """Drop a watch or a read."""
        self._clients.drop_watch(event.client, event.number)
        self.queries.backpressure.cancel(event.client, event.number)
        self.queries.cancel(event.client, event.number)
        self._clients.cancel_read(event.client, event.number)

    # --- responses ---

    def serve_ready_reads(self, out: list[Effect]) -> None:
        """Serve the waiting reads whose required slot is applied."""
        for client, read in self._clients.take_ready_reads(self._executor.applied_through):
            self._serve_read(client, read, out)

    def _redirect_or_refuse(
        self, client: ClientId, number: int, now: Instant, out: list[Effect]
    ) -> None:
        """Handle a read or watch on a node that runs no state machines.

        Redirect the client to the leader, or refuse the request if this node is the leader.
        """
        if self._proposer.leading:
            self._refuse(client, number, b"this node runs no state machine", out)
        else:
            self._redirect([client], now, out)
