"""A driver that runs the production sans-I/O client on the simulated network.

``ClientDriver`` passes requests to ``paxos.core.client.protocol.Client``, performs its effects and
invokes a callback when each operation ends. Workloads and checkers are separate.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from jepsen_like.sim.clients.result_subscriber import ResultSubscriber
from jepsen_like.sim.net.client_link import ClientLink
from jepsen_like.sim.net.frame_corruption import FrameCorruptor
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.plan import ADDED_NODES_MAX
from jepsen_like.sim.world import World
from paxos.core.client.events import (
    Answered,
    ClientEffect,
    ClientEvent,
    Connect,
    Connected,
    DeadlinePassed,
    Disconnected,
    Ended,
    FollowerAnswered,
    Outcome,
    Transmit,
)
from paxos.core.client.protocol import Client, ClientOptions
from paxos.core.ids import Slot
from paxos.core.messages import (
    KEEPALIVE,
    ClientAnswer,
    Level,
    ReadAnswer,
    Redirect,
    Results,
    SessionOpened,
    Status,
)

CONNECT_FAILURE_DELAY_S = 0.001
"""Delay before a connection attempt to an unknown endpoint fails."""

OutcomeCallback = Callable[[Outcome], None]


class ClientDriver:
    """A client that is connected to one node at a time.

    Args:
        world: The simulation's clock and event queue.
        number: The client's number.
        nodes: All nodes, by endpoint.
        corruptor: Corrupts frames, or None.
        subscribes: Whether it also gets its results from a follower.
        pinned_to: The only endpoint that it connects to, even if redirected, or None for any.

    Attributes:
        link: The current connection or connection attempt.
        unreachable: Endpoints that this client cannot connect to.
        corruptor: Corrupts frames. Set to None when the network is healed.
        corruption_rng: The random stream for frame corruption.
        is_pinned: Whether it connects to one endpoint only.
        name: The authenticated name, or "" if unauthenticated.
    """

    def __init__(
        self,
        world: World,
        number: int,
        nodes: Mapping[str, SimNode],
        corruptor: FrameCorruptor | None = None,
        subscribes: bool = False,
        pinned_to: str | None = None,
    ) -> None:
        self.number = number
        self.name = ""
        self.link: ClientLink | None = None
        self.unreachable: set[str] = set()
        self.corruptor = corruptor
        self.corruption_rng = stream(world.seed, "client corruption", number)
        self._world = world
        self._nodes = nodes
        self.is_pinned = pinned_to is not None
        self._link_rng = stream(world.seed, "client link", number)
        rng = stream(world.seed, "client", number)
        order = sorted(nodes)
        if world.plan.changes_members:  # include the endpoints of nodes that may join later
            order += [f"n{len(nodes) + number}" for number in range(1, ADDED_NODES_MAX + 1)]
        rng.shuffle(order)
        timeout = world.plan.timing.election_timeout_s
        options = ClientOptions(
            window_max=rng.choice((2, 64, 8192)),
            submission_commands_max=rng.choice((2, 4096)),
            backoff_min_s=0.02,
            backoff_max_s=0.2,
            silence_timeout_s=max(0.5, rng.choice((0.7, 2, 5)) * timeout),
            watch_silence_timeout_s=5 * timeout,
            silence_timeout_max_s=5 * timeout,
        )
        if world.plan.load:
            options = ClientOptions()
        self._client = Client(order if pinned_to is None else [pinned_to], rng, options)
        self._subscriber = (
            ResultSubscriber(world, number, nodes, self._on_follower_results)
            if subscribes
            else None
        )
        self._callbacks: dict[int, OutcomeCallback] = {}
        self._wake_at = float("inf")
        self._wake_generation = 0

    @property
    def seen_through(self) -> Slot:
        """The minimum slot that this client's session reads reflect."""
        return self._client.seen_through

    # --- requests, buffered until the next call of ``flush`` ---

    def submit(
        self,
        machine: str,
        commands: Sequence[bytes],
        timeout_s: float,
        callbacks: Sequence[OutcomeCallback],
    ) -> None:
        """Queue commands. ``callbacks`` has one callback per command."""
        tokens = self._client.submit(machine, commands, self._world.now + timeout_s)
        self._callbacks.update(zip(tokens, callbacks, strict=True))

    def read(
        self,
        level: Level,
        machine: str,
        query: bytes,
        timeout_s: float,
        callback: OutcomeCallback,
        max_age: int | None = None,
    ) -> None:
        """Queue a read."""
        deadline = self._world.now + timeout_s
        token = self._client.read(level, machine, query, deadline, max_age=max_age)
        self._callbacks[token] = callback

    def watch(
        self, machine: str, query: bytes, timeout_s: float, callback: OutcomeCallback
    ) -> None:
        """Queue a watch, which completes when the query has an event."""
        token = self._client.watch(machine, query, self._world.now + timeout_s)
        self._callbacks[token] = callback

    def flush(self) -> None:
        """Flush the queued requests."""
        self._execute(self._client.flush(self._world.now))

    def close_session(self) -> None:
        """Close the session if it is idle, as a client that exits does."""
        if (message := self._client.close_session()) is not None:
            self._execute([Transmit(message)])

    # --- network events ---

    def connected(self, link: ClientLink) -> None:
        """Handle an established connection."""
        # Every third client ignores the limit in the handshake, so that the replicas' refusal is
        # tested too.
        limit = self._world.plan.limits.session_requests_max if self.number % 3 else None
        self._handle(Connected(str(link.node.voter), session_requests_max=limit))

    def on_disconnect(self, link: ClientLink) -> None:
        """Handle a broken connection or a failed connection attempt."""
        self.link = None
        self._handle(Disconnected(str(link.node.voter)))

    def receive(self, link: ClientLink, message: ClientAnswer) -> None:
        """Handle a response."""
        self._world.deliveries += 1
        if self.link is not link:
            return
        url = None
        if isinstance(message, Redirect) and message.leader and not self.is_pinned:
            url = f"n{message.leader}"
        elif self._subscriber is not None and isinstance(message, Results | SessionOpened):
            self._subscriber.update(message.session, self.name)
        self._handle(Answered(message, url))
        if self._must_move_watches(message) and self.link is link:
            link.close()
            self.on_disconnect(link)

    def _must_move_watches(self, message: ClientAnswer) -> bool:
        """Stand in for ``paxos.client.watch_failover``, in runs whose faults may never end.

        In other runs the watches stay, which tests them at a replica that is cut off.
        """
        return (
            isinstance(message, ReadAnswer)
            and (message.number, message.status) == (KEEPALIVE.number, Status.REFUSED)
            and self._world.plan.permanent
            and not self.is_pinned
        )

    def _on_follower_results(self, results: Results) -> None:
        self._handle(FollowerAnswered(results))

    # --- effects ---

    def _handle(self, event: ClientEvent) -> None:
        if self._world.tracing:
            self._world.trace(f"c{self.number} | {event}")
        self._execute(self._client.handle(event, self._world.now))

    def _execute(self, effects: Sequence[ClientEffect]) -> None:
        for effect in effects:
            if self._world.tracing:
                self._world.trace(f"c{self.number} . {effect}")
            if isinstance(effect, Transmit):
                if self.link is not None:
                    self.link.transmit(effect.message)
            elif isinstance(effect, Ended):
                self._callbacks.pop(effect.token)(effect.outcome)
            elif isinstance(effect, Connect):
                self._connect(effect.endpoint)
        self._schedule_wake()

    def _connect(self, endpoint: str) -> None:
        if self.link is not None:
            self.link.close()
        self.link = None
        node = self._nodes.get(endpoint)
        if node is None:
            self._world.after(CONNECT_FAILURE_DELAY_S, self._handle, Disconnected(endpoint))
            return
        self.link = ClientLink(self._world, self._link_rng, self, node)
        self.link.dial(endpoint not in self.unreachable)

    # --- time ---

    def _schedule_wake(self) -> None:
        when = self._client.next_deadline()
        if when < self._wake_at:
            self._wake_at = when
            self._wake_generation += 1
            self._world.at(when, self._wake, self._wake_generation)

    def _wake(self, number: int) -> None:
        if number != self._wake_generation:
            return
        self._wake_at = float("inf")
        if self._client.next_deadline() <= self._world.now:
            self._handle(DeadlinePassed())
        else:
            self._schedule_wake()
