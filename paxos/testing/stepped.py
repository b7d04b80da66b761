"""A manually stepped cluster, for tests that need one exact schedule.

It runs the production ``Replica``. Each message waits until the test delivers, drops or duplicates
it. Each node has an in-memory log whose writes become durable immediately, or when the test syncs
them. Time advances only when the test moves the clock.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from paxos.codec import encode_sender, encode_submission, read_submission, unpack_batch
from paxos.codec.snapshot import encode, read
from paxos.core.config import Configuration, Configurations, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, Record, replay
from paxos.core.effects import (
    Compact,
    Effect,
    Persist,
    SaveSnapshot,
    Send,
    ServeSnapshot,
    StoreChunk,
)
from paxos.core.events import (
    AdminRequested,
    ClientProved,
    DeadlinePassed,
    Event,
    Received,
    SnapshotFetched,
    SnapshotSaved,
    SnapshotSpoilt,
    Submitted,
)
from paxos.core.ids import ClientId, Instant, NodeId, SessionId, Slot, Voter
from paxos.core.limits import Limits, Timing
from paxos.core.messages import (
    AdminAnswer,
    AdminMessage,
    ClientAnswer,
    OpenSession,
    PeerMessage,
    SessionOpened,
    SnapshotChunk,
    SnapshotName,
    Submit,
)
from paxos.core.replica import ALL_ROLES, Replica, Role
from paxos.core.serving.confirmation.coordinator import NO_USER_MACHINES, ConfirmationSetup
from paxos.core.snapshot import Snapshot
from paxos.core.state_machine import StateMachine
from paxos.core.step_order import StepOrder
from paxos.upgrade.executor import OldExecutor

Machines = Mapping[str, StateMachine]


class InFlightMessage(NamedTuple):
    """A message in flight."""

    source: NodeId
    target: NodeId
    message: PeerMessage


MessageFilter = Callable[[InFlightMessage], bool]
"""A predicate that selects messages."""


WITNESS_ROLES = frozenset({Role.ACCEPTOR})


def match_all(_: InFlightMessage) -> bool:
    """Select every message."""
    return True


class SteppedCluster:
    """A set of nodes, their disks and the messages in flight between them.

    Args:
        voters: The node IDs of the acceptors.
        others: The IDs and roles of additional nodes.
        machines: Creates one node's state machines.
        voter_roles: The roles of the voters.
        quorums: The phase-1 and phase-2 quorum sizes. Defaults to majorities.
        initial_configuration: The initial configuration. Overrides ``voters`` and ``quorums``.
        alpha: See ``Configurations``.
        limits: See ``Limits``.
        timing: See ``Timing``.
        seed: The seed for all nodes' random number generators.
    """

    def __init__(
        self,
        voters: Iterable[NodeId] = (1, 2, 3),
        others: Mapping[NodeId, frozenset[Role]] | None = None,
        machines: Callable[[], Machines] = dict,
        *,
        voter_roles: frozenset[Role] = ALL_ROLES,
        quorums: tuple[int, int] | None = None,
        initial_configuration: Configuration | None = None,
        alpha: int = 16,
        limits: Limits | None = None,
        timing: Timing | None = None,
        seed: int = 0,
    ) -> None:
        if initial_configuration is None:
            voter_set = frozenset(Voter(node, 100 + node) for node in voters)
            majority = Quorums.majority(voter_set)
            quorum_system = majority if quorums is None else Quorums(voter_set, *quorums)
            initial_configuration = Configuration(1, quorum_system)
        self.initial_configuration = initial_configuration
        self.alpha = alpha
        self.voters = initial_configuration.voters
        self.identity = {voter.node: voter for voter in initial_configuration.everyone}
        self.roles = {member.node: voter_roles for member in initial_configuration.members}
        for member in initial_configuration.members:
            if member.part is Part.WITNESS:
                self.roles[member.node] = WITNESS_ROLES
        for node, roles in (others or {}).items():
            self.identity[node] = Voter(node, 100 + node)
            self.roles[node] = roles
        self._machines = machines
        self._limits = limits or Limits()
        self._timing = timing or Timing()
        self._rng = random.Random(seed)
        self.now = Instant(0.0, 1_000_000)
        self.log: dict[NodeId, list[Record]] = {node: [] for node in self.identity}
        self.unsynced_writes: dict[NodeId, list[Persist]] = {node: [] for node in self.identity}
        self.sync_paused_nodes: set[NodeId] = set()
        # one durable snapshot per node
        self.snapshots: dict[NodeId, tuple[SnapshotName, bytes]] = {}
        self.compacted_through: dict[NodeId, Slot] = {}
        self.partial_snapshots: dict[NodeId, bytes] = {}
        # Slots lost to corruption.
        self.corrupt_slots: dict[NodeId, tuple[tuple[Slot, Slot], ...]] = {}
        self._pending_events: list[tuple[NodeId, Event]] = []  # pending snapshot completion events
        self.messages: list[InFlightMessage] = []
        self.replies: list[tuple[NodeId, ClientId, ClientAnswer]] = []
        self.replicas: dict[NodeId, Replica] = {}
        self._nodes: dict[NodeId, _Node] = {}  # each node's event loop
        for node in self.identity:
            self.start(node)

    # --- nodes ---

    def start(self, node: NodeId) -> Replica:
        """Start a node, or restart it from its durable state."""
        self.unsynced_writes[node].clear()
        self.partial_snapshots.pop(node, None)
        roles = self.roles[node]
        stored = self.snapshots.get(node)
        self.replicas[node] = Replica(
            self.identity[node],
            Configurations(self.initial_configuration, self.alpha),
            replay(
                self.log[node],
                None if stored is None else (stored[0], _decode_snapshot(stored[1])),
                self.compacted_through.get(node, 0),
                self.corrupt_slots.get(node, ()),
            ),
            self._machines() if Role.EXECUTOR in roles else {},
            random.Random(self._rng.getrandbits(64)),
            unpack_batch,
            self.now,
            limits=self._limits,
            timing=self._timing,
            roles=roles,
            confirmation=self._confirmation_setup(node),
            executor_class=OldExecutor,
        )
        self._nodes[node] = _Node(self, node)
        return self.replicas[node]

    def _confirmation_setup(self, node: NodeId) -> ConfirmationSetup:
        return NO_USER_MACHINES

    def stop(self, node: NodeId) -> None:
        """Stop a node, dropping its unsynced writes and the messages in flight to it."""
        del self.replicas[node]
        self.unsynced_writes[node].clear()
        self.drop(lambda in_flight: in_flight.target == node)

    def join(self, node: NodeId, roles: frozenset[Role] = ALL_ROLES) -> Voter:
        """Create and start a node that is not in the initial configuration."""
        self.identity[node] = Voter(node, 100 + node)
        self.roles[node] = roles
        self.log[node], self.unsynced_writes[node] = [], []
        self.start(node)
        return self.identity[node]

    def wipe(self, node: NodeId) -> None:
        """Stop a node and erase its disk. Messages that it sent may still be delivered."""
        if node in self.replicas:
            self.stop(node)
        for table in (self.log, self.unsynced_writes, self.snapshots, self.compacted_through):
            table.pop(node, None)

    def configuration(self, node: NodeId) -> Configuration:
        """Return the latest configuration that a node knows to be decided."""
        latest = self.replicas[node].status(self.now).configuration
        assert latest is not None
        return latest

    def send_admin(self, node: NodeId, request: AdminMessage, client: ClientId = 77) -> None:
        """Deliver an administrative request to a node."""
        self.handle(node, AdminRequested(client, request))

    def admin_responses(self) -> list[AdminAnswer]:
        """Return all responses to administrative requests so far."""
        return [response for _, _, response in self.replies if isinstance(response, AdminAnswer)]

    def handle(self, node: NodeId, event: Event) -> None:
        """Run one event loop iteration for an event, then handle any snapshot completions."""
        self._nodes[node].process(event)
        while self._pending_events:
            target, pending = self._pending_events.pop(0)
            if target in self.replicas:
                self.handle(target, pending)

    def step_replica(self, node: NodeId, event: Event) -> list[Effect]:
        """Pass one event to a replica and return its effects.

        This method is also called for the messages that a replica sends to itself. Override it to
        observe events or effects.
        """
        return self.replicas[node].handle(event, self.now)

    def submit(self, node: NodeId, client: ClientId, message: Submit | OpenSession) -> None:
        """Deliver a client's submission to a node."""
        self.handle(node, Submitted([read_submission(client, encode_submission(message))]))

    def authenticate(
        self, node: NodeId, client: ClientId, name: str, *, has_admin_role: bool = True
    ) -> None:
        """Authenticate a client's connection to a node as ``name``."""
        self.handle(node, ClientProved(client, name, encode_sender(name), has_admin_role))

    def open_session(self, node: NodeId, client: ClientId) -> SessionId:
        """Open a session through a leader, delivering all messages. Return the session ID."""
        self.submit(node, client, OpenSession(1000 + client))
        self.settle()
        responses = [
            response for _, _, response in self.replies if isinstance(response, SessionOpened)
        ]
        return responses[-1].session

    # --- disks ---

    def pause_sync(self, node: NodeId) -> None:
        """Keep the node's writes unsynced until ``sync`` is called."""
        self.sync_paused_nodes.add(node)

    def sync(self, node: NodeId) -> None:
        """Make the node's writes durable, and send the messages that were waiting for them.

        This also cancels ``pause_sync``.
        """
        self.sync_paused_nodes.discard(node)
        self._nodes[node].flush_all()

    # --- messages ---

    def deliver(self, predicate: MessageFilter = match_all) -> int:
        """Deliver the queued messages that match ``predicate``, in order. Return the count."""
        selected = [entry for entry in self.messages if predicate(entry)]
        self.messages = [entry for entry in self.messages if not predicate(entry)]
        for source, target, message in selected:
            if target in self.replicas:
                self.handle(target, Received(self.identity[source], message))
        return len(selected)

    def drop(self, predicate: MessageFilter) -> int:
        """Drop the queued messages that match ``predicate``. Return the count."""
        before = len(self.messages)
        self.messages = [entry for entry in self.messages if not predicate(entry)]
        return before - len(self.messages)

    def settle(self, predicate: MessageFilter = match_all) -> None:
        """Deliver messages until none that match ``predicate`` remain."""
        while self.deliver(predicate):
            pass

    # --- time ---

    def advance(self, seconds: float) -> None:
        """Advance the clock, firing each node's deadlines in order. Delivers no messages."""
        end = self.now.monotonic + seconds
        while True:
            due = {n: r.next_deadline() for n, r in self.replicas.items()}
            node = min(due, key=lambda n: (due[n], n), default=None)
            if node is None or due[node] > end:
                break
            self._set_clock(max(due[node], self.now.monotonic))
            self.handle(node, DeadlinePassed())
        self._set_clock(end)

    def run(self, seconds: float, predicate: MessageFilter = match_all, step: float = 0.01) -> None:
        """Advance time in steps, delivering ``predicate`` messages and dropping the rest."""
        end = self.now.monotonic + seconds
        while self.now.monotonic < end:
            self.advance(step)
            self.settle(predicate)
            self.messages.clear()

    def leaders(self) -> list[NodeId]:
        """Return the nodes that currently consider themselves leader."""
        return [node for node, replica in self.replicas.items() if replica.proposer.leading]

    def _set_clock(self, monotonic: float) -> None:
        wall_time_us = 1_000_000 + int(monotonic * 1e6)
        self.now = Instant(monotonic, wall_time_us)

    def apply_snapshot_effect(
        self, node: NodeId, effect: SaveSnapshot | Compact | ServeSnapshot | StoreChunk
    ) -> None:
        """Perform a snapshot or compaction effect. Its writes are durable immediately."""
        if isinstance(effect, SaveSnapshot):
            data = b"".join(encode(effect.snapshot))
            name = SnapshotName(effect.snapshot.head.through, len(data), _digest(data))
            self.snapshots[node] = (name, data)
            self._pending_events.append((node, SnapshotSaved(name)))
        elif isinstance(effect, Compact):
            self.compacted_through[node] = effect.through
            self.log[node] = [
                record
                for record in self.log[node]
                if not isinstance(record, AcceptedRecord | DecidedRecord)
                or record.slot > effect.through
            ]
        elif isinstance(effect, ServeSnapshot):
            stored = self.snapshots.get(node)
            buffer = stored[1] if stored is not None and stored[0] == effect.name else b""
            piece = buffer[effect.offset : effect.offset + self._limits.snapshot_chunk_bytes]
            chunk = SnapshotChunk(effect.name, effect.offset, piece)
            self.messages.append(InFlightMessage(node, effect.to, chunk))
        else:
            self._store_chunk(node, effect)

    def _store_chunk(self, node: NodeId, chunk: StoreChunk) -> None:
        buffer = self.partial_snapshots.get(node, b"") if chunk.offset else b""
        if chunk.offset != len(buffer):
            return
        data = self.partial_snapshots[node] = buffer + chunk.data
        if len(data) < chunk.name.size:
            return
        del self.partial_snapshots[node]
        if _digest(data) != chunk.name.digest:
            self._pending_events.append((node, SnapshotSpoilt(chunk.name)))
            return
        self.snapshots[node] = (chunk.name, data)
        self._pending_events.append((node, SnapshotFetched(chunk.name, _decode_snapshot(data))))

    def make_durable(self, node: NodeId, persist: Persist) -> None:
        """Add records to a node's durable log, before the messages that await them are sent."""
        self.log[node].extend(persist.records)


