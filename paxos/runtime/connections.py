"""The connection manager of a node: one connection per peer, and all client connections.

It dials and reconnects to peers, limits send buffers, and carries frames over any transport without
decoding them. It upholds invariant 8: the ``Voter`` that ``take`` reports is the (node,
incarnation) established by the handshake, and at most one process per node ID is connected.
``follow`` sets which nodes may connect; the core decides whose votes count.

The node's main task calls ``take`` with the ready channels, then ``take_events``. There is no task
per connection. The background tasks, one per dialed peer and one for timeouts, only connect, close
and wake the poller.
"""

from __future__ import annotations

import functools
import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, NamedTuple

import trio

from paxos.core.config import FEATURE, FEATURE_COPIES, FEATURE_FIRST, FEATURE_MEMBERSHIP
from paxos.core.ids import ClientId, NodeId, Voter
from paxos.core.messages import NO_LOG_END, LogEnd
from paxos.logging.rate_limit import LogRateLimiter
from paxos.logging.setup import logger
from paxos.net import handshake
from paxos.net.connection_quota import ConnectionQuota, host_of
from paxos.net.handshake import Hello, Kind, Rejected, Welcome
from paxos.net.peer_identity import Identity
from paxos.net.peer_identity import Role as SecurityRole
from paxos.net.shared_settings import PYTHON, Difference, differences, refused_differences
from paxos.runtime.options import NodeOptions
from paxos.runtime.receive_budget import ReceiveBudget
from paxos.transport import (
    Channel,
    ChannelClosed,
    FrameInvalid,
    Gathering,
    Transport,
    TransportError,
)

if TYPE_CHECKING:
    import random

    from paxos.net.poller import Poller
    from paxos.storage.base import Identity as StoredIdentity

RETRY_FIRST_S = 0.05
"""Delay before the first reconnection attempt. Most interruptions are short."""

RETRY_MAX_S = 0.25
"""Maximum of the exponential backoff between connection attempts.

Only one node of a pair dials, so a restarted node may wait this long for its peers, which can be
much of its restart time.
"""

RETRY_REFUSED_MAX_S = 1.0
"""Maximum backoff when the peer is reachable but refuses the handshake.

Each attempt costs the peer a handshake and a log line, and a refusal rarely clears quickly.
"""

HANDSHAKE_TIMEOUT_S = 3.0
"""A connection that has not completed the handshake within this time is closed."""

GREETINGS_MAX = 256
"""Maximum number of inbound connections with a pending handshake.

Each may buffer one frame. At the limit, a connection of the address or name that has the most is
evicted.
"""

SILENCE_TIMEOUTS = 10
"""Idle timeout of a peer connection, in election timeouts.

Replicas send heartbeats continuously, so this detects a network that silently drops packets.
"""

CHECK_INTERVAL_S = 0.25
"""Minimum interval between checks for idle and handshake timeouts.

With a long election timeout, the interval grows to at most 2.5 s.
"""

LEAVING_TIMEOUTS = 20
"""How long a removed node stays connected, in election timeouts.

This gives it time to learn of its removal, and gives the members time to confirm the change to each
other.
"""

STRANGERS_MAX = 16
"""Maximum number of connections from nodes that are in no known configuration.

Such a node may be joining, or may be a member of a configuration that this node has not learned
yet.
"""

OPERATORS_MAX = 16
"""Operator connections allowed beyond ``clients_max``, so that a full node can be administered."""

IDLE_S = 1.0
"""At the connection limit, a client that has been idle for this long may be evicted.

This applies only if it has its responses and waits for nothing. It reconnects when it needs to.
"""

UNANSWERED_S = 20.0
"""Like ``IDLE_S``, for a client that has received no response.

Clients fail over to another node sooner than this.
"""

PARTY_OUTBOXES = 4
"""Limit on the unsent bytes of all connections from one address or authenticated name.

The unit is ``client_unsent_bytes_max``.
"""

Origin = Voter | ClientId | None
"""The sender of frames: a replica, a client connection, or None if there are no frames to use."""


class Member(NamedTuple):
    """A replica's URL, and the incarnation that its data directory must have."""

    url: str
    incarnation: int


@dataclass(frozen=True, slots=True)
class PeerUp:
    """A connection to a replica was established. Frames sent earlier may have been lost."""

    peer: Voter
    feature: int = field(default=FEATURE_FIRST, compare=False)
    """The highest feature level that the peer supports."""
    python: str = field(default="", compare=False)
    """The peer's Python version if it differs from this node's, otherwise empty."""


@dataclass(frozen=True, slots=True)
class PeerDown:
    """The connection to a replica was lost, or was replaced, in which case ``PeerUp`` follows."""

    peer: Voter


