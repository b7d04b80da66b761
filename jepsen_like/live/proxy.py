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

from jepsen_like.live.network import (
    NORMAL_CONDITIONS,
    CutMode,
    Endpoint,
    Link,
    LinkConditions,
    LinkCounters,
    node_endpoint,
)
from paxos.core.ids import NodeId

HOST = "127.0.0.1"
READ_CHUNK_BYTES = 64 * 1024

BUFFER_BYTES_MAX = 1024 * 1024
"""Buffer limit per connection and direction, above which the sender gets backpressure."""

RETRANSMIT_TIMEOUT_MIN_S = 0.2
"""TCP's minimum retransmission timeout, which doubles on each retry."""

RETRANSMIT_TIMEOUT_MAX_S = 1.6
"""Maximum simulated retransmission timeout."""

PACKET_BYTES = 1400

BURST_S = 0.02
"""A rate-limited link delivers the data of this interval at once."""

_LINGER_RESET_OPTION = struct.pack("ii", 1, 0)  # SO_LINGER with timeout 0: close sends a TCP RST


class _DirectedLink:
    """A directed link: its cuts, conditions and counters."""

    def __init__(self, rng: random.Random) -> None:
        self.cut_counts: Counter[CutMode] = Counter()
        self.conditions = NORMAL_CONDITIONS
        self.blocked_traffic = 0
        self.broken_connections = 0
        self.degraded_traffic = 0
        self._rng = rng
        self._busy_until = 0.0  # when a rate-limited link is next idle
        self._change_event = trio.Event()

    @property
    def is_cut(self) -> bool:
        """Whether the link is cut."""
        return bool(self.cut_counts["hold"] or self.cut_counts["reset"])

    def notify(self) -> None:
        """Wake the tasks that wait for the link's state to change."""
        self._change_event.set()
        self._change_event = trio.Event()

    async def wait_until_healed(self) -> None:
        """Wait until the link is not cut."""
        while self.is_cut:
            await self._change_event.wait()

    def delivery_time(self, size: int, now: float) -> float:
        """Return the delivery time for ``size`` bytes sent at ``now``, without a rate limit."""
        conditions = self.conditions
        if conditions is NORMAL_CONDITIONS:
            return now
        at = now + conditions.delay_s + conditions.jitter_s * self._rng.random()
        at += self._retransmit_delay_s(size)
        if at > now or conditions.bytes_per_s:
            self.degraded_traffic += size
        return at

    async def transmit(self, size: int, due: float) -> int:
        """Wait until some of ``size`` bytes have passed the rate limit, and return their number.

        The link is reserved for a packet or a short burst at a time. So data trickles as on a real
        link, and a backlog ends with its connection or with the limit.
        """
        if rate := self.conditions.bytes_per_s:
            size = min(size, max(PACKET_BYTES, int(rate * BURST_S)))
            # A timer that fires a little late must not lower the rate.
            start = max(self._busy_until, due, trio.current_time() - BURST_S)
            self._busy_until = start + size / rate
            await trio.sleep_until(self._busy_until)
        return size

    def _retransmit_delay_s(self, size: int) -> float:
        """Return the simulated retransmission delay for ``size`` bytes."""
        loss, wait_s, total_s = self.conditions.loss, RETRANSMIT_TIMEOUT_MIN_S, 0.0
        # At least one packet is lost.
        loss_probability = 1 - (1 - loss) ** (1 + size // PACKET_BYTES)
        while wait_s <= RETRANSMIT_TIMEOUT_MAX_S and self._rng.random() < loss_probability:
            total_s += wait_s
            wait_s *= 2
            loss_probability = loss
        return total_s


class _Flow:
    """One direction of a connection, with a buffer of undelivered data."""

    def __init__(
        self, link: _DirectedLink, source: trio.SocketStream, sink: trio.SocketStream
    ) -> None:
        self._link = link
        self._source = source
        self._sink = sink
        self._queue: deque[tuple[float, bytes]] = deque()
        self._buffered_bytes = 0
        self._last_delivery_at = 0.0
        self._progress = trio.Event()

    async def run(self) -> None:
        """Forward data until the sender closes, then send EOF to the receiver.

        Raises:
            trio.BrokenResourceError: One side of the connection broke.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._read_loop)
            await self._write_loop()

    async def _read_loop(self) -> None:
        while True:
            while self._buffered_bytes > BUFFER_BYTES_MAX:
                await self._wait()
            try:
                data = await self._source.receive_some(READ_CHUNK_BYTES)
            except trio.BrokenResourceError:
                # The sender died, but its buffered data is still delivered.
                data = b""
            if self._link.is_cut:
                self._link.blocked_traffic += len(data)
            due = self._link.delivery_time(len(data), trio.current_time())
            self._last_delivery_at = max(due, self._last_delivery_at)
            self._queue.append((self._last_delivery_at, data))
            self._buffered_bytes += len(data)
            self._notify()
            if not data:
                return

    async def _write_loop(self) -> None:
        while True:
            while not self._queue:
                await self._wait()
            due, data = self._queue[0]
            if due > trio.current_time():
                await trio.sleep_until(due)
            await self._link.wait_until_healed()
            self._queue.popleft()
            if not data:
                await self._sink.send_eof()
                return
            size = await self._link.transmit(len(data), due)
            await self._link.wait_until_healed()
            await self._sink.send_all(data[:size])
            if size < len(data):
                self._queue.appendleft((due, data[size:]))
            self._buffered_bytes -= size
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
        forward: _DirectedLink,
        reverse: _DirectedLink,
        listener: trio.SocketListener,
        target: tuple[str, int],
    ) -> None:
        self._forward_link = forward
        self._reverse_link = reverse
        self._listener = listener
        self._target = target
        self._connections: dict[trio.CancelScope, bool] = {}  # True once both ends are connected
        self.port: int = listener.socket.getsockname()[1]

    async def run(self, nursery: trio.Nursery) -> None:
        """Accept connections until canceled."""
        await trio.serve_listeners(
            self._handle_connection, [self._listener], handler_nursery=nursery
        )

    def reset_all(self) -> int:
        """Reset all connections, and return the number that were established."""
        broken_connections = sum(self._connections.values())
        for scope in self._connections:
            scope.cancel()
            self._connections[scope] = False
        return broken_connections

    async def _handle_connection(self, downstream: trio.SocketStream) -> None:
        streams = [downstream]
        with trio.CancelScope() as scope:
            self._connections[scope] = False
            try:
                if self._rejects_connections:
                    self._forward_link.blocked_traffic += 1
                    return
                if self._forward_link.is_cut or self._reverse_link.is_cut:
                    # The handshake stalls until both directions work.
                    self._forward_link.blocked_traffic += 1
                    await self._forward_link.wait_until_healed()
                    await self._reverse_link.wait_until_healed()
                upstream = await trio.open_tcp_stream(*self._target)
                streams.append(upstream)
                self._connections[scope] = True
                await _run_flows(
                    _Flow(self._forward_link, downstream, upstream),
                    _Flow(self._reverse_link, upstream, downstream),
                )
            except OSError, trio.BrokenResourceError, trio.ClosedResourceError:
                # One end is gone. The other gets a reset below, as it would without a proxy.
                pass
            finally:
                del self._connections[scope]
                for stream in streams:
                    _reset(stream)

    @property
    def _rejects_connections(self) -> bool:
        return bool(
            self._forward_link.cut_counts["reset"] or self._reverse_link.cut_counts["reset"]
        )


async def _run_flows(*flows: _Flow) -> None:
    try:
        async with trio.open_nursery() as nursery:
            for flow in flows:
                nursery.start_soon(flow.run)
    except* trio.BrokenResourceError, trio.ClosedResourceError:
        # A failure in either direction ends both.
        pass


def _reset(stream: trio.SocketStream) -> None:
    try:
        stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET_OPTION)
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
        self._listeners: dict[tuple[Endpoint, NodeId], _LinkListener] = {}

    async def _open_listener(self, dialer: Endpoint, node: NodeId) -> _LinkListener:
        forward, reverse = Link(dialer, node_endpoint(node)), Link(node_endpoint(node), dialer)
        for link in (forward, reverse):
            self._links[link] = _DirectedLink(random.Random(self._rng.getrandbits(64)))
        listeners = await trio.open_tcp_listeners(0, host=HOST)
        listener = _LinkListener(
            self._links[forward], self._links[reverse], listeners[0], self._nodes[node]
        )
        self._listeners[dialer, node] = listener
        return listener

    # --- faults -----------------------------------------------------------------------------------

    def cut(self, links: Iterable[Link], mode: CutMode) -> None:
        """See ``Network``."""
        for link in links:
            link_state = self._links[link]
            link_state.cut_counts[mode] += 1
            link_state.notify()
            if mode == "reset":
                link_state.broken_connections += self._find_listener(link).reset_all()

    def repair(self, links: Iterable[Link], mode: CutMode) -> None:
        """See ``Network``."""
        for link in links:
            link_state = self._links[link]
            link_state.cut_counts[mode] = max(0, link_state.cut_counts[mode] - 1)
            link_state.notify()

    def set_conditions(self, links: Iterable[Link], conditions: LinkConditions) -> None:
        """See ``Network``."""
        for link in links:
            self._links[link].conditions = conditions

    def heal(self) -> None:
        """See ``Network``."""
        for link_state in self._links.values():
            link_state.cut_counts.clear()
            link_state.conditions = NORMAL_CONDITIONS
            link_state.notify()

    def counters(self, links: Iterable[Link]) -> LinkCounters:
        """See ``Network``."""
        states = [self._links[link] for link in links]
        return LinkCounters(
            sum(link_state.blocked_traffic for link_state in states),
            sum(link_state.broken_connections for link_state in states),
            sum(link_state.degraded_traffic for link_state in states),
        )

    # --- addresses --------------------------------------------------------------------------------

    def prefix(self, node: NodeId) -> Sequence[str]:
        """See ``Network``."""
        return ()

    def address(self, dialer: Endpoint, node: NodeId) -> tuple[str, int]:
        """See ``Network``."""
        listener = self._listeners.get((dialer, node))
        return (HOST, listener.port) if listener is not None else self._nodes[node]

    def listen_address(self, node: NodeId) -> tuple[str, int]:
        """See ``Network``."""
        return self._nodes[node]

    def _find_listener(self, link: Link) -> _LinkListener:
        for (dialer, node), listener in self._listeners.items():
            if {dialer, node_endpoint(node)} == set(link):
                return listener
        raise KeyError(link)


@asynccontextmanager
async def open_proxy(
    nodes: Mapping[NodeId, tuple[str, int]], sites: Sequence[Endpoint], rng: random.Random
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
            dialers = [node_endpoint(other) for other in nodes if other > node]
            for dialer in (*dialers, *sites):
                listener = await proxy._open_listener(dialer, node)  # this is the proxy's factory
                nursery.start_soon(listener.run, nursery)
        try:
            yield proxy
        finally:
            nursery.cancel_scope.cancel()