class _Node(StepOrder):
    """A node from one start to its stop. Each event gets one production event loop iteration."""

    def __init__(self, cluster: SteppedCluster, node: NodeId) -> None:
        super().__init__(cluster.identity[node], cluster.now)
        self._cluster = cluster
        self._node = node
        self._inbox: list[Event] = []
        self._outbox: list[InFlightMessage] = []
        self._stage_write = cluster.unsynced_writes[node].append

    def process(self, event: Event) -> None:
        self._inbox.append(event)
        if self._run_iteration():
            self.flush_all()

    def flush_all(self) -> None:
        while self._send_and_write():
            pass

    def _step_replica(self, event: Event, now: Instant) -> list[Effect]:
        return self._cluster.step_replica(self._node, event)

    def _execute(self, now: Instant, early: bool) -> list[Effect]:
        return []  # ``Replica.handle`` has already applied everything

    def _write(self) -> list[Send]:
        """Write immediately, unless the test is holding this node's writes."""
        cluster, node = self._cluster, self._node
        if node in cluster.sync_paused_nodes:
            return []
        staged_writes = cluster.unsynced_writes[node]
        released: list[Send] = []
        while staged_writes:
            persist = staged_writes.pop(0)
            cluster.make_durable(node, persist)
            released += persist.then
        return released

    def _read_clocks(self) -> Instant:
        return self._cluster.now

    def _process_input(self) -> None:
        self._now = self._cluster.now
        events, self._inbox = self._inbox, []
        for event in events:
            self._handle(event)

    def _process_deadline(self) -> None:
        """Do nothing. The test fires deadlines with ``advance``."""

    def _buffer_message(self, send: Send) -> None:
        if send.to == self._node:
            self._loopback.append(send.message)
        else:
            self._outbox.append(InFlightMessage(self._node, send.to, send.message))

    def _buffer_response(self, client: ClientId, message: ClientAnswer) -> None:
        self._cluster.replies.append((self._node, client, message))

    def _flush(self) -> None:
        self._cluster.messages += self._outbox
        self._outbox.clear()

    def _run_snapshot_effect(
        self, effect: SaveSnapshot | Compact | ServeSnapshot | StoreChunk
    ) -> None:
        self._cluster.apply_snapshot_effect(self._node, effect)


def _digest(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=16).digest()


def _decode_snapshot(data: bytes) -> Snapshot:
    return read(len(data), lambda offset, length: data[offset : offset + length])
