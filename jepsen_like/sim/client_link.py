"""A simulated connection between a client and a node.

Messages are delivered in order and at most once, as the transport interface guarantees. Faults can
freeze or break the connection, or corrupt a frame.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from jepsen_like.sim.network import DETECT_S
from jepsen_like.sim.schedule import FaultRecord
from jepsen_like.sim.world import World
from paxos import codec
from paxos.core.messages import ClientAnswer, ClientMessage

if TYPE_CHECKING:
    from jepsen_like.sim.frame_corruption import FrameCorruptor
    from jepsen_like.sim.node import SimNode


class Dialer(Protocol):
    """The client side of a connection.

    ``link`` is the current connection or connection attempt. ``name`` is the authenticated name, or
    "" if unauthenticated.
    """

    link: ClientLink | None
    name: str

    @property
    def corruptor(self) -> FrameCorruptor | None:
        """The frame corruptor, or None."""

    @property
    def corruption_rng(self) -> random.Random:
        """The random stream for frame corruption."""

    def connected(self, link: ClientLink) -> None:
        """Handle an established connection."""

    def disconnected(self, link: ClientLink) -> None:
        """Handle a broken connection or a failed connection attempt."""

    def receive(self, link: ClientLink, message: ClientAnswer) -> None:
        """Handle a response."""


class ClientLink:
    """A bidirectional connection between a client and one node.

    Args:
        world: The simulation's clock and event queue.
        rng: The random stream for latencies.
        driver: The client side.
        node: The node to connect to.
    """

    def __init__(self, world: World, rng: random.Random, driver: Dialer, node: SimNode) -> None:
        self.node = node
        self.open = False
        self._world = world
        self._rng = rng
        self._driver = driver
        self._number = 0  # the client ID that the node assigned
        self._delayed: list[tuple[Callable[[Any], None], Any]] | None = None
        self._freeze_episode: FaultRecord | None = None  # the fault that is delaying the messages
        self._to_node_at = 0.0
        self._to_client_at = 0.0

    def dial(self, reachable: bool) -> None:
        """Start a connection attempt. The client is notified of the result."""
        self._world.after(2 * self._latency(), self._finish_dial, reachable)

    def _finish_dial(self, reachable: bool) -> None:
        if self._driver.link is not self:
            return  # the client abandoned this attempt
        if reachable and self.node.up:
            self.open = True
            self._number = self.node.client_connected(self, self._driver.name)
            self._driver.connected(self)
        else:
            self._driver.disconnected(self)

    def transmit(self, message: ClientMessage) -> None:
        """Send a request to the node."""
        self._to_node_at = max(self._world.now + self._latency(), self._to_node_at)
        self._world.at(self._to_node_at, self._deliver, self._to_node, message)

    def respond(self, message: ClientAnswer) -> None:
        """Send a response to the client."""
        self._to_client_at = max(self._world.now + self._latency(), self._to_client_at)
        self._world.at(self._to_client_at, self._deliver, self._to_client, message)

    def _latency(self) -> float:
        shortest, mean = self._world.plan.latency_s
        return shortest + mean * self._rng.random() * 2

    def _deliver(self, deliver: Callable[[Any], None], message: Any) -> None:
        if not self.open:
            return  # lost with its connection
        if self._delayed is None:
            deliver(message)
        else:
            self._delayed.append((deliver, message))
            self._world.effects["client cut"] += 1
            if self._freeze_episode is not None:
                self._freeze_episode.effects += 1

    def _to_node(self, message: ClientMessage) -> None:
        corruptor, rng = self._driver.corruptor, self._driver.corruption_rng
        if corruptor is not None and corruptor.should_corrupt(rng):
            corruptor.fuzz_request(rng, message)
            self._on_corrupt_frame()
            return
        if self._world.plan.codec:
            message = codec.decode_client(codec.encode(message))
        self.node.client_sent(self._number, message)

    def _to_client(self, message: ClientAnswer) -> None:
        corruptor, rng = self._driver.corruptor, self._driver.corruption_rng
        if corruptor is not None and corruptor.should_corrupt(rng):
            corruptor.fuzz_response(rng, message)
            self._on_corrupt_frame()
            return
        if self._world.plan.codec:
            message = codec.decode_answer(codec.encode(message))
        self._driver.receive(self, message)

    def _on_corrupt_frame(self) -> None:
        """Close the connection, as the receiver of a corrupt frame does."""
        self._world.effects["corruption"] += 1
        self.abort()

    def freeze(self, episode: FaultRecord) -> None:
        """Silently hold all messages until ``thaw``, and count them in ``episode``."""
        if self._delayed is None:
            self._delayed, self._freeze_episode = [], episode

    def thaw(self) -> None:
        """Resume delivery, starting with the held messages."""
        delayed, self._delayed = self._delayed, None
        for deliver, message in delayed or ():
            self._deliver(deliver, message)

    def close(self) -> None:
        """Close the connection from the client side. The node detects it after a delay."""
        if self.open:
            self.open = False
            delay = self._rng.random() * DETECT_S
            self._world.after(delay, self.node.client_gone, self._number, self.node.start_count)

    def abort(self) -> None:
        """Break the connection from the network or the node side, and notify both ends."""
        if self.open:
            self.close()
            self._world.after(self._rng.random() * DETECT_S, self._notify_disconnect)

    def _notify_disconnect(self) -> None:
        if self._driver.link is self:
            self._driver.disconnected(self)
