"""Drives a node's write path in one process, without sockets, tasks or clocks.

Client and peer frames are encoded in advance, so that callers can measure the node alone. The clock
stops after the election, so there are no heartbeats or retransmissions. Snapshots and compaction
run as usual, with one snapshot chunk per event loop iteration.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count
from random import Random
from typing import Any, NamedTuple, NoReturn, cast

from benchmarks.support import minimal_store
from benchmarks.support.minimal_store import MinimalStore, put
from paxos import codec
from paxos.client.admin.discovery import node_status
from paxos.cluster import ALPHA
from paxos.codec import snapshot as snapshot_format
from paxos.core.config import FEATURE, Configuration, Configurations
from paxos.core.consensus.quorum import Quorums
from paxos.core.effects import SaveSnapshot
from paxos.core.events import SnapshotSaved
from paxos.core.ids import ClientId, Instant, NodeId, SessionId, Voter
from paxos.core.limits import DEFAULT_LIMITS, Limits
from paxos.core.messages import Accepted, OpenSession, Submit
from paxos.core.replica import Replica
from paxos.core.serving.policy import Policy
from paxos.core.snapshot import Snapshot
from paxos.core.state_machine import StateMachine
from paxos.net.poller import Poller
from paxos.runtime.disk.disk_space import RESERVE_INTERVAL_BYTES
from paxos.runtime.disk.recovery import recover
from paxos.runtime.disk.snapshots.store import EmitEvent
from paxos.runtime.disk.snapshots.tasks import SnapshotTasks
from paxos.runtime.network.connections import (
    ClientUp,
    ConnectionEvent,
    ConnectionManager,
    Member,
    PeerUp,
    ReceivedFrames,
)
from paxos.runtime.node import Node
from paxos.runtime.setup import NodeSetup
from paxos.storage.base import Identity, Storage
from paxos.storage.memory import MemoryStorage
from paxos.transport import Channel
from statemachines.edge_config.client import put_command
from statemachines.edge_config.machine import EdgeConfig

LEADER: NodeId = 1
VOTERS = tuple(Voter(node, 100 + node) for node in (1, 2, 3))
CONFIG = "config"
MINIMAL = minimal_store.MACHINE
MACHINES: Mapping[str, Callable[[], StateMachine]] = {CONFIG: EdgeConfig, MINIMAL: MinimalStore}
VALUE_BYTES = 64
OPENINGS_MAX = 100
"""Sessions opened in one slot."""


def identity(node: NodeId) -> Identity:
    """Return the identity of a node's data directory."""
    return Identity("00" * 16, node, VOTERS[node - 1].incarnation)


class Slot(NamedTuple):
    """The leader's input for one slot: submissions, then the followers' votes."""

    clients: Sequence[tuple[ClientId, bytes]]
    votes: Sequence[tuple[Voter, bytes]]


_NO_CHANNEL = cast("Channel", None)
"""A placeholder, because frames arrive without a channel."""


