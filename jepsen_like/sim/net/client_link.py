"""A simulated connection between a client and a node.

Messages are delivered in order and at most once, as the transport interface guarantees. Faults can
freeze or break the connection, or corrupt a frame.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from jepsen_like.sim.net.bandwidth import Transmitter
from jepsen_like.sim.net.network import DISCONNECT_DETECTION_S
from jepsen_like.sim.runs.schedule import FaultRecord
from jepsen_like.sim.world import World
from paxos import codec
from paxos.core.messages import ClientAnswer, ClientMessage

if TYPE_CHECKING:
    from jepsen_like.sim.net.frame_corruption import FrameCorruptor
    from jepsen_like.sim.nodes.node import SimNode


class ClientEndpoint(Protocol):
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

    def on_disconnect(self, link: ClientLink) -> None:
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

    def __init__(
        self, world: World, rng: random.Random, driver: ClientEndpoint, node: SimNode
    ) -> None:
        self.node = node
        self.open = False
        self._world = world
        self._rng = rng
        self._driver = driver
        self._client_id = 0  # the client ID that the node assigned
        self._buffered_messages: list[tuple[Callable[[Any], None], Any]] | None = None
        self._freeze_record: FaultRecord | None = None  # the fault that is delaying the messages
        self._request_arrival_at = 0.0
        self._response_arrival_at = 0.0
        bytes_per_s = world.plan.client_bytes_per_s
        self._transmitter = Transmitter(bytes_per_s) if bytes_per_s else None  # for requests

    def dial(self, reachable: bool) -> None:
        """Start a connection attempt. The client is notified of the result."""
        self._world.after(2 * self._sample_latency(), self._finish_dial, reachable)

    def _finish_dial(self, reachable: bool) -> None:
        if self._driver.link is not self:
            return  # the client abandoned this attempt
        if reachable and self.node.up:
            self.open = True
            self._client_id = self.node.client_connected(self, self._driver.name)
            self._driver.connected(self)
        else:
            self._driver.on_disconnect(self)

    def transmit(self, message: ClientMessage) -> None:
        """Send a request to the node."""
        sent_at, latency_s = self._world.now, self._sample_latency()
        if self._transmitter is not None:
            sent_at = self._transmitter.transmit(len(codec.encode(message)), sent_at, latency_s)
        self._request_arrival_at = max(sent_at + latency_s, self._request_arrival_at)
        self._world.at(self._request_arrival_at, self._deliver, self._deliver_request, message)

    def take_receiving(self) -> bool:
        """Return whether a part of a request has reached the node since the last call."""
        return self._transmitter is not None and self._transmitter.take_receiving(self._world.now)

    def respond(self, message: ClientAnswer) -> None:
        """Send a response to the client."""
        self._response_arrival_at = max(
            self._world.now + self._sample_latency(), self._response_arrival_at
        )
        self._world.at(self._response_arrival_at, self._deliver, self._deliver_response, message)

    def _sample_latency(self) -> float:
        latency_min_s, jitter_mean_s = self._world.plan.latency_s
        return latency_min_s + jitter_mean_s * self._rng.random() * 2

    def _deliver(self, deliver: Callable[[Any], None], message: Any) -> None:
        if not self.open:
            return  # lost with its connection
        if self._buffered_messages is None:
            deliver(message)
        else:
            self._buffered_messages.append((deliver, message))
            self._world.effects["client cut"] += 1
            if self._freeze_record is not None:
                self._freeze_record.effects += 1

    def _deliver_request(self, message: ClientMessage) -> None:
        corruptor, rng = self._driver.corruptor, self._driver.corruption_rng
        if corruptor is not None and corruptor.should_corrupt(rng):
            corruptor.fuzz_request(rng, message)
            self._on_corrupt_frame()
            return
        if self._world.plan.codec:
            message = codec.decode_client(codec.encode(message))
        self.node.on_client_message(self._client_id, message)

    def _deliver_response(self, message: ClientAnswer) -> None:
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

    def freeze(self, fault_record: FaultRecord) -> None:
        """Silently hold all messages until ``thaw``, and count them in ``fault_record``."""
        if self._buffered_messages is None:
            self._buffered_messages, self._freeze_record = [], fault_record

    def thaw(self) -> None:
        """Resume delivery, starting with the held messages."""
        messages, self._buffered_messages = self._buffered_messages, None
        for deliver, message in messages or ():
            self._deliver(deliver, message)

    def close(self) -> None:
        """Close the connection from the client side. The node detects it after a delay."""
        if self.open:
            self.open = False
            delay = self._rng.random() * DISCONNECT_DETECTION_S
            self._world.after(
                delay, self.node.client_disconnected, self._client_id, self.node.start_count
            )

    def abort(self) -> None:
        """Break the connection from the network or the node side, and notify both ends."""
        if self.open:
            self.close()
            self._world.after(self._rng.random() * DISCONNECT_DETECTION_S, self._notify_disconnect)

    def _notify_disconnect(self) -> None:
        if self._driver.link is self:
            self._driver.on_disconnect(self)
