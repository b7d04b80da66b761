"""A fault-injecting TCP proxy for all links of a live run. It needs no root privileges.

Each pair of communicating parties has one listening socket and two directed links. Like TCP, the
proxy never drops or reorders bytes within a connection. It does not inspect the data, and it counts
the bytes and connections that each fault affects.
"""

from __future__ import annotations

import random
import socket
import struct
from collections import Counter, deque
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager

import trio

from jepsen_like.live.network import FAIR, Cut, Link, Party, Seen, Weather, node_party
from paxos.core.ids import NodeId

HOST = "127.0.0.1"
READ_BYTES = 64 * 1024

HELD_BYTES_MAX = 1024 * 1024
"""Buffer limit per connection and direction, above which the sender gets backpressure."""

RESEND_FIRST_S = 0.2
"""TCP's minimum retransmission timeout, which doubles on each retry."""

RESEND_MAX_S = 1.6
"""Maximum simulated retransmission timeout."""

PACKET_BYTES = 1400

_RESET = struct.pack("ii", 1, 0)  # SO_LINGER with timeout 0: close sends a TCP RST


class _DirectedLink:
    """A directed link: its cuts, conditions and counters."""

    def __init__(self, rng: random.Random) -> None:
        self.cuts: Counter[Cut] = Counter()
        self.weather = FAIR
        self.withheld = 0
        self.broken = 0
        self.disturbed = 0
        self._rng = rng
        self._free_at = 0.0  # when a rate-limited link is next idle
        self._changed = trio.Event()

    @property
    def held(self) -> bool:
        """Whether the link is cut."""
        return bool(self.cuts["hold"] or self.cuts["reset"])

    def change(self) -> None:
        """Wake the tasks that wait for the link's state to change."""
        self._changed.set()
        self._changed = trio.Event()

    async def wait_open(self) -> None:
        """Wait until the link is not cut."""
        while self.held:
            await self._changed.wait()

    def due(self, size: int, now: float) -> float:
        """Return the delivery time for ``size`` bytes sent at ``now``."""
        weather = self.weather
        if weather is FAIR:
            return now
        at = now
        if weather.bytes_per_s:
            at = self._free_at = max(self._free_at, now) + size / weather.bytes_per_s
        at += weather.delay_s + weather.jitter_s * self._rng.random()
        at += self._resending_s(size)
        if at > now:
            self.disturbed += size
        return at

    def _resending_s(self, size: int) -> float:
        """Return the simulated retransmission delay for ``size`` bytes."""
        loss, wait_s, total_s = self.weather.loss, RESEND_FIRST_S, 0.0
        lost = 1 - (1 - loss) ** (1 + size // PACKET_BYTES)  # at least one packet is lost
        while wait_s <= RESEND_MAX_S and self._rng.random() < lost:
            total_s += wait_s
            wait_s *= 2
            lost = loss
        return total_s


class _Flow:
    """One direction of a connection, with a buffer of undelivered data."""

    def __init__(
        self, way: _DirectedLink, source: trio.SocketStream, sink: trio.SocketStream
    ) -> None:
        self._way = way
        self._source = source
        self._sink = sink
        self._queue: deque[tuple[float, bytes]] = deque()
        self._bytes = 0
        self._last_due = 0.0
        self._progress = trio.Event()

    async def run(self) -> None:
        """Forward data until the sender closes, then send EOF to the receiver.

        Raises:
            trio.BrokenResourceError: One side of the connection broke.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._take)
            await self._give()

    async def _take(self) -> None:
        while True:
            while self._bytes > HELD_BYTES_MAX:
                await self._wait()
            try:
                data = await self._source.receive_some(READ_BYTES)
            except trio.BrokenResourceError:
                # The sender died, but its buffered data is still delivered.
                data = b""
            if self._way.held:
                self._way.withheld += len(data)
            due = self._way.due(len(data), trio.current_time())
            self._last_due = max(due, self._last_due)
            self._queue.append((self._last_due, data))
            self._bytes += len(data)
            self._notify()
            if not data:
                return

    async def _give(self) -> None:
        while True:
            while not self._queue:
                await self._wait()
            due, data = self._queue[0]
            if due > trio.current_time():
                await trio.sleep_until(due)
            await self._way.wait_open()
            self._queue.popleft()
            if not data:
                await self._sink.send_eof()
                return
            await self._sink.send_all(data)
            self._bytes -= len(data)
            self._notify()

    def _notify(self) -> None:
        self._progress.set()
        self._progress = trio.Event()

    async def _wait(self) -> None:
        await self._progress.wait()


class _LinkListener:
    """The proxy listener for one pair of parties, with its connections and both links."""

    def __init__(
        self,
        there: _DirectedLink,
        back: _DirectedLink,
        listener: trio.SocketListener,
        target: tuple[str, int],
    ) -> None:
        self._there = there
        self._back = back
        self._listener = listener
        self._target = target
        self._open: dict[trio.CancelScope, bool] = {}  # True once both ends are connected
        self.port: int = listener.socket.getsockname()[1]

    async def run(self, nursery: trio.Nursery) -> None:
        """Accept connections until canceled."""
        await trio.serve_listeners(self._carry, [self._listener], handler_nursery=nursery)

    def break_all(self) -> int:
        """Reset all connections, and return the number that were established."""
        broken = sum(self._open.values())
        for scope in self._open:
            scope.cancel()
            self._open[scope] = False
        return broken

    async def _carry(self, near: trio.SocketStream) -> None:
        streams = [near]
        with trio.CancelScope() as scope:
            self._open[scope] = False
            try:
                if self._refusing:
                    self._there.withheld += 1
                    return
                if self._there.held or self._back.held:
                    # The handshake stalls until both directions work.
                    self._there.withheld += 1
                    await self._there.wait_open()
                    await self._back.wait_open()
                far = await trio.open_tcp_stream(*self._target)
                streams.append(far)
                self._open[scope] = True
                await _join(_Flow(self._there, near, far), _Flow(self._back, far, near))
            except (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
                # One end is gone. The other gets a reset below, as it would without a proxy.
                pass
            finally:
                del self._open[scope]
                for stream in streams:
                    _reset(stream)

    @property
    def _refusing(self) -> bool:
        return bool(self._there.cuts["reset"] or self._back.cuts["reset"])


async def _join(*flows: _Flow) -> None:
    try:
        async with trio.open_nursery() as nursery:
            for flow in flows:
                nursery.start_soon(flow.run)
    except* (trio.BrokenResourceError, trio.ClosedResourceError):
        # A failure in either direction ends both.
        pass


def _reset(stream: trio.SocketStream) -> None:
    try:
        stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    except OSError:
        pass  # it is closed already
    stream.socket.close()


class FaultProxy:
    """A ``Network`` that proxies every connection. Created by ``open_proxy``.

    The node with the higher ID connects to the lower one, and clients connect to every node.
    """

    def __init__(self, nodes: Mapping[NodeId, tuple[str, int]], rng: random.Random) -> None:
        self._nodes = dict(nodes)
        self._rng = rng
        self._links: dict[Link, _DirectedLink] = {}
        self._listeners: dict[tuple[Party, NodeId], _LinkListener] = {}

    async def _open(self, dialler: Party, node: NodeId) -> _LinkListener:
        there, back = Link(dialler, node_party(node)), Link(node_party(node), dialler)
        for link in (there, back):
            self._links[link] = _DirectedLink(random.Random(self._rng.getrandbits(64)))
        listeners = await trio.open_tcp_listeners(0, host=HOST)
        door = _LinkListener(self._links[there], self._links[back], listeners[0], self._nodes[node])
        self._listeners[dialler, node] = door
        return door

    # --- faults -----------------------------------------------------------------------------------

    def cut(self, links: Iterable[Link], how: Cut) -> None:
        """See ``Network``."""
        for link in links:
            way = self._links[link]
            way.cuts[how] += 1
            way.change()
            if how == "reset":
                way.broken += self._listener_for(link).break_all()

    def repair(self, links: Iterable[Link], how: Cut) -> None:
        """See ``Network``."""
        for link in links:
            way = self._links[link]
            way.cuts[how] = max(0, way.cuts[how] - 1)
            way.change()

    def set_weather(self, links: Iterable[Link], weather: Weather) -> None:
        """See ``Network``."""
        for link in links:
            self._links[link].weather = weather

    def heal(self) -> None:
        """See ``Network``."""
        for way in self._links.values():
            way.cuts.clear()
            way.weather = FAIR
            way.change()

    def seen(self, links: Iterable[Link]) -> Seen:
        """See ``Network``."""
        ways = [self._links[link] for link in links]
        return Seen(
            sum(way.withheld for way in ways),
            sum(way.broken for way in ways),
            sum(way.disturbed for way in ways),
        )

    # --- addresses --------------------------------------------------------------------------------

    def prefix(self, node: NodeId) -> Sequence[str]:
        """See ``Network``."""
        return ()

    def address(self, dialler: Party, node: NodeId) -> tuple[str, int]:
        """See ``Network``."""
        door = self._listeners.get((dialler, node))
        return (HOST, door.port) if door is not None else self._nodes[node]

    def listen_address(self, node: NodeId) -> tuple[str, int]:
        """See ``Network``."""
        return self._nodes[node]

    def _listener_for(self, link: Link) -> _LinkListener:
        for (dialler, node), door in self._listeners.items():
            if {dialler, node_party(node)} == set(link):
                return door
        raise KeyError(link)


@asynccontextmanager
async def open_proxy(
    nodes: Mapping[NodeId, tuple[str, int]], sites: Sequence[Party], rng: random.Random
) -> AsyncIterator[FaultProxy]:
    """Run a proxy for every link for the duration of the context.

    Args:
        nodes: The listen address of each node.
        sites: The client sites.
        rng: Randomness for jitter and loss.
    """
    proxy = FaultProxy(nodes, rng)
    async with trio.open_nursery() as nursery:
        for node in nodes:
            diallers = [node_party(other) for other in nodes if other > node]
            for dialler in (*diallers, *sites):
                door = await proxy._open(dialler, node)  # this is the proxy's factory
                nursery.start_soon(door.run, nursery)
        try:
            yield proxy
        finally:
            nursery.cancel_scope.cancel()
