"""The simulated network between nodes, with fault injection.

Without faults, a connection follows the transport contract: it delivers whole frames, in order and
at most once, until it closes. Faults drop, duplicate, delay, reorder or corrupt frames, or replay
them after their connection has closed. Links can also be slow or clogged, which overflows send
buffers. Each direction of each link has separate random streams, and in some plans its own latency
and bandwidth.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING

from jepsen_like.sim.net.bandwidth import SEGMENT_BYTES, Transmitter
from jepsen_like.sim.net.frame_corruption import FrameCorruptor
from jepsen_like.sim.net.shaper import Flow, Shaper
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.schedule import FaultRecord
from jepsen_like.sim.world import World
from paxos import codec
from paxos.core.ids import Voter
from paxos.core.messages import PeerMessage

if TYPE_CHECKING:
    from jepsen_like.sim.nodes.node import SimNode

Link = tuple[int, int]
"""A directed link, as (sender's node ID, receiver's node ID)."""

DISCONNECT_DETECTION_S = 0.05
"""Maximum time for a peer to detect a closed connection."""
RECONNECT_DELAY_S = 0.1
"""Maximum delay between connection attempts."""

ROUTE_TIMEOUTS = 0.75
"""The time for which unequal links keep their latencies, in election timeouts.

A race needs one order of several latencies, so a run with fixed latencies would usually miss it.
"""


class LinkCut:
    """A fault that blocks a link.

    Args:
        mode: "drop" discards frames silently. "hold" and "clog" buffer them, up to the send buffer
            limit, until the link is restored. "break" closes the connection.
        fault_record: Counts the blocked frames.
    """

    __slots__ = ("fault_record", "mode")

    def __init__(self, mode: str, fault_record: FaultRecord) -> None:
        self.mode = mode
        self.fault_record = fault_record


class _PeerConnection:
    """The connection state of two nodes. ``epoch`` identifies the current connection."""

    __slots__ = ("epoch", "high", "low", "rng", "up")

    def __init__(self, low: int, high: int, rng: random.Random) -> None:
        self.low = low
        self.high = high
        self.rng = rng  # for connection and detection delays
        self.up = False
        self.epoch = 0


class _DirectedLink:
    """One direction of a link: its buffered frames, faults and random streams."""

    def __init__(self, seed: int, sender: int, to: int, pair: _PeerConnection) -> None:
        self.sender = sender
        self.to = to
        self.pair = pair
        self.last_arrival_at = 0.0  # arrival time of the last frame, to preserve order
        self.cuts: list[LinkCut] = []
        self.buffered_frames: list[Sequence[PeerMessage]] = []
        self.buffered_bytes = 0
        self.transmitter: Transmitter | None = None  # if the plan limits the bandwidth
        self.flow: Flow | None = None  # if a lasting fault limits it instead
        self.bytes_per_s = 0.0  # the bandwidth limit of a fault; 0 for unlimited
        self.draining = False  # a slow link is transmitting the first held frames
        self.throttle_fault: FaultRecord | None = None  # the fault that limits the bandwidth
        self.loss_rate = 0.0  # temporary loss rate
        self.lost_types: tuple[type, ...] = ()  # the messages that a fault drops selectively
        self.faults_enabled = True
        self.latency_random = stream(seed, "latency", sender, to).random
        self._seed = seed
        self._route, self._distance = -1, 0.0

    def distance(self, route: int) -> float:
        """Return this link's fraction of ``Plan.link_spread_s`` during the period ``route``.

        Each pair of nodes is near or far, and one direction usually takes most of the round trip,
        as with a congested uplink. A follower can then know a decision long before the leader.
        """
        if route != self._route:
            rng = stream(self._seed, "route", self.pair.low, self.pair.high, route)
            round_trip, share = rng.choice((0.0, 0.5, 1.0, 1.0, 1.0)), rng.betavariate(0.1, 0.1)
            self._route = route
            self._distance = round_trip * (share if self.sender < self.to else 1 - share)
        return self._distance

    def take_receiving(self, now: float) -> bool:
        """Return whether a part of a message has arrived since the last call."""
        if self.flow is not None:
            is_receiving, self.flow.is_receiving = self.flow.is_receiving, False
            return is_receiving
        return self.transmitter is not None and self.transmitter.take_receiving(now)

    def _make_rng(self, purpose: str) -> random.Random:
        return stream(self._seed, purpose, self.sender, self.to)

    @cached_property
    def loss_random(self) -> Callable[[], float]:
        return self._make_rng("loss").random

    @cached_property
    def delay_rng(self) -> random.Random:
        return self._make_rng("delay")

    @cached_property
    def duplication_rng(self) -> random.Random:
        return self._make_rng("duplication")

    @cached_property
    def corruption_rng(self) -> random.Random:
        return self._make_rng("corruption")

    @cached_property
    def reordering_random(self) -> Callable[[], float]:
        return self._make_rng("reordering").random

    @cached_property
    def replay_rng(self) -> random.Random:
        return self._make_rng("replay")


class Network:
    """Connections between nodes."""

    def __init__(self, world: World, corruptor: FrameCorruptor) -> None:
        self._world = world
        self._plan = world.plan
        self._corruptor = corruptor
        self._nodes: dict[int, SimNode] = {}
        self._connections: dict[Link, _PeerConnection] = {}  # by (lower node ID, higher node ID)
        self._links: dict[Link, _DirectedLink] = {}

    def add(self, node: SimNode) -> None:
        """Attach a node to the network."""
        number, seed = node.voter.node, self._world.seed
        for other in self._nodes:
            pair = _PeerConnection(other, number, stream(seed, "connections", other, number))
            self._connections[other, number] = pair
            for channel in (other, number), (number, other):
                link = self._links[channel] = _DirectedLink(seed, *channel, pair)
                slowest, fastest = self._plan.link_bytes_per_s
                if fastest:
                    exponent = stream(seed, "bandwidth", *channel).random()
                    link.transmitter = Transmitter(slowest * (fastest / slowest) ** exponent)
        self._nodes[number] = node

    # --- frames ---

    def send(self, sender: int, to: int, messages: Sequence[PeerMessage]) -> None:
        """Send the messages that one event loop iteration produced for one peer."""
        channel = self._links[sender, to]
        if not channel.pair.up:
            return
        if self._plan.codec:
            messages = [codec.decode_peer(codec.encode(message)) for message in messages]
        if channel.faults_enabled:
            if channel.cuts:
                self._on_blocked(channel, messages)
                return
            if self._plan.loss or channel.loss_rate or channel.lost_types:
                messages = self._apply_loss(channel, messages)
                if not messages:
                    return
        self._transmit(channel, messages)

    def take_receiving(self, to: int) -> list[Voter]:
        """Return the peers from which a part of a frame has reached ``to`` since the last call."""
        return [
            self._nodes[link.sender].voter
            for link in self._links.values()
            if link.to == to and link.take_receiving(self._world.now) and not link.cuts
        ]

    def is_replaced(self, leader: int) -> bool:
        """Whether most of a busy leader's peers would have closed their connections to it."""
        peers = [node for number, node in self._nodes.items() if number != leader and node.up]
        return 2 * sum(leader in peer.replica.replaced_peers for peer in peers) > len(peers)

    def _transmit(self, channel: _DirectedLink, messages: Sequence[PeerMessage]) -> None:
        """Transmit frames immediately, or queue them if the link has a bandwidth limit."""
        if channel.flow is not None:
            self._world.effects["slow link"] += len(messages)
            for message in messages:
                channel.flow.shaper.send(channel.flow, message)
        elif channel.bytes_per_s:
            self._queue(channel, messages)
        else:
            self._schedule_delivery(channel, messages)

    def _schedule_delivery(self, channel: _DirectedLink, messages: Sequence[PeerMessage]) -> None:
        now, plan = self._world.now, self._plan
        latency_min_s, jitter_mean_s = plan.latency_s
        if plan.link_spread_s:
            route = int(now / (ROUTE_TIMEOUTS * plan.timing.election_timeout_s))
            latency_min_s += plan.link_spread_s * channel.distance(route)
        jitter_s = jitter_mean_s * channel.latency_random() * 2
        first, sent_at = 0, now
        if channel.transmitter is not None and channel.flow is None:
            for end, message in enumerate(messages):
                size = len(codec.encode(message))
                if size > SEGMENT_BYTES and first < end:  # the earlier frames do not wait for it
                    self._deliver_at(channel, messages[first:end], sent_at + latency_min_s)
                    first = end
                sent_at = channel.transmitter.transmit(size, now, latency_min_s)
        self._deliver_at(channel, messages[first:], sent_at + latency_min_s + jitter_s)

    def _deliver_at(
        self, channel: _DirectedLink, messages: Sequence[PeerMessage], arrival_at: float
    ) -> None:
        """Schedule the arrival of frames, subject to the background faults."""
        world, plan = self._world, self._plan
        before, epoch = channel.last_arrival_at, channel.pair.epoch
        sender = self._nodes[channel.sender].voter
        if channel.faults_enabled:
            if plan.corruption and channel.corruption_rng.random() < plan.corruption:
                self._corrupt(channel, sender, messages)
                return
            if plan.spikes:
                arrival_at += self._latency_spike_s(channel)
            if (
                plan.overtaking
                and before > arrival_at
                and channel.reordering_random() < plan.overtaking
            ):
                world.effects["reordering"] += len(messages)
                world.at(arrival_at, self._deliver, channel, sender, epoch, messages)
                return
            if plan.duplication or plan.replays:
                self._duplicate(channel, sender, messages, arrival_at)
        arrival_at = max(arrival_at, before)
        channel.last_arrival_at = arrival_at
        world.at(arrival_at, self._deliver, channel, sender, epoch, messages)

    def _corrupt(
        self, channel: _DirectedLink, sender: Voter, messages: Sequence[PeerMessage]
    ) -> None:
        """Corrupt a frame. The receiver closes the connection, so the frames are not delivered."""
        self._world.effects["corruption"] += 1
        self._corruptor.fuzz_peer_frame(
            channel.corruption_rng, sender, channel.corruption_rng.choice(messages)
        )
        self.break_connection(channel.sender, channel.to)

    def _queue(self, channel: _DirectedLink, messages: Sequence[PeerMessage]) -> None:
        """Queue frames on a slow link, or drop them if the send buffer is full."""
        if channel.buffered_bytes > self._plan.outbox_bytes:
            self._world.effects["full outbox"] += len(messages)
            return
        channel.buffered_frames.append(messages)
        channel.buffered_bytes += _encoded_size(messages)
        self._world.effects["slow link"] += len(messages)
        if channel.throttle_fault is not None:
            channel.throttle_fault.effects += len(messages)
        if not channel.draining:
            channel.draining = True
            delay = _encoded_size(messages) / channel.bytes_per_s
            self._world.after(delay, self._drain, channel, channel.pair.epoch)

    def _drain(self, channel: _DirectedLink, epoch: int) -> None:
        """Transmit the first queued frames of a slow link, and schedule the next."""
        if epoch != channel.pair.epoch:
            return
        if not channel.buffered_frames or channel.cuts or not channel.bytes_per_s:
            channel.draining = False
            return
        messages = channel.buffered_frames.pop(0)
        channel.buffered_bytes -= _encoded_size(messages)
        self._schedule_delivery(channel, messages)
        if channel.buffered_frames:
            delay = _encoded_size(channel.buffered_frames[0]) / channel.bytes_per_s
            self._world.after(delay, self._drain, channel, epoch)
        else:
            channel.draining = False

    def _release(self, channel: _DirectedLink) -> None:
        """Release the held frames if the link is no longer blocked."""
        if not channel.cuts:
            buffered_frames = channel.buffered_frames
            channel.buffered_frames = []
            channel.buffered_bytes = 0
            for messages in buffered_frames:
                self._transmit(channel, messages)

    def _apply_loss(
        self, channel: _DirectedLink, messages: Sequence[PeerMessage]
    ) -> Sequence[PeerMessage]:
        rate = max(self._plan.loss, channel.loss_rate)
        kept = [
            message
            for message in messages
            if channel.loss_random() >= rate and type(message) not in channel.lost_types
        ]
        self._world.effects["loss"] += len(messages) - len(kept)
        return kept

    def _latency_spike_s(self, channel: _DirectedLink) -> float:
        if channel.delay_rng.random() >= self._plan.spikes:
            return 0.0
        self._world.effects["delay"] += 1
        return channel.delay_rng.random() * 2 * self._plan.timing.election_timeout_s

    def _duplicate(
        self,
        channel: _DirectedLink,
        sender: Voter,
        messages: Sequence[PeerMessage],
        arrival_at: float,
    ) -> None:
        plan, world, epoch = self._plan, self._world, channel.pair.epoch
        if channel.duplication_rng.random() < plan.duplication:
            world.effects["duplication"] += len(messages)
            deliver_at = arrival_at + channel.duplication_rng.random() * 0.05
            world.at(deliver_at, self._deliver, channel, sender, epoch, messages)
        if channel.replay_rng.random() < plan.replays:
            world.effects["late replay"] += len(messages)
            deliver_at = (
                arrival_at + channel.replay_rng.random() * 5 * plan.timing.election_timeout_s
            )
            world.at(deliver_at, self._deliver, channel, sender, None, messages)

    def _deliver(
        self,
        channel: _DirectedLink,
        sender: Voter,
        epoch: int | None,
        messages: Sequence[PeerMessage],
    ) -> None:
        if epoch is not None and epoch != channel.pair.epoch:
            return  # frames in flight are lost with their connection
        if channel.cuts:
            # Held frames are later attributed to the node's current incarnation, so drop frames
            # sent before the node was wiped.
            if channel.pair.up and sender == self._nodes[channel.sender].voter:
                self._on_blocked(channel, messages)
            return
        node = self._nodes[channel.to]
        if node.up:
            node.receive(sender, messages)

    def _on_blocked(self, channel: _DirectedLink, messages: Sequence[PeerMessage]) -> None:
        cut = channel.cuts[-1]
        self._world.effects["clogged link" if cut.mode == "clog" else "partition"] += len(messages)
        cut.fault_record.effects += len(messages)
        if cut.mode not in ("hold", "clog"):
            return
        if channel.buffered_bytes > self._plan.outbox_bytes:
            self._world.effects["full outbox"] += len(messages)
            return
        channel.buffered_frames.append(messages)
        channel.buffered_bytes += _encoded_size(messages)

    # --- connections ---

    def connect_node(self, number: int) -> None:
        """Connect a started node to all others."""
        for pair in self._node_connections(number):
            self._world.after(pair.rng.random() * RECONNECT_DELAY_S, self._connect, pair)

    def disconnect_node(self, number: int, silent: bool) -> None:
        """Disconnect a stopped node. If ``silent`` is set, peers notice one second later."""
        for pair in self._node_connections(number):
            if pair.up:
                self._close(pair)
                other = pair.low if pair.high == number else pair.high
                delay = pair.rng.random() * DISCONNECT_DETECTION_S + (1.0 if silent else 0.0)
                self._world.after(delay, self._notify_disconnect, pair, number, other, pair.epoch)

    def break_connection(self, one: int, other: int) -> bool:
        """Close the connection between two running nodes, which then try to reconnect.

        Returns:
            Whether the nodes were connected.
        """
        pair = self._connections[min(one, other), max(one, other)]
        if not pair.up:
            return False
        self._close(pair)
        for node, peer in ((one, other), (other, one)):
            delay = pair.rng.random() * DISCONNECT_DETECTION_S
            self._world.after(delay, self._notify_disconnect, pair, peer, node, pair.epoch)
        self._world.after(
            DISCONNECT_DETECTION_S + pair.rng.random() * RECONNECT_DELAY_S, self._connect, pair
        )
        return True

    def _close(self, pair: _PeerConnection) -> None:
        pair.up = False
        pair.epoch += 1
        for channel in self._both_directions(pair):
            channel.last_arrival_at = 0.0
            if channel.transmitter is not None:
                channel.transmitter.reset()
            if channel.flow is not None:
                channel.flow.frames.clear()
            channel.draining = False
            channel.buffered_frames.clear()
            channel.buffered_bytes = 0

    def _notify_disconnect(self, pair: _PeerConnection, peer: int, node: int, epoch: int) -> None:
        """Notify ``node`` that the peer with ID ``peer`` disconnected, unless it reconnected."""
        if self._nodes[node].up and pair.epoch == epoch:
            self._nodes[node].peer_disconnected(self._nodes[peer].voter)

    def _connect(self, pair: _PeerConnection) -> None:
        low_node, high_node = self._nodes[pair.low], self._nodes[pair.high]
        if pair.up or not (low_node.up and high_node.up):
            return
        if any(channel.cuts for channel in self._both_directions(pair)):
            self._world.after(RECONNECT_DELAY_S * (0.5 + pair.rng.random()), self._connect, pair)
            return
        low_node.check_reported_log_end(high_node)
        high_node.check_reported_log_end(low_node)
        pair.epoch += 1
        pair.up = True
        low_node.peer_connected(high_node.voter, high_node.runs_earlier_release)
        high_node.peer_connected(low_node.voter, low_node.runs_earlier_release)

    def _both_directions(self, pair: _PeerConnection) -> tuple[_DirectedLink, _DirectedLink]:
        return self._links[pair.low, pair.high], self._links[pair.high, pair.low]

    def _node_connections(self, number: int) -> list[_PeerConnection]:
        return [pair for link, pair in self._connections.items() if number in link]

    # --- faults ---

    def cut(self, links: Iterable[Link], cut: LinkCut) -> None:
        """Block ``links`` until ``repair`` is called."""
        for link in links:
            self._links[link].cuts.append(cut)
            if cut.mode == "break" and self.break_connection(*link):
                self._world.effects["disconnect"] += 1
                cut.fault_record.effects += 1

    def repair(self, links: Iterable[Link], cut: LinkCut) -> None:
        """Undo one ``cut``, and deliver the held frames if no other cut remains."""
        for link in links:
            channel = self._links[link]
            if cut in channel.cuts:
                channel.cuts.remove(cut)
            self._release(channel)

    def throttle(
        self, links: Iterable[Link], bytes_per_s: float, fault_record: FaultRecord | None
    ) -> None:
        """Limit the bandwidth of ``links``. 0 removes the limit."""
        for link in links:
            channel = self._links[link]
            channel.bytes_per_s, channel.throttle_fault = bytes_per_s, fault_record
            if not bytes_per_s:
                self._release(channel)

    def shape(self, links: Iterable[Link], shaper: Shaper) -> None:
        """Put ``links`` behind one shaper."""
        for link in links:
            channel = self._links[link]
            channel.flow = Flow(shaper, partial(self._schedule_delivery, channel))

    def set_loss_rate(self, sender: int, rate: float) -> None:
        """Set the fraction of a node's outgoing messages that is dropped."""
        for channel in self._links.values():
            if channel.sender == sender:
                channel.loss_rate = rate

    def set_lost_types(self, links: Iterable[Link], types: tuple[type, ...]) -> None:
        """Drop the messages of these types on ``links``, and no others."""
        for link in links:
            self._links[link].lost_types = types

    def heal(self, nodes: Collection[int]) -> None:
        """Disable all faults on the links among ``nodes``. Other links are unchanged."""
        for link, channel in self._links.items():
            if channel.sender in nodes and channel.to in nodes:
                for cut in list(channel.cuts):
                    self.repair([link], cut)
                channel.bytes_per_s, channel.loss_rate = 0.0, 0.0
                if channel.flow is not None:
                    channel.flow.shaper.bytes_per_s = self._plan.link_bytes_per_s[1]
                channel.faults_enabled = False
                self._release(channel)


def _encoded_size(messages: Sequence[PeerMessage]) -> int:
    return sum(len(codec.encode(message)) for message in messages)