class _FakeConnections(ConnectionManager):
    """Connections without sockets. The caller supplies the input, and the output is recorded."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.events: list[ConnectionEvent] = []
        self.to_peers: dict[NodeId, list[bytes]] = {}
        self.to_clients: dict[ClientId, list[bytes]] = {}

    def update_members(self, *_: object, **__: object) -> None:
        """Do nothing: all peers are always connected."""

    def receive(self, channels: Iterable[Channel]) -> list[ReceivedFrames]:
        """Return the argument, which holds received frames in place of channels."""
        return list(cast("Iterable[ReceivedFrames]", channels))

    def take_events(self) -> list[ConnectionEvent]:
        events, self.events = self.events, []
        return events

    def send(self, to: NodeId, frames: Sequence[bytes]) -> bool:
        self.to_peers.setdefault(to, []).extend(frames)
        return True

    def reply(self, client: ClientId, frames: Sequence[bytes]) -> bool:
        self.to_clients.setdefault(client, []).extend(frames)
        return True


class _Snapshots(SnapshotTasks):
    """Saves one snapshot chunk per call of ``step``, without a task."""

    def __init__(
        self,
        setup: NodeSetup,
        connections: ConnectionManager,
        emit: EmitEvent,
        wake: Callable[[], None],
    ) -> None:
        node = setup.identity.node
        super().__init__(
            setup.storage,
            setup.options,
            setup.limits,
            node,
            connections,
            emit,
            wake,
            executor_factory=lambda: None,
            is_wanted=lambda _: True,
        )
        self._storage = setup.storage
        self._emit = emit
        self._steps: Iterator[SnapshotSaved | None] | None = None
        self.begun = 0

    @property
    def in_flight(self) -> bool:
        return self._steps is not None

    def save(self, effect: SaveSnapshot, *, is_temporary: bool) -> None:
        assert not is_temporary  # the driver takes no backup
        self.begun += 1
        self._steps = self._save(effect.snapshot)

    def step(self) -> None:
        if self._steps is not None:
            saved = next(self._steps)
            if saved is not None:
                self._steps = None
                self._emit(saved)

    def _save(self, snapshot: Snapshot) -> Iterator[SnapshotSaved | None]:
        writer = self._storage.begin_snapshot(snapshot.head.through)
        for piece in snapshot_format.encode(snapshot):
            writer.write(piece)
            yield None
        yield SnapshotSaved(writer.finish())


class _NullPoller(Poller):
    """A stub poller, because the caller drives the event loop."""

    def __init__(self) -> None:
        """Open nothing."""

    def wake(self, channel: Channel | None = None) -> None:
        """Do nothing: there is no waiter."""


class SteppedNode(Node):
    """A real node without tasks, sockets or clocks, which runs one iteration at a time.

    Args:
        node: The node ID, from 1 to 3.
        machine: A key of ``MACHINES``.
        storage: Storage that has not been loaded yet.
        limits: See ``Limits``.

    Attributes:
        now: The time on the node's clocks.
    """

    _connections: _FakeConnections
    _snapshots: _Snapshots

    def __init__(
        self, node: NodeId, machine: str, storage: Storage, limits: Limits = DEFAULT_LIMITS
    ) -> None:
        self.now = Instant(0.0, 1_700_000_000_000_000)
        initial = Configuration(1, Quorums.majority(VOTERS))
        setup = NodeSetup(
            identity(node),
            {voter.node: Member("", voter.incarnation) for voter in VOTERS},
            Configurations(initial, ALPHA),
            {machine: MACHINES[machine]()},
            storage,
            _no_transport,
            Random(node),
            limits,
            node_status=node_status,
        )
        super().__init__(setup, recover(storage, setup.identity), _NullPoller())
        self._connections.events += [
            PeerUp(each, FEATURE, has_same_code=True) for each in VOTERS if each != self._me
        ]
        storage.reserve()
        self._reserved_at = 0
        self._known_clients: set[ClientId] = set()

    def _make_connections(self, machines: Mapping[str, StateMachine]) -> _FakeConnections:
        return _FakeConnections(
            identity=self._setup.identity,
            boot_id=self._me.node,
            members=self._setup.members,
            poller=self._poller,
            transport_for=self._setup.transport_for,
            rng=self._setup.rng,
            options=self._setup.options,
            election_timeout_s=self._setup.timing.election_timeout_s,
        )

    def _make_snapshot_tasks(self) -> _Snapshots:
        return _Snapshots(self._setup, self._connections, self._queue_event, self._poller.wake)

    def _read_clocks(self) -> Instant:
        return self.now

    @property
    def replica(self) -> Replica:
        """The replica."""
        return self._replica

    @property
    def to_peers(self) -> dict[NodeId, list[bytes]]:
        """The frames sent in the last iteration, by node."""
        return self._connections.to_peers

    @property
    def to_clients(self) -> dict[ClientId, list[bytes]]:
        """The frames sent in the last iteration, by client."""
        return self._connections.to_clients

    @property
    def saving(self) -> bool:
        """Whether a snapshot is being made."""
        return self._snapshots.in_flight

    @property
    def snapshots(self) -> int:
        """The number of snapshots started."""
        return self._snapshots.begun

    def take(
        self,
        clients: Iterable[tuple[ClientId, bytes]] = (),
        peers: Iterable[tuple[Voter, bytes]] = (),
    ) -> None:
        """Run one iteration with frames that arrived together on separate connections."""
        connections = self._connections
        connections.to_peers, connections.to_clients = {}, {}
        arrived = [ReceivedFrames(_NO_CHANNEL, peer, [frame]) for peer, frame in peers]
        for client, frame in clients:
            arrived.append(ReceivedFrames(_NO_CHANNEL, client, [frame]))
            if client not in self._known_clients:
                self._known_clients.add(client)
                connections.events.append(ClientUp(client))
        self._wait_deadline = self._replica.next_deadline()
        self._run_once(cast("list[Channel]", arrived))
        self._snapshots.step()
        # What the node's other tasks would do by now.
        written = self._writer.written_bytes
        if written - self._reserved_at >= RESERVE_INTERVAL_BYTES:
            self._reserved_at = written
            self._storage.reserve()

    def wake(self, now: Instant) -> None:
        """Advance the clock, and run one iteration."""
        self.now = now
        self.take()


def _no_transport(url: str) -> NoReturn:
    raise AssertionError(f"unexpected connection to {url}")


def elect(nodes: Sequence[SteppedNode]) -> None:
    """Elect the first node, and let all see that results need no confirmation."""
    for node in nodes:  # as after ``--confirm deployments``: the scripted peers send no results
        node.replica.executor._sessions.policy = Policy()
    while not nodes[0].replica.proposer.leading:
        _run_to_deadline(nodes[0], nodes)
    for node in nodes:
        while node.replica.confirmation.reason:
            _run_to_deadline(node, nodes)


def _run_to_deadline(woken: SteppedNode, nodes: Sequence[SteppedNode]) -> None:
    """Advance only one node's clock. Messages arrive instantly."""
    woken.wake(Instant(woken.replica.next_deadline(), woken.now.wall))
    in_flight = deque(_frames(woken))
    while in_flight:
        source, target, frame = in_flight.popleft()
        node = nodes[target - 1]
        node.take(peers=[(VOTERS[source - 1], frame)])
        in_flight.extend(_frames(node))


