"""A simulated connection between a client and a node.

Messages are delivered in order and at most once, as the transport interface guarantees. Faults can
freeze or break the connection, or corrupt a frame.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from jepsen_like.sim.network import DETECT_S
from jepsen_like.sim.schedule import Episode
from jepsen_like.sim.world import World
from paxos import codec
from paxos.core.messages import ClientAnswer, ClientMessage

if TYPE_CHECKING:
    from jepsen_like.sim.frame_corruption import Garbler
    from jepsen_like.sim.node import SimNode


class Dialler(Protocol):
    """The client side of a connection.

    ``link`` is the current connection or connection attempt. ``name`` is the authenticated name, or
    "" if unauthenticated.
    """

    link: ClientLink | None
    name: str

    @property
    def garbler(self) -> Garbler | None:
        """The frame corruptor, or None."""

    @property
    def garbling(self) -> random.Random:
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
        caller: The client side.
        node: The node to connect to.
    """

    def __init__(self, world: World, rng: random.Random, caller: Dialler, node: SimNode) -> None:
        self.node = node
        self.open = False
        self._world = world
        self._rng = rng
        self._caller = caller
        self._number = 0  # the client ID that the node assigned
        self._frozen: list[tuple[Callable[[Any], None], Any]] | None = None
        self._frost: Episode | None = None  # the fault that is delaying the messages
        self._to_node_at = 0.0
        self._to_client_at = 0.0

    def dial(self, reachable: bool) -> None:
        """Start a connection attempt. The client is notified of the result."""
        self._world.after(2 * self._latency(), self._dialled, reachable)

    def _dialled(self, reachable: bool) -> None:
        if self._caller.link is not self:
            return  # the client abandoned this attempt
        if reachable and self.node.up:
            self.open = True
            self._number = self.node.client_connected(self, self._caller.name)
            self._caller.connected(self)
        else:
            self._caller.disconnected(self)

    def transmit(self, message: ClientMessage) -> None:
        """Send a request to the node."""
        self._to_node_at = max(self._world.now + self._latency(), self._to_node_at)
        self._world.at(self._to_node_at, self._pass_on, self._to_node, message)

    def answer(self, message: ClientAnswer) -> None:
        """Send a response to the client."""
        self._to_client_at = max(self._world.now + self._latency(), self._to_client_at)
        self._world.at(self._to_client_at, self._pass_on, self._to_client, message)

    def _latency(self) -> float:
        shortest, mean = self._world.plan.latency_s
        return shortest + mean * self._rng.random() * 2

    def _pass_on(self, hand_over: Callable[[Any], None], message: Any) -> None:
        if not self.open:
            return  # lost with its connection
        if self._frozen is None:
            hand_over(message)
        else:
            self._frozen.append((hand_over, message))
            self._world.effects["client cut"] += 1
            if self._frost is not None:
                self._frost.effects += 1

    def _to_node(self, message: ClientMessage) -> None:
        garbler, rng = self._caller.garbler, self._caller.garbling
        if garbler is not None and garbler.strikes(rng):
            garbler.client_frame(rng, message)
            self._garbled()
            return
        if self._world.plan.codec:
            message = codec.decode_client(codec.encode(message))
        self.node.client_sent(self._number, message)

    def _to_client(self, message: ClientAnswer) -> None:
        garbler, rng = self._caller.garbler, self._caller.garbling
        if garbler is not None and garbler.strikes(rng):
            garbler.answer_frame(rng, message)
            self._garbled()
            return
        if self._world.plan.codec:
            message = codec.decode_answer(codec.encode(message))
        self._caller.receive(self, message)

    def _garbled(self) -> None:
        """Close the connection, as the receiver of a corrupt frame does."""
        self._world.effects["corruption"] += 1
        self.break_off()

    def freeze(self, episode: Episode) -> None:
        """Silently hold all messages until ``thaw``, and count them in ``episode``."""
        if self._frozen is None:
            self._frozen, self._frost = [], episode

    def thaw(self) -> None:
        """Resume delivery, starting with the held messages."""
        held, self._frozen = self._frozen, None
        for hand_over, message in held or ():
            self._pass_on(hand_over, message)

    def close(self) -> None:
        """Close the connection from the client side. The node detects it after a delay."""
        if self.open:
            self.open = False
            delay = self._rng.random() * DETECT_S
            self._world.after(delay, self.node.client_gone, self._number, self.node.life)

    def break_off(self) -> None:
        """Break the connection from the network or the node side, and notify both ends."""
        if self.open:
            self.close()
            self._world.after(self._rng.random() * DETECT_S, self._broken)

    def _broken(self) -> None:
        if self._caller.link is self:
            self._caller.disconnected(self)
