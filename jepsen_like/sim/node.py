"""A simulated node: the production replica on a simulated disk and network.

The node runs each iteration of its event loop with the same code as the production runtime, and
contains no protocol logic. It reports every record, message and command to the invariant checkers.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from jepsen_like.sim.disk import Found
from jepsen_like.sim.host import Machine, make_disk
from jepsen_like.sim.invariants import Invariants, Violation, require
from jepsen_like.sim.network import Network
from jepsen_like.sim.rng import stream
from jepsen_like.sim.setup import NodeSetup, observed
from jepsen_like.sim.snapshots import SnapshotDesk, recall
from jepsen_like.sim.world import World
from paxos import codec
from paxos.core.effects import (
    Compact,
    Effect,
    Persist,
    Reply,
    SaveSnapshot,
    Send,
    ServeSnapshot,
    StoreChunk,
)
from paxos.core.errors import MachineIncompatible
from paxos.core.events import (
    AdminRequested,
    ClientGone,
    ClientProved,
    DeadlinePassed,
    Event,
    PeerConnected,
    PeerDisconnected,
    ReadsRequested,
    Received,
    SnapshotSaved,
    Submission,
    Submitted,
    WatchCancelled,
    WatchRequested,
)
from paxos.core.ids import ClientId, Instant, NodeId, Voter
from paxos.core.messages import (
    CancelWatch,
    ClientAnswer,
    ClientMessage,
    OpenSession,
    PeerMessage,
    Read,
    Reconfigure,
    Submit,
    TakeSnapshot,
    TransferLeader,
    Watch,
)
from paxos.core.records import Recovered, replay
from paxos.core.replica import ALL_ROLES, Replica, Role
from paxos.core.state_machine import StateMachine
from paxos.core.thrifty import Thrifty
from paxos.storage.base import StorageError, StorageFull

if TYPE_CHECKING:
    from jepsen_like.sim.client_link import ClientLink

ROUNDING_S = 1e-7
"""Tolerance for timers that fire early because of rounding in clock conversions."""

RETRY_START_S = 0.2
"""Delay before retrying a start that failed because the disk was full."""


class SimNode(Machine):
    """A simulated node, which persists across process restarts.

    Args:
        world: The simulation.
        network: The network between nodes.
        invariants: The invariant checkers.
        voter: The node's identity.
        setup: The parameters for creating replicas.
        witness: Whether the node votes without running state machines.

    Attributes:
        machines: Creates the node's state machines at each start. Replace it to deploy different
            code, which takes effect at the next start.
        on_incompatible: Called after the node has stopped because its code cannot run the log. If
            it is None, that is an error.
        on_start: Called with each new replica.
        on_step: If set, receives the current event and the effects of each call to the replica.
    """

    def __init__(
        self,
        world: World,
        network: Network,
        invariants: Invariants,
        voter: Voter,
        setup: NodeSetup,
        witness: bool = False,
    ) -> None:
        super().__init__(world, invariants, voter, witness)
        self.lost = False  # its promises are permanently lost, so it can never vote again
        self.retired = False  # the machine and its data are gone
        self._inline_sync = world.plan.inline_sync
        self._network = network
        self._setup = setup
        self.machines = setup.machines
        self.on_incompatible: Callable[[MachineIncompatible], None] | None = None
        self.on_start: Callable[[Replica], None] = lambda _: None
        self.on_step: Callable[[Event, list[Effect]], None] | None = None
        self.is_halted = False  # the replica has raised, and the process is about to end
        self.witness = witness
        self.configurations = setup.configurations()  # membership history; rebuilt at each start
        self._replica: Replica | None = None
        self._desk: SnapshotDesk | None = None
        self._roles = frozenset({Role.ACCEPTOR}) if witness else ALL_ROLES
        self._submissions: list[Submission] = []
        self._reads: list[tuple[ClientId, Read]] = []
        self._event: Event = DeadlinePassed()  # the last event passed to the replica
        self._to_peers: dict[int, list[PeerMessage]] = {}
        self._links: dict[ClientId, ClientLink] = {}
        self._clients = 0
        self._wake_at = 0.0  # in the node's monotonic time
        self._wakes = 0

    @property
    def replica(self) -> Replica:
        """The replica of the running process."""
        if self._replica is None:
            raise LookupError(f"{self.voter} is down")
        return self._replica

    @property
    def repaired(self) -> bool:
        """Whether the node is running and has recovered all slots and state lost to corruption."""
        replica = self._replica
        if replica is None or self.facts.doubt:
            return False
        return self.witness or replica.executor.applied_through >= self.facts.compacted_through

    @property
    def leading(self) -> bool:
        """Whether the node is running and considers itself the leader."""
        return self._replica is not None and self._replica.proposer.leading

    # --- lifecycle ---

    def start(self) -> None:
        """Start the process and recover from disk. The node stays down if recovery fails."""
        if self.retired:
            return
        self.life += 1
        found = self._load()
        if found is None:
            return
        kept = self._replay(found)
        self._now = self.clock.read(self._world.now)
        self._invariants.found(self.facts, found.survived, found.torn, kept)
        self._invariants.restarting(self.facts)
        self.configurations = self._setup.configurations()
        try:
            self._replica = self._make_replica(kept)
        except MachineIncompatible as error:
            if self.on_incompatible is None:
                raise
            self.disk.crash(self._disk_rng, False)
            self.on_incompatible(error)
            return
        self.on_start(self._replica)
        self._thrifty = Thrifty(self._replica.agreement, self._plan.timing)
        self.is_halted = False
        self.up = True
        self._wake_at = float("inf")
        self._desk = self._open_desk()
        if self._world.tracing:
            self._world.say(f"{self.voter} starts life {self.life} with {_contents(found)}")
        self.facts.configurations = self.configurations
        self._invariants.started(self.facts, self._replica)
        self._network.join(self.voter.node)
        self._plan_wake(self._replica.next_deadline())

    def _make_replica(self, kept: Recovered) -> Replica:
        return self._setup.factory(
            self.voter,
            self.configurations,
            kept,
            self._observed_machines(),
            stream(self._world.seed, "replica", self.voter.node, self.life),
            self._setup.unpack,
            self._now,
            limits=self._plan.limits,
            timing=self._plan.timing,
            **self._chosen_roles(),
        )

    def _replay(self, found: Found) -> Recovered:
        records = found.records
        if self._plan.codec:
            records = [codec.decode_record(codec.encode_record(record)) for record in records]
        snapshot = None
        if found.snapshot is not None:
            stored = recall(self.disk, found.snapshot)
            snapshot = found.snapshot, stored
            # A crash may have come between writing the snapshot and reporting it as saved.
            self._invariants.snapshots.found(found.snapshot, lambda: stored)
        return replay(records, snapshot, found.compacted_through, found.unknown)

    def _open_desk(self) -> SnapshotDesk:
        rng = stream(self._world.seed, "snapshots", self.voter.node, self.life)
        return SnapshotDesk(
            self._world, rng, self.disk, self._snapshot_event, self._serve, self._sync_failed
        )

    def _snapshot_event(self, event: Event) -> None:
        if isinstance(event, SnapshotSaved):
            kept = partial(recall, self.disk, event.name)
            self._invariants.snapshots.durable(self.facts, event.name, not self.witness, kept)
        self._inbox.append(event)
        self._pass()

    def _serve(self, to: NodeId, chunk: PeerMessage) -> None:
        if self._world.tracing:
            self._world.say(f"{self.voter} . -> n{to} {chunk}")
        self._network.send(self.voter.node, to, [chunk])

    def _load(self) -> Found | None:
        try:
            return self.disk.load()
        except StorageFull:
            self._world.after(RETRY_START_S, self._start_again, self.life)
        except StorageError as error:
            self.lose()
            self._invariants.marks.hit("damaged node stayed down")
            if self._world.tracing:
                self._world.say(f"{self.voter} refuses to start: {error}")
        return None

    def _start_again(self, life: int) -> None:
        if not self.up and life == self.life:
            self.start()

    def _observed_machines(self) -> dict[str, StateMachine]:
        if Role.EXECUTOR not in self._roles:
            return {}
        return {
            name: observed(name, machine, self.facts, self._invariants)
            for name, machine in self.machines().items()
        }

    def _chosen_roles(self) -> dict[str, frozenset[Role]]:
        # Omit the default, so that replica variants need not accept a ``roles`` argument.
        return {} if self._roles == ALL_ROLES else {"roles": self._roles}

    def lose(self) -> None:
        """Record that this voter's promises are permanently lost."""
        self.lost = True
        self.facts.condemned = True

    def wipe(self, incarnation: int) -> None:
        """Recreate a stopped node's data directory, which makes the node a different voter.

        Real peers would reject the node's handshake, but the simulator lets the node connect. The
        node loses the proposer role, because it could otherwise reuse a ballot that it issued
        before the wipe.
        """
        self.lose()
        self.voter = self._me = Voter(self.voter.node, incarnation)
        self.facts = self._invariants.add(self.voter, executes=not self.witness)
        self.disk = make_disk(self.voter, self._plan)
        self._roles -= {Role.PROPOSER}

    def retire(self) -> None:
        """Wipe the node and stop it permanently."""
        self.retired = True
        if self.up:
            self.crash(power_cut=False)
        self.disk = make_disk(self.voter, self._plan)
        self.facts.wiped()
        if self._world.tracing:
            self._world.say(f"{self.voter} is wiped")

    def crash(self, power_cut: bool) -> int:
        """Crash the process, and return the number of records that may be lost."""
        if self._desk is not None:
            self._desk.crash()
            self._desk = None
        self.up = False
        self.paused = False
        self._syncing = self._fail_armed = False
        self._full_told = False
        self._replica = None
        survived, lost = self.disk.crash(self._disk_rng, power_cut)
        if self._world.tracing:
            how = "loses power" if power_cut else "crashes"
            self._world.say(f"{self.voter} {how}, {lost} records in doubt")
        self._invariants.died(self.facts, survived)
        self._inbox.clear()
        self._submissions.clear()
        self._reads.clear()
        self._staged = self._released = False
        self._to_self.clear()
        self._to_peers.clear()
        self._network.leave(self.voter.node, silent=power_cut)
        links, self._links = self._links, {}
        for link in links.values():
            link.break_off()
        return lost

    def pause(self) -> None:
        """Freeze the process until ``resume``, as SIGSTOP, a hypervisor or a GC pause would."""
        self.paused = True
        if self._desk is not None:
            self._desk.paused = True

    def resume(self) -> None:
        """Resume the process and handle all events that arrived during the pause."""
        if self.up and self.paused:
            self.paused = False
            if self._desk is not None:
                self._desk.paused = False
            self._pass()

    def repair(self) -> None:
        """Clear the node's disk and process faults, and start it if it is down."""
        self.spare_sync()
        self.at_write = self.at_durable = None
        self.slow = 1.0
        self.resume()
        if self.fills is not None:
            self.clear_disk()
        if not self.up:
            self.start()

    # --- incoming events ---

    def receive(self, sender: Voter, messages: Sequence[PeerMessage]) -> None:
        """Handle messages that arrived together from a peer."""
        self._world.deliveries += len(messages)
        for message in messages:
            self._inbox.append(Received(sender, message))
        self._pass()

    def hear_of_itself(self, peer: SimNode) -> None:
        """Simulate the handshake in which a peer reports how far it saw this node's log reach.

        Rollback detection must have no false positives: an intact log must contain the reported
        position.
        """
        told = peer.replica.peer_logs.of(self.voter)
        text = "{} has an intact log, but {} triggers rollback detection with log position {}"
        require(not self.disk.lacks(told), 2, text, self.voter, peer.voter, told)

    def peer_connected(self, peer: Voter) -> None:
        """Handle an established peer connection."""
        self._inbox.append(PeerConnected(peer))
        self._pass()

    def peer_disconnected(self, peer: Voter) -> None:
        """Handle a broken peer connection."""
        self._inbox.append(PeerDisconnected(peer))
        self._pass()

    def leap(self, seconds: float) -> None:
        """Make the node's monotonic clock jump forward, as after a suspend."""
        self.clock.leap(seconds)
        self._wake_at = float("inf")
        self._pass()

    def client_connected(self, link: ClientLink, name: str) -> ClientId:
        """Register a client connection, authenticated if ``name`` is set, and return its ID."""
        self._clients += 1
        if name:
            self._inbox.append(ClientProved(self._clients, name, codec.name_mark(name)))
        self._links[self._clients] = link
        return self._clients

    def client_gone(self, client: ClientId, life: int) -> None:
        """Handle a closed client connection."""
        if self.up and life == self.life and self._links.pop(client, None) is not None:
            self._inbox.append(ClientGone(client))
            self._pass()

    def client_sent(self, client: ClientId, message: ClientMessage) -> None:
        """Handle a client request."""
        self._world.deliveries += 1
        if client not in self._links:
            return
        if isinstance(message, Submit | OpenSession):
            self._submissions.append(codec.read_submission(client, codec.encode(message)))
        elif isinstance(message, Read):
            self._reads.append((client, message))
        elif isinstance(message, Watch):
            self._inbox.append(WatchRequested(client, message))
        elif isinstance(message, CancelWatch):
            self._inbox.append(WatchCancelled(client, message.number))
        elif isinstance(message, Reconfigure | TransferLeader | TakeSnapshot):
            self._inbox.append(AdminRequested(client, message))
        self._pass()

    # --- event loop iteration ---

    def _pass(self) -> None:
        if not self.up or self.paused or (self._syncing and self._inline_sync):
            return
        if self._run_iteration():
            self._let_all_leave()
        self._plan_wake(self._next_deadline())
        if self._deferred_until() < math.inf:
            self._invariants.marks.hit("accept was deferred")
        if self.replica.proposer.is_gathering:
            self._invariants.marks.hit("batch waited for a busy connection")

    def _take_arrived(self) -> None:
        self._now = self._read_clocks()
        if self._inbox:
            inbox, self._inbox = self._inbox, []
            for event in inbox:
                self._handle(event)
        if self._submissions:
            submissions, self._submissions = self._submissions, []
            self._handle(Submitted(submissions))
        if self._reads:
            reads, self._reads = self._reads, []
            self._handle(ReadsRequested(reads))

    def _take_deadline(self) -> None:
        now, deadline = self._now, self.replica.next_deadline()
        if now.monotonic >= deadline - ROUNDING_S:
            self._now = now._replace(monotonic=max(now.monotonic, deadline))
            self._handle(DeadlinePassed(self.disk.log_end))
        deadline = self._deferred_until()
        if self._now.monotonic >= deadline - ROUNDING_S:
            self._now = self._now._replace(monotonic=max(self._now.monotonic, deadline))

    def _read_clocks(self) -> Instant:
        """Read the clocks, ensuring that rounding never moves the monotonic clock backward."""
        now = self.clock.read(self._world.now)
        if now.monotonic < self._now.monotonic:
            now = now._replace(monotonic=self._now.monotonic)
        return now

    def _look_at_clocks(self) -> None:
        self._now = self._read_clocks()
        self.facts.now = self._now.monotonic

    def _react(self, event: Event, now: Instant) -> list[Effect]:
        """Report an event to the checkers and pass it to the replica."""
        if self.is_halted:
            return []
        replica, facts = self.replica, self.facts
        self._event, facts.now = event, now.monotonic
        self._invariants.before(facts, event, replica)
        if self._world.tracing:
            self._world.say(f"{self.voter} | {event}")
        return self._watched(partial(replica.take, event, now), str(event))

    def _execute(self, now: Instant, early: bool) -> list[Effect]:
        if self.is_halted:
            return []
        return self._watched(partial(self.replica.execute, now, early), "executing")

    def _watched(self, verb: Callable[[], list[Effect]], what: str) -> list[Effect]:
        try:
            effects = verb()
        except Exception as error:
            if not isinstance(error, MachineIncompatible) or self.on_incompatible is None:
                raise Violation(0, f"{self.voter} raised {error!r} at {what}") from error
            self.is_halted = True
            self._world.after(0.0, self._stop, error, self.life)
            return []
        self.facts.learned_through = self.replica.learner.decided_through
        if self.on_step is not None:
            self.on_step(self._event, effects)
        return effects

    def _stop(self, error: MachineIncompatible, life: int) -> None:
        if self.up and life == self.life and self.on_incompatible is not None:
            self.crash(power_cut=False)
            self.on_incompatible(error)

    def _carry_out(self, effects: Iterable[Effect]) -> None:
        event = self._event
        super()._carry_out(effects)
        if not self.is_halted:
            self._invariants.handled(self.facts, event, self.replica)

    def _stage(self, persist: Persist) -> None:
        if self._world.tracing:
            self._world.say(f"{self.voter} . {persist}")
        self._invariants.staged(self.facts, persist.records, self.replica)
        self.disk.stage(persist)
        self._staged = True

    def _answer(self, client: ClientId, message: ClientAnswer) -> None:
        reply = Reply(client, message)
        if self._world.tracing:
            self._world.say(f"{self.voter} . {reply}")
        self._invariants.answers(self.facts, self._event, reply)
        link = self._links.get(client)
        if link is not None:
            link.answer(message)

    def _keep(self, effect: SaveSnapshot | Compact | ServeSnapshot | StoreChunk) -> None:
        """Perform a snapshot or compaction effect."""
        if self._world.tracing:
            self._world.say(f"{self.voter} . {effect}")
        replica, facts, invariants, desk = self.replica, self.facts, self._invariants, self._desk
        if desk is None:
            raise LookupError(f"{self.voter} is down")
        if isinstance(effect, SaveSnapshot):
            invariants.snapshots.saves(facts, effect.snapshot.head, replica)
            desk.save(effect.snapshot)
        elif isinstance(effect, Compact):
            invariants.snapshots.compacts(facts, effect.through, replica)
            self.disk.compact(effect.through)
        elif isinstance(effect, ServeSnapshot):
            desk.serve(effect)
        else:
            invariants.snapshots.stores(facts, effect)
            desk.store(effect)

    def _post(self, send: Send) -> None:
        message, to = send.message, send.to
        self._invariants.leaves(self.facts, message, self.replica)
        if self._world.tracing:
            self._world.say(f"{self.voter} . {send}")
        if to == self.voter.node:
            self._to_self.append(message)
        elif to in self._to_peers:
            self._to_peers[to].append(message)
        else:
            self._to_peers[to] = [message]

    def _flush(self) -> None:
        if self._to_peers:
            outgoing, self._to_peers = self._to_peers, {}
            for to, messages in outgoing.items():
                self._network.send(self.voter.node, to, messages)

    # --- time ---

    def _deferred_until(self) -> float:
        return math.inf if self._thrifty is None else self._thrifty.deadline

    def _next_deadline(self) -> float:
        return min(self.replica.next_deadline(), self._deferred_until())

    def _plan_wake(self, deadline: float) -> None:
        """Set a timer for the replica's deadline, unless an earlier timer is set."""
        if deadline < self._wake_at:
            self._wake_at = deadline
            self._wakes += 1
            self._world.at(self.clock.when(deadline), self._wake, self._wakes, self.life)

    def _wake(self, number: int, life: int) -> None:
        if number != self._wakes or life != self.life or not self.up:
            return
        self._wake_at = float("inf")
        deadline = self._next_deadline()
        if self.clock.when(deadline) <= self._world.now + ROUNDING_S:
            self._pass()
        else:
            self._plan_wake(deadline)  # the deadline was postponed


def _contents(found: Found) -> str:
    snapshot = "" if found.snapshot is None else f", snapshot {found.snapshot}"
    doubt = "".join(f", unknown {first}..{last}" for first, last in found.unknown)
    return f"{len(found.records)} records{snapshot}{doubt}"
