"""The simulated network: ordered connections between hosts, which faults stall and reset.

As with TCP, a connection loses nothing while it is open. A host has the name of its process.
"""

from __future__ import annotations

import hashlib
import itertools
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import urlsplit

import trio

from jepsen_like.sim.rng import stream
from jepsen_like.world.timers import Signal, Timers
from paxos.transport import FRAME_BYTES_MAX, ChannelClosed, TransportError

if TYPE_CHECKING:
    from paxos.net.poller import Poller

LATENCIES_S = (0.001, 0.005, 0.02)
"""The longest one-way delay, of which each seed picks one."""


@dataclass(eq=False)
class Outage:
    """A fault of some links.

    Attributes:
        affects: Whether it affects the link from one host to another.
        resets: Whether it resets and refuses connections. Otherwise frames wait until it ends.
        effects: How many frames, connections and attempts to connect it has affected.
    """

    affects: Callable[[str, str], bool]
    resets: bool = False
    effects: int = 0


class Endpoint:
    """A process's attachment to the network, with its open connections."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.is_closed = False
        self.channels: dict[Channel, None] = {}

    def close(self) -> None:
        """Close all connections. Frames that were sent still arrive."""
        self.is_closed = True
        for channel in list(self.channels):
            channel.close()


class Channel:
    """One end of a connection; see ``paxos.transport.Channel``. Frames may be any objects.

    Attributes:
        on_ready: Called when frames have arrived, or the other end has closed.
        on_send: Called with the frames of each ``send_nowait``.
        on_receive: Called with frames when they arrive. It may replace them in the list.
    """

    peer: Channel

    def __init__(self, network: Network, endpoint: Endpoint, other_host: str) -> None:
        self.own_host, self.other_host = endpoint.host, other_host
        self.remote = f"memory://{other_host}"
        self.closed = False
        self.on_ready: Callable[[], None] = lambda: None
        self.on_send: Callable[[list[Any]], None] | None = None
        self.on_receive: Callable[[list[Any]], None] | None = None
        self._network, self._endpoint = network, endpoint
        self._number = next(network.channel_numbers)
        self._inbox: list[Any] = []
        # Arrival times and frames. None stands for the end of the connection.
        self._in_flight: deque[tuple[float, list[Any] | None]] = deque()
        self._is_stalled = False
        endpoint.channels[self] = None

    def __hash__(self) -> int:
        return self._number  # so that a set of channels has a reproducible order

    @property
    def unsent_bytes(self) -> int:
        """The bytes that wait for the end of a stall."""
        if not self._is_stalled:
            return 0
        return sum(len(frame) for _, frames in self._in_flight for frame in frames or ())

    def send_nowait(self, frames: Iterable[Any]) -> None:
        """See ``paxos.transport.Channel``."""
        if self.closed:
            raise ChannelClosed(f"{self.remote}: the connection is closed")
        batch = list(frames)
        if any(type(each) is bytes and len(each) > FRAME_BYTES_MAX for each in batch):
            raise ValueError(f"a frame exceeds the limit of {FRAME_BYTES_MAX} bytes")
        self._transmit(batch)
        if self.on_send is not None:
            self.on_send(batch)

    def receive_nowait(self) -> list[Any]:
        """See ``paxos.transport.Channel``."""
        frames, self._inbox = self._inbox, []
        if self.closed:
            if not frames:
                raise ChannelClosed(f"{self.remote}: the connection is closed")
            self.on_ready()  # the next call reports the end
        return frames

    def close(self) -> None:
        """See ``paxos.transport.Channel``."""
        if not self.closed:
            self._mark_closed()
            self._transmit(None)

    def reset(self) -> None:
        """Lose the frames in flight from this end, and tell its owner that it is closed."""
        self._in_flight.clear()
        if not self.closed:
            self._mark_closed()
            self.on_ready()

    def _mark_closed(self) -> None:
        self.closed = True
        del self._endpoint.channels[self]

    def _transmit(self, frames: list[Any] | None) -> None:
        delay_s = self._network.draw_latency_s(self.own_host, self.other_host)
        if frames is not None and self._network.extra_delay_s is not None:
            delay_s += self._network.extra_delay_s(self, frames)
        self._in_flight.append((trio.current_time() + delay_s, frames))
        if len(self._in_flight) == 1:
            self._network.timers.call_later(delay_s, self._deliver)

    def _deliver(self) -> None:
        network, peer = self._network, self.peer
        self._is_stalled = False
        if not self._in_flight:
            return  # it was reset
        if network.hold(self.own_host, self.other_host, self._deliver):
            self._is_stalled = True
            return
        frames = self._in_flight.popleft()[1]
        if self._in_flight:
            delay_s = max(0.0, self._in_flight[0][0] - trio.current_time())
            network.timers.call_later(delay_s, self._deliver)
        if peer.closed:
            return
        network.record_delivery(self.own_host, self.other_host, frames)
        if frames is None:
            peer._mark_closed()
        else:
            if peer.on_receive is not None:
                peer.on_receive(frames)
            peer._inbox += frames
        peer.on_ready()


class Listener(NamedTuple):
    """The endpoint that listens at an address, and its callback for new connections."""

    endpoint: Endpoint
    accept: Callable[[Channel], None]


class Network:
    """The links between all hosts of one run.

    Attributes:
        listeners: The latest listener at each address. Its endpoint may be closed.
        deliveries: How many times frames have arrived.
        on_delivery: Called with the two hosts and the frames, or None for the end of a connection.
        extra_delay_s: Returns an additional delay for frames that a channel sends.
    """

    def __init__(self, seed: int, timers: Timers) -> None:
        self.timers = timers
        self.listeners: dict[str, Listener] = {}
        self.deliveries = 0
        self.on_delivery: Callable[[str, str, list[Any] | None], None] | None = None
        self.extra_delay_s: Callable[[Channel, list[Any]], float] | None = None
        self.channel_numbers = itertools.count()
        self._seed = seed
        self._latency_s_max = stream(seed, "latency").choice(LATENCIES_S)
        # One generator for each link, so that removing a fault disturbs other links less.
        self._link_rngs: dict[tuple[str, str], Random] = {}
        self._endpoints: dict[str, Endpoint] = {}
        self._outages: list[Outage] = []
        self._held: list[Callable[[], None]] = []
        self._trace = hashlib.sha256()

    @property
    def digest(self) -> str:
        """Identifies who has sent how many frames to whom, and when."""
        return self._trace.hexdigest()[:12]

    def attach(self, host: str) -> Endpoint:
        """Return the endpoint for a new process on a host."""
        self._endpoints[host] = endpoint = Endpoint(host)
        return endpoint

    def begin(self, outage: Outage) -> None:
        """Begin an outage."""
        self._outages.append(outage)
        for endpoint in self._endpoints.values() if outage.resets else ():
            for channel in list(endpoint.channels):
                if not channel.closed and self._find_outage(
                    channel.own_host, channel.other_host, True
                ):
                    channel.reset()
                    channel.peer.reset()

    def end(self, outage: Outage) -> None:
        """End an outage, unless it has ended."""
        if outage in self._outages:
            self._outages.remove(outage)
            held, self._held = self._held, []
            for resume in held:
                self.timers.call_later(0, resume)

    def hold(self, source: str, target: str, resume: Callable[[], None]) -> bool:
        """Return whether a link is stalled. If so, call ``resume`` when any outage has ended."""
        if not self._outages or not self._find_outage(source, target, False):
            return False
        self._held.append(resume)
        return True

    def _find_outage(self, source: str, target: str, resets: bool) -> bool:
        for outage in self._outages if source != target else ():
            if outage.resets == resets and outage.affects(source, target):
                outage.effects += 1
                return True
        return False

    def draw_latency_s(self, source: str, target: str) -> float:
        """Return the delay of one transmission."""
        if source == target:
            return 0.0
        if (rng := self._link_rngs.get((source, target))) is None:
            rng = self._link_rngs[source, target] = stream(self._seed, f"link {source} {target}")
        return self._latency_s_max * (0.05 + 0.95 * rng.random())

    def record_delivery(self, source: str, target: str, frames: list[Any] | None) -> None:
        """Add a delivery to the digest. Its content may hold a real time, and is left out."""
        self.deliveries += 1
        self._trace.update(
            f"{trio.current_time()!r} {source} {target} {len(frames or ())}".encode()
        )
        if self.on_delivery is not None:
            self.on_delivery(source, target, frames)

    def open(self, endpoint: Endpoint, address: str) -> Channel | None:
        """Connect to an address at once. Return None if the connection is refused."""
        listener = self.listeners.get(address)
        if listener is None or listener.endpoint.is_closed or endpoint.is_closed:
            return None
        if self._find_outage(endpoint.host, listener.endpoint.host, True):
            return None
        near = Channel(self, endpoint, listener.endpoint.host)
        far = Channel(self, listener.endpoint, endpoint.host)
        near.peer, far.peer = far, near
        listener.accept(far)
        return near

    async def connect(self, endpoint: Endpoint, address: str) -> Channel | None:
        """Like ``open``, but after a round trip, which waits out any stall."""
        listener = self.listeners.get(address)
        other_host = address if listener is None else listener.endpoint.host
        for link in ((endpoint.host, other_host), (other_host, endpoint.host)):
            await self.timers.sleep(self.draw_latency_s(*link))
            while self.hold(*link, (resumed := Signal()).set):
                await resumed.wait()
        return self.open(endpoint, address)


class SimulatedTransport:
    """A process's ``Transport`` for every URL.

    Any process may listen at ``memory://NAME``. With another scheme, a process listens at a port
    of its own host, as in ``tcp://replica-1:7001``.

    Args:
        network: The network.
        endpoint: The process's endpoint.
        on_connect: Called with each channel that ``connect`` returns.
    """

    schemes: tuple[str, ...] = ("memory",)

    def __init__(
        self,
        network: Network,
        endpoint: Endpoint,
        on_connect: Callable[[Channel], None] = lambda _: None,
    ) -> None:
        self._network, self._endpoint, self._on_connect = network, endpoint, on_connect

    def select(self, url: str) -> SimulatedTransport:
        """Return this transport. The method serves as a ``transport_for``."""
        return self

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See ``paxos.transport.Transport``."""
        channel = await self._network.connect(self._endpoint, urlsplit(url).netloc)
        if channel is None:
            raise TransportError(f"{url}: connection refused")
        channel.on_ready = lambda: doorbell.wake(channel)
        self._on_connect(channel)
        return channel

    @asynccontextmanager
    async def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Any], None]
    ) -> AsyncIterator[str]:
        """See ``paxos.transport.Transport``."""

        def on_accept(channel: Channel) -> None:
            channel.on_ready = lambda: doorbell.wake(channel)
            accept(channel)

        parts, listeners = urlsplit(url), self._network.listeners
        host = self._endpoint.host
        address = parts.netloc if parts.scheme == "memory" else f"{host}:{parts.port}"
        if self._endpoint.is_closed:
            raise TransportError(f"{url}: the process was killed")
        if address in listeners and not listeners[address].endpoint.is_closed:
            raise TransportError(f"{url}: the address is in use")
        listeners[address] = listener = Listener(self._endpoint, on_accept)
        try:
            yield url
        finally:
            if listeners[address] is listener:  # keep the host, whose links may be stalled
                listeners[address] = listener._replace(endpoint=Endpoint(host))
                listeners[address].endpoint.close()