@dataclass(frozen=True, slots=True)
class ClientUp:
    """A client connected. The ID ``client`` is never reused within this process."""

    client: ClientId


@dataclass(frozen=True, slots=True)
class ClientDown:
    """A client disconnected. No more frames from it follow."""

    client: ClientId


@dataclass(frozen=True, slots=True)
class WentBack:
    """Rollback detected: ``peer`` saw this log reach ``end``. The node must send nothing more."""

    peer: Voter
    end: LogEnd


@dataclass(frozen=True, slots=True)
class PeerWentBack:
    """A peer reported that its own data directory was rolled back."""

    peer: Voter


ConnectionEvent = PeerUp | PeerDown | ClientUp | ClientDown | WentBack | PeerWentBack


class Taken(NamedTuple):
    """Frames received together on one channel, and their sender."""

    channel: Channel
    origin: Origin
    frames: list[bytes]


@dataclass(frozen=True, slots=True)
class PeerConnection:
    """The state of the connection to one peer.

    Attributes:
        node: The peer's node ID.
        connected: Whether a connection exists and has completed its handshake.
        remote: The remote address, or empty if not connected.
        unsent_bytes: Bytes waiting in the send buffer.
        sends_dropped: Number of ``send`` calls dropped since the node started.
        trouble: Why the last connection attempt failed, or empty after a success.
    """

    node: NodeId
    connected: bool
    remote: str
    unsent_bytes: int
    sends_dropped: int
    trouble: str


@dataclass(frozen=True, slots=True)
class ConnectionsStatus:
    """The state of all connections of a node at one moment."""

    peers: tuple[PeerConnection, ...]
    clients: int
    frames_bad: int


class _Connection:
    """An open channel and what is known about its remote end."""

    __slots__ = (
        "boot",
        "channel",
        "expected",
        "feature",
        "gathering",
        "gone",
        "heard",
        "is_operator",
        "opened",
        "origin",
        "party",
        "said",
        "told",
    )

    def __init__(self, channel: Channel, expected: Voter | None, now: float) -> None:
        self.channel = channel
        self.expected = expected
        """The peer that this node dialed, or None for an inbound connection."""
        self.origin: Origin = None
        """None until the handshake has completed."""
        self.said: Hello | None = None
        """The ``Hello`` that this node sent, for an outbound connection."""
        self.boot = 0
        self.feature = FEATURE_FIRST
        """The feature level of the remote end, if it is a replica."""
        self.opened = now
        self.heard = now
        """When the last frame was received."""
        self.told = now
        """When the last response was sent, for a client."""
        self.is_operator = False
        """Whether this is a client that only sends administrative requests."""
        # Outbound connections lead to peers, which are exempt from the receive budget.
        self.gathering = channel if expected is None and isinstance(channel, Gathering) else None
        """The channel, if it buffers partial frames and is subject to the receive budget."""
        self.party = _party_of(channel)
        """The address or authenticated name under which the connection counts toward limits."""
        self.gone = trio.Event()


def _party_of(channel: Channel) -> str:
    """Return the authenticated name of a channel, or its host if it has none or is a proxy's."""
    who: Identity | None = getattr(channel, "who", None)  # set on ``Proven`` channels
    if who is not None and who.role is not SecurityRole.PROXY:
        return str(who)
    return host_of(channel.remote)