def _frames(node: SteppedNode) -> list[tuple[NodeId, NodeId, bytes]]:
    source = node.id
    return [(source, to, frame) for to, frames in node.to_peers.items() for frame in frames]


class Load:
    """Generates submissions of puts: each key twice, then random keys.

    Args:
        machine: The state machine's name.
        keys: The number of keys.
        sessions: The number of sessions, used round-robin, with one connection each.
        submissions: Submissions per slot.
        commands: Commands per submission.

    Attributes:
        commands: May be changed between slots.
    """

    def __init__(
        self, machine: str, keys: int, sessions: int, submissions: int, commands: int
    ) -> None:
        self.machine = machine
        self.sessions = sessions
        self._submissions = submissions
        self.commands = commands
        self._keys = keys
        self._rng = Random(keys)
        self._made = count()
        self._padding = self._rng.randbytes(VALUE_BYTES - 8)
        self._session: SessionId = 0  # whose turn was last
        self._next_request = [1] * (sessions + 1)  # by session, the next request number

    @property
    def writes(self) -> int:
        """Commands in each slot."""
        return self._submissions * self.commands

    def openings(self) -> Iterator[list[tuple[ClientId, bytes]]]:
        """Yield the frames that open the sessions, one slot at a time."""
        for first in range(1, self.sessions + 1, OPENINGS_MAX):
            clients = range(first, min(first + OPENINGS_MAX, self.sessions + 1))
            yield [(each, codec.encode_submission(OpenSession(each))) for each in clients]

    def slot(self) -> list[tuple[ClientId, bytes]]:
        """Return the submissions of the next slot; everything before it has been answered."""
        frames: list[tuple[ClientId, bytes]] = []
        acked: dict[SessionId, int] = {}
        for _ in range(self._submissions):
            session = self._session = self._session % self.sessions + 1
            first = self._next_request[session]
            self._next_request[session] = first + self.commands
            through = acked.setdefault(session, first - 1)
            commands = tuple(self._put() for _ in range(self.commands))
            submit = Submit(session, first, through, self.machine, commands)
            frames.append((session, codec.encode_submission(submit)))
        return frames

    def _put(self) -> bytes:
        """Return the next put."""
        number = next(self._made)
        key = number % self._keys if number < 2 * self._keys else self._rng.randrange(self._keys)
        value = number.to_bytes(8, "big") + self._padding
        if self.machine == MINIMAL:
            return put(b"bench/%07d" % key, value)
        return put_command(f"bench/{key:07}", value)


class LeaderDriver:
    """An elected leader with open sessions, and its workload.

    Args:
        load: The workload.
        storage: Storage that has not been loaded yet. The default is in memory.

    Attributes:
        node: The leader.
        follower: A follower. Pass the results of ``run`` to ``follow`` to keep it up to date.
    """

    def __init__(self, load: Load, storage: Storage | None = None) -> None:
        storages = [storage or MemoryStorage(identity(LEADER))]
        storages += [MemoryStorage(identity(voter.node)) for voter in VOTERS[1:]]
        nodes = [SteppedNode(n, load.machine, each) for n, each in enumerate(storages, 1)]
        elect(nodes)
        self._load = load
        self.node, self.follower = nodes[0], nodes[1]
        self._ballot = self.node.replica.proposer.ballot
        self._slot = self.node.replica.learner.decided_through
        for accepts in self.run([self._slot_of(clients) for clients in load.openings()]):
            self.follow(accepts)

    def prepare(self, slots: int) -> list[Slot]:
        """Encode the input for the next slots. Run all of it before preparing more."""
        return [self._slot_of(self._load.slot()) for _ in range(slots)]

    def run(self, slots: Sequence[Slot]) -> list[list[bytes]]:
        """Let the leader decide and apply slots; return, for each, its frames to the follower."""
        node, accepts = self.node, []
        for slot in slots:
            node.take(clients=slot.clients)
            accepts.append(node.to_peers[self.follower.id])
            node.take(peers=slot.votes)
        return accepts

    def follow(self, frames: Sequence[bytes]) -> None:
        """Deliver one slot's frames to the follower, which then applies the previous slot."""
        leader = VOTERS[LEADER - 1]
        self.follower.take(peers=[(leader, frame) for frame in frames])

    def _slot_of(self, clients: Sequence[tuple[ClientId, bytes]]) -> Slot:
        self._slot += 1
        vote = codec.encode(Accepted(self._ballot, self._slot, self._slot - 1))
        return Slot(clients, [(voter, vote) for voter in VOTERS[1:]])