class Connections:
    """All connections of one node.

    Args:
        identity: This node's identity.
        boot: A random number generated at process start. It distinguishes two processes that claim
            the same node ID.
        members: All replicas of the cluster by node ID, including this one. See ``follow``.
        poller: The poller that the node's main task waits on.
        transport_for: Returns the transport for a URL.
        rng: Source of jitter for reconnection delays.
        options: Limits on clients and send buffers.
        election_timeout_s: A second process that claims a node ID is refused if the first one sent
            a frame within this time.
        machines: A description of this node's state machines, or empty. A member with a different
            description is refused.
        settings: The settings that must be the same on all nodes, as sent in the handshake.
        log_of: Returns the last known end of a peer's log, which the handshake sends to that peer
            for rollback detection.
        lacks: Returns whether this node's log lacks a batch that a peer has seen in it.
        is_waiting: Returns whether a client has a request that may wait indefinitely.
    """

    def __init__(
        self,
        *,
        identity: StoredIdentity,
        boot: int,
        members: Mapping[NodeId, Member],
        poller: Poller,
        transport_for: Callable[[str], Transport],
        rng: random.Random,
        options: NodeOptions,
        election_timeout_s: float,
        machines: str = "",
        settings: str = "",
        log_of: Callable[[Voter], LogEnd] = lambda _: NO_LOG_END,
        lacks: Callable[[LogEnd], bool] = lambda _: False,
        is_waiting: Callable[[ClientId], bool] = lambda _: False,
    ) -> None:
        self._is_waiting = is_waiting
        self._welcome = Welcome(
            identity.cluster,
            identity.node,
            identity.incarnation,
            boot,
            feature=FEATURE,
            machines=machines,
            settings=settings,
        )
        self._log_of = log_of
        self._lacks = lacks
        self._feature = FEATURE_FIRST
        """The feature level that every member must support."""
        self._members: dict[NodeId, Member] = {}
        """All nodes that may connect, including recently removed ones."""
        self._voters: dict[NodeId, Voter] = {}
        """The same nodes, with their expected incarnations."""
        self._leaving: dict[NodeId, float] = {}
        """Recently removed nodes, and when their grace period ends."""
        self._next_node: NodeId | None = None
        """IDs from this one up may belong to unknown members. None if membership is static."""
        self._nursery: trio.Nursery | None = None
        self._dialling: dict[NodeId, trio.CancelScope] = {}
        self._poller = poller
        self._transport_for = functools.cache(transport_for)
        self._rng = rng
        self._options = options
        self._rival_window_s = election_timeout_s
        self._log = logger(node=identity.node)
        self._repeats = LogRateLimiter(self._log)
        self._silence_s = SILENCE_TIMEOUTS * election_timeout_s

        self._connections: dict[Channel, _Connection] = {}
        """All open channels."""
        self._peers: dict[NodeId, _Connection] = {}
        """The connection to each connected peer; a subset of ``_connections``."""
        self._clients: dict[ClientId, _Connection] = {}
        """The connection of each client; a subset of ``_connections``."""
        self._greetings = ConnectionQuota[_Connection](GREETINGS_MAX)
        """Inbound connections whose handshake is pending."""
        self._clients_seen = 0
        self._operators = 0
        """How many of the clients are operators."""
        self._unfinished = ReceiveBudget[_Connection](
            options.unfinished_bytes_max,
            options.frame_timeout_s,
            lambda connection: connection.party,
        )
        self._now = 0.0
        """When the current event loop iteration started."""
        self._events: list[ConnectionEvent] = []
        self._dropped: dict[NodeId, int] = {}
        self._trouble: dict[NodeId, str] = {}
        self._notes: dict[NodeId, str] = {}
        """Problems of members that were reachable: differing settings, or a rollback."""
        self._frames_bad = 0
        self.follow(members, None)

    # --- lifecycle --------------------------------------------------------------------------------

    async def run(
        self, listen_url: str, *, task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Listen and keep peers connected until canceled, then close all connections.

        Start this with ``nursery.start``, which returns the URL that was actually bound.

        Raises:
            TransportError: Listening on ``listen_url`` failed.
        """
        transport = self._transport_for(listen_url)
        try:
            async with (
                transport.listen(listen_url, self._poller, self._accept) as bound,
                trio.open_nursery() as nursery,
            ):
                self._nursery = nursery
                self._dial_members()
                nursery.start_soon(self._watch_silence)
                task_status.started(bound)
        finally:
            for connection in list(self._connections.values()):
                self._drop(connection, "this node is stopping")

    async def listen(
        self, url: str, *, task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Listen on an additional URL until canceled. Start this like ``run``, and after it.

        Raises:
            TransportError: Listening on ``url`` failed.
        """
        transport = self._transport_for(url)
        async with transport.listen(url, self._poller, self._accept) as bound:
            task_status.started(bound)
            await trio.sleep_forever()

    def _dial_members(self) -> None:
        """Run exactly one dialing task for each member that this node must dial."""
        if self._nursery is None:
            return  # not running yet
        for node in [node for node in self._dialling if node not in self._members]:
            self._dialling.pop(node).cancel()
        for node, voter in self._voters.items():
            # One connection per pair: the node with the larger ID dials.
            if node < self._welcome.node and node not in self._dialling:
                scope = self._dialling[node] = trio.CancelScope()
                self._nursery.start_soon(self._keep_dialling, voter, scope, self._nursery)

    async def _keep_dialling(
        self, peer: Voter, scope: trio.CancelScope, nursery: trio.Nursery
    ) -> None:
        pause_s = RETRY_FIRST_S
        with scope:
            while True:
                connection = await self._dial(peer, self._hello(peer), nursery)
                if connection is not None:
                    await connection.gone.wait()
                if connection is not None and connection.origin is not None:
                    pause_s = RETRY_FIRST_S
                await trio.sleep(pause_s * self._rng.uniform(0.5, 1.0))
                refused = connection is not None and connection.origin is None
                pause_s = min(2 * pause_s, RETRY_REFUSED_MAX_S if refused else RETRY_MAX_S)

    async def _dial(self, peer: Voter, hello: Hello, nursery: trio.Nursery) -> _Connection | None:
        member = self._members.get(peer.node)
        if member is None:
            return None  # just removed
        url = member.url
        try:
            channel = await self._transport_for(url).connect(url, self._poller, nursery)
        except TransportError as error:
            self._note_trouble(peer.node, str(error))
            return None
        connection = self._open(channel, peer)
        connection.said = hello
        try:
            channel.send_nowait([handshake.encode(hello)])
        except ChannelClosed as error:
            self._drop(connection, str(error))
        return connection

    async def _watch_silence(self) -> None:
        interval_s = max(CHECK_INTERVAL_S, min(self._rival_window_s / 10, 2.5))
        now = trio.current_time()
        while True:
            before = now
            await trio.sleep(interval_s)
            now = trio.current_time()
            if now - before > 2 * interval_s:
                # This process was stalled, by a slow fsync or a suspended machine. Frames that
                # arrived meanwhile have not been read yet, so connections only appear to be idle.
                continue
            for connection in list(self._connections.values()):
                if connection.origin is None:
                    if now - connection.opened > HANDSHAKE_TIMEOUT_S:
                        self._fail(connection, f"no handshake within {HANDSHAKE_TIMEOUT_S:g} s")
                elif (
                    isinstance(connection.origin, Voter)
                    and now - connection.heard > self._silence_s
                ):
                    self._drop(connection, f"silent for {now - connection.heard:.1f} s")
            for connection in self._unfinished.overdue(now):
                self._reject_frame(
                    connection, f"no complete frame within {self._options.frame_timeout_s:g} s"
                )
            self._bound_outboxes()
            if self._leaving:
                self._end_leaving(now)
            self._repeats.tell(now)

    # --- membership changes -----------------------------------------------------------------------

    def follow(
        self,
        members: Mapping[NodeId, Member],
        next_node: NodeId | None,
        feature: int = FEATURE_FIRST,
    ) -> None:
        """Set the members that this node connects to and accepts connections from.

        A former member that is not in ``members`` stays connected for ``LEAVING_TIMEOUTS``, so that
        it learns of its removal. After that, it is refused with an explanation.

        Args:
            members: The members of all configurations still in use, by node ID.
            next_node: IDs from this one up may belong to members that this node does not know yet,
                and are accepted. None if membership is static.
            feature: The minimum feature level. A member below it is refused.
        """
        until = (
            trio.current_time() + LEAVING_TIMEOUTS * self._rival_window_s if self._members else 0
        )
        for node, before in list(self._members.items()):
            now = members.get(node)
            if now is None:
                self._leaving.setdefault(node, until)
            elif now.incarnation != before.incarnation:
                self._forget(node, f"node {node} has another incarnation now")
        for node, member in members.items():
            self._leaving.pop(node, None)
            self._members[node] = member
            self._voters[node] = Voter(node, member.incarnation)
            self._dropped.setdefault(node, 0)
            connection = self._peers.get(node)
            if connection is not None and connection.origin != self._voters[node]:
                self._drop(connection, f"node {node} has another incarnation")
        self._next_node = next_node
        self._feature = feature
        urls = {node: member.url for node, member in sorted(members.items())}
        self._welcome = replace(self._welcome, members=urls)
        self._dial_members()

    def _end_leaving(self, now: float) -> None:
        for node in [node for node, until in self._leaving.items() if now >= until]:
            del self._leaving[node]
            self._forget(node, f"node {node} is no longer a member")
        self._dial_members()

    def _forget(self, node: NodeId, why: str) -> None:
        del self._members[node], self._voters[node]
        self._trouble.pop(node, None)
        self._notes.pop(node, None)
        for connection in list(self._connections.values()):
            if connection is self._peers.get(node) or (
                connection.expected and connection.expected.node == node
            ):
                self._drop(connection, why)
        scope = self._dialling.pop(node, None)
        if scope is not None:
            scope.cancel()

    # --- called by the node's main task -----------------------------------------------------------

    def take(self, channels: Iterable[Channel]) -> list[Taken]:
        """Receive the frames that have arrived. Never raises: a channel that fails is closed.

        Returns:
            The sender and the frames of each channel, in order. Handshake frames are consumed;
                frames that arrived behind a handshake are returned.
        """
        now = self._now = trio.current_time()
        return [Taken(channel, *self._take(channel, now)) for channel in channels]

    def _take(self, channel: Channel, now: float) -> tuple[Origin, list[bytes]]:
        connection = self._connections.get(channel)
        if connection is None:
            return None, []
        try:
            frames = channel.receive_nowait()
        except FrameInvalid as error:
            self._frames_bad += 1
            self._fail(connection, str(error))
            return None, []
        except ChannelClosed as error:
            self._fail(connection, str(error))
            return None, []
        if connection.gathering is not None:
            self._note_unfinished(connection, connection.gathering, bool(frames), now)
        if frames:
            connection.heard = now
            if connection.origin is None:
                frames = self._greet(connection, frames)
        return connection.origin, frames

    def _note_unfinished(
        self, connection: _Connection, channel: Gathering, anew: bool, now: float
    ) -> None:
        """Update the receive budget for partial frames, and evict clients if it is exceeded."""
        size = channel.held_bytes
        if not size and not self._unfinished.holds(connection):
            return  # the common case
        if connection.origin is None and size > handshake.HANDSHAKE_BYTES_MAX:
            self._reject_frame(connection, "too much data before the handshake")
            return
        is_amid_frame = channel.is_amid_frame
        excess = self._unfinished.note(
            connection, size, now, is_amid_frame=is_amid_frame, anew=anew
        )
        while excess is not None:
            most = self._options.unfinished_bytes_max
            self._reject_frame(excess, f"partial frames exceed the limit of {most} bytes")
            excess = self._unfinished.excess()

    def _reject_frame(self, connection: _Connection, why: str) -> None:
        self._frames_bad += 1
        remote = connection.channel.remote
        self._repeats.warn("client cut off", why, trio.current_time(), remote=remote)
        self._drop(connection, why)

    def reject(self, channel: Channel, reason: str, frame: bytes = b"") -> None:
        """Close a channel that delivered an undecodable frame, and count and log the error.

        Other connections are unaffected, and a dialed peer is dialed again. The frame may also be a
        dialing peer's refusal of this node's ``Welcome``, which is handled as a refusal.
        """
        connection = self._connections.get(channel)
        if connection is None:
            return
        refusal = handshake.late_refusal(frame) if isinstance(connection.origin, Voter) else None
        if refusal is not None:
            assert isinstance(connection.origin, Voter)
            self._hear_refusal(connection.origin, refusal)
            self._drop(connection, refusal)
        else:
            self._frames_bad += 1
            fields = {"remote": channel.remote, "origin": str(connection.origin)}
            self._repeats.warn("bad frame", reason, self._now, **fields)
            self._drop(connection, reason)

    def take_events(self) -> list[ConnectionEvent]:
        """Return the connection events since the last call, in order.

        Call this after ``take`` in every event loop iteration, even if no channel was ready. Handle
        the events before the frames of that iteration.
        """
        events = self._events
        self._events = []
        return events

    def send(self, to: NodeId, frames: Sequence[bytes]) -> bool:
        """Send frames to a peer: all of them, or none if its send buffer is over the limit.

        Dropped sends are counted. The protocol retransmits after a timeout and on ``PeerUp``.

        Returns:
            Whether the frames were accepted for sending. Delivery is not guaranteed.
        """
        connection = self._peers.get(to)
        if (
            connection is None
            or connection.channel.unsent_bytes > self._options.peer_unsent_bytes_max
        ):
            self._dropped[to] = self._dropped.get(to, 0) + 1
            return False
        return self._transmit(connection, frames)

    def reply(self, client: ClientId, frames: Sequence[bytes]) -> bool:
        """Send frames to a client, or disconnect the client if its send buffer is over the limit.

        Returns:
            Whether the frames were accepted for sending. False if the client is disconnected.
        """
        connection = self._clients.get(client)
        if connection is None:
            return False
        if connection.channel.unsent_bytes > self._options.client_unsent_bytes_max:
            self.disconnect_slow(client)
            return False
        connection.told = self._now
        return self._transmit(connection, frames)

    def disconnect_slow(self, client: ClientId) -> None:
        """Disconnect a client that does not read its responses, if it is still connected."""
        connection = self._clients.get(client)
        if connection is not None:
            why = "client does not read its responses"
            fields = {
                "remote": connection.channel.remote,
                "unsent_bytes": connection.channel.unsent_bytes,
            }
            self._repeats.warn("client cut off", why, self._now, **fields)
            self._drop(connection, why)

    def peer_unsent_bytes(self, node: NodeId) -> int:
        """Return the number of bytes in a peer's send buffer."""
        connection = self._peers.get(node)
        return 0 if connection is None else connection.channel.unsent_bytes

    def client_unsent_bytes(self, client: ClientId) -> int:
        """Return the number of bytes in a client's send buffer."""
        connection = self._clients.get(client)
        return 0 if connection is None else connection.channel.unsent_bytes

    def status(self) -> ConnectionsStatus:
        """Return the state of all connections."""
        known = sorted({*self._members, *self._peers} - {self._welcome.node})
        return ConnectionsStatus(
            tuple(self._peer_status(node) for node in known),
            len(self._clients),
            self._frames_bad,
        )

    def _peer_status(self, node: NodeId) -> PeerConnection:
        connection = self._peers.get(node)
        return PeerConnection(
            node,
            connected=connection is not None,
            remote=connection.channel.remote if connection else "",
            unsent_bytes=connection.channel.unsent_bytes if connection else 0,
            sends_dropped=self._dropped.get(node, 0),
            trouble=self._notes.get(node) or self._trouble.get(node, ""),
        )

    # --- opening and closing ----------------------------------------------------------------------

    def _accept(self, channel: Channel) -> None:
        connection = self._open(channel, None)
        leaving = self._greetings.take(connection, connection.party)
        if leaving is not None:
            why = f"evicted: more than {GREETINGS_MAX} pending handshakes"
            now = trio.current_time()
            self._repeats.warn("connection refused", why, now, remote=leaving.channel.remote)
            self._drop(leaving, why)

    def _open(self, channel: Channel, expected: Voter | None) -> _Connection:
        connection = _Connection(channel, expected, trio.current_time())
        self._connections[channel] = connection
        # Data that arrived before the channel was registered would otherwise go unnoticed.
        self._poller.ring(channel)
        return connection

    def _transmit(self, connection: _Connection, frames: Sequence[bytes]) -> bool:
        try:
            connection.channel.send_nowait(frames)
        except ChannelClosed as error:
            self._drop(connection, str(error))
            return False
        except ValueError as error:
            # Senders split their messages to fit, but a custom transport may have a lower limit.
            self._log.error(
                "frame too large to send", remote=connection.channel.remote, why=str(error)
            )
            self._drop(connection, str(error))
            return False
        return True

    def _fail(self, connection: _Connection, why: str) -> None:
        """Drop a connection. If an outbound handshake failed, record why for the status."""
        if connection.expected is not None and connection.origin is None:
            self._note_trouble(connection.expected.node, f"{connection.channel.remote}: {why}")
        self._drop(connection, why)

    def _drop(self, connection: _Connection, why: str) -> None:
        if self._connections.pop(connection.channel, None) is None:
            return
        connection.channel.close()
        self._greetings.leave(connection)
        self._unfinished.forget(connection)
        origin = connection.origin
        if isinstance(origin, Voter):
            del self._peers[origin.node]
            self._events.append(PeerDown(origin))
            self._log.info(
                "peer disconnected", peer=origin.node, remote=connection.channel.remote, why=why
            )
        elif origin is not None:
            del self._clients[origin]
            self._operators -= connection.is_operator
            self._events.append(ClientDown(origin))
            self._log.debug(
                "client disconnected", client=origin, remote=connection.channel.remote, why=why
            )
        connection.gone.set()
        # This may run outside an event loop iteration, so wake the main task to handle the event.
        self._poller.ring()

    def _note_trouble(self, node: NodeId, why: str) -> None:
        # Log only when the reason changes, so that retries to a down peer do not flood the log.
        if self._trouble.get(node) != why:
            self._trouble[node] = why
            self._log.warning("cannot connect to peer", peer=node, why=why)

    # --- the handshake ----------------------------------------------------------------------------

    def _hello(self, expected: Voter) -> Hello:
        me = self._welcome
        return Hello(
            me.cluster,
            Kind.REPLICA,
            me.node,
            me.incarnation,
            me.boot,
            expected.node,
            me.feature,
            me.machines,
            self._log_of(expected),
            me.settings,
        )

    def _greet(self, connection: _Connection, frames: list[bytes]) -> list[bytes]:
        """Handle the handshake frame. Return the frames after it, or none if it was refused."""
        if connection.expected is None:
            admitted = self._answer(connection, frames[0])
        else:
            admitted = self._conclude(connection, connection.expected, frames[0])
        return frames[1:] if admitted else []

    def _answer(self, connection: _Connection, frame: bytes) -> bool:
        """Validate the ``Hello`` of an inbound connection and respond. Return True if admitted."""
        try:
            hello = handshake.decode_hello(frame)
        except handshake.HandshakeInvalid as error:
            self._frames_bad += 1
            return self._refuse(connection, str(error))
        believed = self._believed(hello)
        reason = handshake.refusal(hello, self._welcome, believed, self._feature)
        if reason is None:
            reason = self._overcrowding(connection, hello)
        elif self._was_removed(hello):
            reason = (
                f"node {hello.node} was removed from cluster {hello.cluster}: stop it, and wipe its"
                " data directory; its id is never used again"
            )
        if reason is not None:
            return self._refuse(connection, reason)
        peer, welcome = Voter(hello.node, hello.incarnation), self._welcome
        if hello.kind is Kind.REPLICA:
            if self._lacks(hello.your_log):
                return self._go_back(connection, peer, hello.your_log)
            welcome = replace(welcome, your_log=self._log_of(peer))
        try:
            connection.channel.send_nowait([handshake.encode(handshake.reply(hello, welcome))])
        except ChannelClosed as error:
            self._drop(connection, str(error))
            return False
        if hello.kind is Kind.CLIENT:
            connection.is_operator = is_operator(hello)
            self._admit_client(connection)
        else:
            connection.feature = hello.feature
            self._admit_peer(connection, peer, hello.boot, hello.settings)
        return True

    def _was_removed(self, hello: Hello) -> bool:
        mine = hello.kind is Kind.REPLICA and hello.cluster == self._welcome.cluster
        if not mine or self._next_node is None or hello.expected != self._welcome.node:
            return False
        return 0 < hello.node < self._next_node and hello.node not in self._voters

    def _believed(self, hello: Hello) -> Mapping[NodeId, Voter]:
        """Return the acceptable voters: the members, plus the sender if it may be a new member."""
        node, next_node = hello.node, self._next_node
        if hello.kind is Kind.CLIENT or next_node is None or node in self._voters:
            return self._voters
        strangers = sum(1 for each in self._peers if each not in self._voters)
        if node < next_node or (strangers >= STRANGERS_MAX and node not in self._peers):
            return self._voters
        return {**self._voters, node: Voter(node, hello.incarnation)}

    def _conclude(self, connection: _Connection, expected: Voter, frame: bytes) -> bool:
        """Validate the response on an outbound connection. Return True if the peer is admitted."""
        assert connection.said is not None
        try:
            welcome = handshake.decode_answer(frame)
        except handshake.HandshakeRefused as error:
            self._hear_refusal(expected, str(error))
            self._fail(connection, str(error))
            return False
        except handshake.HandshakeInvalid as error:
            self._fail(connection, str(error))
            return False
        reason = handshake.misdirection(welcome, connection.said, expected, self._feature)
        if reason is not None:
            self._fail(connection, reason)
            return False
        if self._lacks(welcome.your_log):
            return self._go_back(connection, expected, welcome.your_log)
        connection.feature = welcome.feature
        self._admit_peer(connection, expected, welcome.boot, welcome.settings)
        return True

    def _go_back(self, connection: _Connection, peer: Voter, end: LogEnd) -> bool:
        """Report that this node's data directory was rolled back, and refuse the connection."""
        self._events.append(WentBack(peer, end))
        return self._refuse(
            connection,
            f"{handshake.WENT_BACK}: node {self._welcome.node} once held batch {end.batch} of its"
            " log, and lacks it now. It is an older copy, or its disk lost fsynced writes",
        )

    def _hear_refusal(self, peer: Voter, reason: str) -> None:
        if reason.startswith(handshake.WENT_BACK):
            self._notes[peer.node] = reason
            self._events.append(PeerWentBack(peer))
            self._log.error("peer went back", peer=peer.node, why=reason)

    def _refuse(self, connection: _Connection, reason: str) -> bool:
        now = trio.current_time()
        self._repeats.warn("connection refused", reason, now, remote=connection.channel.remote)
        try:
            connection.channel.send_nowait([handshake.encode(Rejected(reason))])
        except ChannelClosed:
            # The remote end has already disconnected, so it does not need the reason.
            self._log.debug("refused connection was gone", remote=connection.channel.remote)
        self._drop(connection, reason)
        return False

    def _overcrowding(self, connection: _Connection, hello: Hello) -> str | None:
        """Return why a connection limit or a duplicate node ID excludes the sender, or None."""
        if hello.kind is Kind.CLIENT:
            return self._crowd_of_clients(is_operator(hello), connection.party)
        present = self._peers.get(hello.node)
        silent_s = trio.current_time() - present.heard if present else math.inf
        if present is None or present.boot == hello.boot or silent_s > self._rival_window_s:
            return None
        return (
            f"two processes claim node {hello.node}: one at {present.channel.remote}, connected to "
            f"node {self._welcome.node} now, and one at {connection.channel.remote}:"
            " stop one of them"
        )

    def _crowd_of_clients(self, for_operator: bool, party: str) -> str | None:
        """Make space for one more client. Return the reason if that is impossible, else None.

        At the limit, the client that has been idle longest is evicted. If none is idle, a client of
        the largest address or name is evicted, provided that group has more connections than the
        new client's group would have.
        """
        count = self._operators if for_operator else len(self._clients) - self._operators
        if count < (OPERATORS_MAX if for_operator else self._options.clients_max):
            return None
        idle = self._longest_idle(for_operator)
        if idle is not None:
            self._drop(idle, "evicted at the connection limit: idle")
            return None
        crowding = self._most_crowding(for_operator, party)
        if crowding is not None:
            why = "evicted at the connection limit: its address or name has the most connections"
            remote = crowding.channel.remote
            self._repeats.warn("client cut off", why, trio.current_time(), remote=remote)
            self._drop(crowding, why)
            return None
        node = self._welcome.node
        if for_operator:
            return f"node {node} has {count} connections of operators, none idle: retry later"
        return (
            f"node {node} has {count} client connections, its limit, and none of them is idle:"
            " try another node, or raise clients_max"
        )

    def _most_crowding(self, is_operator: bool, party: str) -> _Connection | None:
        links = [each for each in self._clients.values() if each.is_operator is is_operator]
        places = Counter(connection.party for connection in links)
        most, count = places.most_common(1)[0]
        if count <= places[party] + 1:
            return None
        return next(connection for connection in links if connection.party == most)  # its oldest

    def _bound_outboxes(self) -> None:
        """Limit the total unsent bytes of each address or name, across its connections."""
        unsent = Counter[str]()
        for connection in self._clients.values():
            unsent[connection.party] += connection.channel.unsent_bytes
        for party, size in unsent.items():
            if size > PARTY_OUTBOXES * self._options.client_unsent_bytes_max:
                own = [
                    connection for connection in self._clients.values() if connection.party == party
                ]
                fullest = max(own, key=lambda connection: connection.channel.unsent_bytes)
                why, remote = (
                    "clients of this address or name do not read their responses",
                    fullest.channel.remote,
                )
                fields = {"remote": remote, "unsent_bytes": size}
                self._repeats.warn("client cut off", why, trio.current_time(), **fields)
                self._drop(fullest, why)

    def _longest_idle(self, is_operator: bool) -> _Connection | None:
        now = trio.current_time()
        longest: _Connection | None = None
        for client, connection in self._clients.items():
            quiet_since = max(connection.heard, connection.told)
            bound_s = IDLE_S if connection.told >= connection.heard else UNANSWERED_S
            if connection.is_operator is not is_operator or now - quiet_since < bound_s:
                continue
            if longest is not None and quiet_since >= max(longest.heard, longest.told):
                continue
            if not self._is_waiting(client):
                longest = connection
        return longest

    def _admit_client(self, connection: _Connection) -> None:
        self._greetings.leave(connection)
        self._operators += connection.is_operator
        connection.told = connection.heard  # the ``Welcome`` counts as a response
        self._clients_seen += 1
        connection.origin = self._clients_seen
        self._clients[self._clients_seen] = connection
        self._events.append(ClientUp(self._clients_seen))
        self._log.debug(
            "client connected", client=self._clients_seen, remote=connection.channel.remote
        )

    def _admit_peer(self, connection: _Connection, peer: Voter, boot: int, settings: str) -> None:
        present = self._peers.get(peer.node)
        if present is not None:
            self._drop(present, "replaced by a newer connection")
        self._greetings.leave(connection)
        connection.origin = peer
        connection.gathering = None
        self._unfinished.forget(connection)
        connection.boot = boot
        self._peers[peer.node] = connection
        self._trouble.pop(peer.node, None)
        found = self._compare_settings(connection, peer, settings)
        python = next((theirs for key, theirs, _ in found if key == PYTHON), "")
        self._events.append(PeerUp(peer, connection.feature, python))
        self._log.info("peer connected", peer=peer.node, remote=connection.channel.remote)

    def _compare_settings(
        self, connection: _Connection, peer: Voter, settings: str
    ) -> list[Difference]:
        """Log and return the settings that differ from a peer's.

        If a setting that must match differs, the peer's feature level is capped below
        ``FEATURE_COPIES``, the level from which such a peer is refused.
        """
        before = self._notes.pop(peer.node, "")
        found = differences(settings, self._welcome.settings)
        if not found:
            return found
        text = handshake.differing_settings(peer.node, self._welcome.node, found)
        self._notes[peer.node] = text
        if refused_differences(settings, self._welcome.settings):
            connection.feature = min(connection.feature, FEATURE_COPIES - 1)
        if text != before:
            self._log.warning("settings differ", peer=peer.node, what=text)
        return found


def is_operator(hello: Hello) -> bool:
    """Return whether a ``Hello`` comes from an administrative client.

    Administrative requests were added in feature level 2, so their clients declare exactly that
    level. Clients that carry data declare no level or a later one.
    """
    return hello.kind is Kind.CLIENT and hello.feature == FEATURE_MEMBERSHIP
