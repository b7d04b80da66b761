"""A node's connections: who is at the other end of each, and one way to reach every peer.

Owns dialling, the handshake, reconnection, bounded outboxes and the limits on clients, once, above
every transport. Carries frames and never reads one after the handshake. It guards invariant 8: what
``take`` calls a voter is the (node, incarnation) that a handshake proved, and at most one live
process per node id is believed. Whose votes count is decided elsewhere; here it is only decided
with whom to talk, which is told by ``follow`` whenever members come or go.

The node's one task drives it: ``take`` for each channel that rang, then ``take_events``. There is
no task per connection. One task per peer that this node dials, and one that watches over silence,
only ever connect, close and ring.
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
"""Before the first new attempt after a connection broke: most breaks are short."""

RETRY_MAX_S = 0.25
"""The pause between attempts doubles up to this. Only one side of a pair dials, so that a node that
returns waits so long for the others: much of a restart, where there is little log to apply."""

RETRY_REFUSED_MAX_S = 1.0
"""The same where the peer is there and refuses: each attempt costs it a handshake and a line of its
log, and it is rarely of another mind soon."""

HANDSHAKE_TIMEOUT_S = 3.0
"""A connection that has not said who it is by then is closed."""

GREETINGS_MAX = 256
"""Connections that have not said who they are yet; one more ends one of the party that has most.
Each may hold one frame."""

SILENCE_TIMEOUTS = 10
"""Election timeouts without a frame from a peer until its connection is made anew.

Replicas send heartbeats all the time. A network that swallows packets never says so.
"""

CHECK_INTERVAL_S = 0.25
"""How often silence and unfinished handshakes are looked for; less often, up to every 2.5 s, if
an election timeout is long."""

LEAVING_TIMEOUTS = 20
"""Election timeouts for which a node that is no member any more is still talked to: by then it has
heard so itself, and those that removed it have heard of each other that they know."""

STRANGERS_MAX = 16
"""Connections to nodes that no configuration known here names. Each may be a node that joins, or a
member of a configuration that this node has yet to hear of."""

OPERATORS_MAX = 16
"""Connections of operators beside ``clients_max``: who is to mend a crowded node must get in."""

IDLE_S = 1.0
"""A client that was answered, waits for nothing and has said nothing for this long has to make room
when there is none: it connects again once it has something to ask."""

UNANSWERED_S = 20.0
"""The same for one that was not answered: no client waits for so long without asking elsewhere."""

PARTY_OUTBOXES = 4
"""So many times ``client_unsent_bytes_max`` may all connections of one address, or of one name that
was proved, leave unread together."""

Origin = Voter | ClientId | None
"""Whom frames came from: a replica, a client connection, or nobody that may speak (no frames)."""


class Member(NamedTuple):
    """Where another replica listens, and the incarnation its data directory must have."""

    url: str
    incarnation: int


@dataclass(frozen=True, slots=True)
class PeerUp:
    """A connection to a replica is up. What was sent before may be lost."""

    peer: Voter
    feature: int = field(default=FEATURE_FIRST, compare=False)
    """The highest feature version that it understands."""
    python: str = field(default="", compare=False)
    """The release of Python that it runs, if that is another than here."""


@dataclass(frozen=True, slots=True)
class PeerDown:
    """The connection to a replica broke, or was replaced (then PeerUp follows)."""

    peer: Voter


@dataclass(frozen=True, slots=True)
class ClientUp:
    """A client connected; ``client`` was never used before by this node's process."""

    client: ClientId


@dataclass(frozen=True, slots=True)
class ClientDown:
    """A client's connection is gone. No frame of it comes after this."""

    client: ClientId


@dataclass(frozen=True, slots=True)
class WentBack:
    """This node's log lacks ``end``, which ``peer`` knows it held: nothing may leave any more."""

    peer: Voter
    end: LogEnd


@dataclass(frozen=True, slots=True)
class PeerWentBack:
    """The same of a peer, which says so itself."""

    peer: Voter


ConnectionEvent = PeerUp | PeerDown | ClientUp | ClientDown | WentBack | PeerWentBack


class Taken(NamedTuple):
    """Frames that arrived together on a channel, and whom they are from."""

    channel: Channel
    origin: Origin
    frames: list[bytes]


@dataclass(frozen=True, slots=True)
class PeerConnection:
    """One peer, as this node's connection to it stands.

    Attributes:
        node: Its id.
        connected: Whether there is a connection that a handshake opened.
        remote: Where that connection leads; empty if there is none.
        unsent_bytes: What it has not taken yet.
        sends_dropped: Calls of ``send`` dropped whole since the node started.
        trouble: Why the last attempt to connect failed; empty once one succeeded.
    """

    node: NodeId
    connected: bool
    remote: str
    unsent_bytes: int
    sends_dropped: int
    trouble: str


@dataclass(frozen=True, slots=True)
class ConnectionsStatus:
    """All connections of a node at one moment."""

    peers: tuple[PeerConnection, ...]
    clients: int
    frames_bad: int


class _Connection:
    """One open channel and what is known of its other end."""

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
        """The peer this node dialled; None if the other side dialled."""
        self.origin: Origin = None
        """None until the handshake is over."""
        self.said: Hello | None = None
        """What this node said first, if it dialled."""
        self.boot = 0
        self.feature = FEATURE_FIRST
        """What the other end understands, if it is a replica."""
        self.opened = now
        self.heard = now
        """When a frame last came."""
        self.told = now
        """When a client was last sent something."""
        self.is_operator = False
        """Whether it is a client that asks for what operators do, and no other."""
        # What this node dialled is a peer.
        self.gathering = channel if expected is None and isinstance(channel, Gathering) else None
        """The channel, as long as nobody vouches for what comes, if that comes in parts."""
        self.party = _party_of(channel)
        """Who answers for it beside other connections, while this node has too many."""
        self.gone = trio.Event()


def _party_of(channel: Channel) -> str:
    """Return whom a connection belongs to: who proved who it is, or an address."""
    who: Identity | None = getattr(channel, "who", None)  # of a channel that is ``Proven``
    if who is not None and who.role is not SecurityRole.PROXY:
        return str(who)
    return host_of(channel.remote)


class Connections:
    """Every connection of one node.

    Args:
        identity: Who this node is.
        boot: A random number drawn when the process started: two processes that claim one node
            id are told apart by it.
        members: Every replica of the cluster by node id, this one included; see ``follow``.
        poller: What the node's task waits on.
        transport_for: Finds the transport for a URL.
        rng: For jitter between attempts to connect.
        options: Bounds on clients and outboxes.
        election_timeout_s: A second process that claims a node id is refused if the first was
            heard within this.
        machines: What this node says of its state machines; a member that says otherwise is
            refused. Empty if it says nothing.
        settings: What it says of those that must be the same everywhere.
        log_of: How far the log of a peer was known to reach: it is told so first of all.
        lacks: Whether this node's own log lacks what a peer says it once held.
        is_waiting: Whether a client waits for something that may take as long as it likes.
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
        """What every member must understand."""
        self._members: dict[NodeId, Member] = {}
        """All who are talked to, those that are leaving too."""
        self._voters: dict[NodeId, Voter] = {}
        """The same, in the life that is believed."""
        self._leaving: dict[NodeId, float] = {}
        """Of them, who is no member any more, and until when it is talked to."""
        self._next_node: NodeId | None = None
        """Ids from this on may be of members not known yet; None where members never change."""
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
        """Every open channel."""
        self._peers: dict[NodeId, _Connection] = {}
        """The one link to each connected peer; a subset of ``_connections``."""
        self._clients: dict[ClientId, _Connection] = {}
        """The link of each client; a subset of ``_connections``."""
        self._greetings = ConnectionQuota[_Connection](GREETINGS_MAX)
        """Who has not said yet who it is, and dialled this node."""
        self._clients_seen = 0
        self._operators = 0
        """How many of the clients are operators."""
        self._unfinished = ReceiveBudget[_Connection](
            options.unfinished_bytes_max,
            options.frame_timeout_s,
            lambda connection: connection.party,
        )
        self._now = 0.0
        """When the present pass began."""
        self._events: list[ConnectionEvent] = []
        self._dropped: dict[NodeId, int] = {}
        self._trouble: dict[NodeId, str] = {}
        self._notes: dict[NodeId, str] = {}
        """What is wrong with a member though it can be talked to, or was until it ended."""
        self._frames_bad = 0
        self.follow(members, None)

    # --- life ---------------------------------------------------------------------------------

    async def run(
        self, listen_url: str, *, task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Listen, dial and keep dialling until cancelled; then close everything.

        Start it with ``nursery.start``, which returns the URL that was really bound.

        Raises:
            TransportError: ``listen_url`` cannot be listened on; the text says why.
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
                self._drop(connection, "this node stops")

    async def listen(
        self, url: str, *, task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Listen at one more URL until cancelled, while ``run`` runs. Started as that.

        Raises:
            TransportError: It cannot be listened on; the text says why.
        """
        transport = self._transport_for(url)
        async with transport.listen(url, self._poller, self._accept) as bound:
            task_status.started(bound)
            await trio.sleep_forever()

    def _dial_members(self) -> None:
        """Keep dialling every member that this node has to dial, and no other."""
        if self._nursery is None:
            return  # not running yet
        for node in [node for node in self._dialling if node not in self._members]:
            self._dialling.pop(node).cancel()
        for node, voter in self._voters.items():
            # One connection per pair: the larger node id dials.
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
            return None  # left a moment ago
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
                # This process itself was held up, by a slow sync or a suspended machine: what came
                # meanwhile has not been taken yet, and nobody can be called silent.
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
                    connection, f"no whole frame in {self._options.frame_timeout_s:g} s"
                )
            self._bound_outboxes()
            if self._leaving:
                self._end_leaving(now)
            self._repeats.tell(now)

    # --- members come and go ------------------------------------------------------------------

    def follow(
        self,
        members: Mapping[NodeId, Member],
        next_node: NodeId | None,
        feature: int = FEATURE_FIRST,
    ) -> None:
        """Talk to these members from now on.

        Who was one before and is not in ``members`` is refused, in words; but a connection to it
        stays for a while, so that it hears what became of it.

        Args:
            members: Every member of a configuration that matters, by node id.
            next_node: Ids from this on may be of members that are not known here yet: they are
                talked to. None where members never change.
            feature: What every member must understand; one that understands less is refused.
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
            self._forget(node, f"node {node} is no member any more")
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

    # --- what the node's task calls -----------------------------------------------------------

    def take(self, channels: Iterable[Channel]) -> list[Taken]:
        """Take what has arrived. Never raises: what is wrong with a channel closes it.

        Returns:
            For each channel whom it is from, and the frames in order. Handshakes are dealt with
            here, and what comes behind one in the same pass is returned.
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
        """Bound what is held for frames that are not whole, over all clients."""
        size = channel.held_bytes
        if not size and not self._unfinished.holds(connection):
            return  # nearly always
        if connection.origin is None and size > handshake.HANDSHAKE_BYTES_MAX:
            self._reject_frame(connection, "more than a handshake before it said who it is")
            return
        is_amid_frame = channel.is_amid_frame
        excess = self._unfinished.note(
            connection, size, now, is_amid_frame=is_amid_frame, anew=anew
        )
        while excess is not None:
            most = self._options.unfinished_bytes_max
            self._reject_frame(excess, f"frames that are not whole hold over {most} bytes")
            excess = self._unfinished.excess()

    def _reject_frame(self, connection: _Connection, why: str) -> None:
        self._frames_bad += 1
        remote = connection.channel.remote
        self._repeats.warn("client cut off", why, trio.current_time(), remote=remote)
        self._drop(connection, why)

    def reject(self, channel: Channel, reason: str, frame: bytes = b"") -> None:
        """Close a channel with a frame that makes no sense to the codec; counted and reported.

        Other connections are untouched. A peer that is dialled is dialled again. One that dialled
        may refuse this node's answer to it: that is no nonsense, and passed on.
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
        """Return what happened to connections since the last call, in order.

        Call it after all ``take`` calls of a pass, also when ``wait`` returned no channel, and
        handle the events before the frames of that pass.
        """
        events = self._events
        self._events = []
        return events

    def send(self, to: NodeId, frames: Sequence[bytes]) -> bool:
        """Send frames to a peer: all of them, or none if its outbox is over its bound.

        What is dropped is counted. The protocol repairs it, on a deadline and on PeerUp.

        Returns:
            Whether they were taken. Nothing is known about whether they will arrive.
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
        """Send frames to a client; one that does not read its answers is disconnected instead.

        Returns:
            Whether they were taken; False for a client that is gone.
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
        """Disconnect a client that does not read its answers, unless it is gone already."""
        connection = self._clients.get(client)
        if connection is not None:
            why = "it does not read its answers"
            fields = {
                "remote": connection.channel.remote,
                "unsent_bytes": connection.channel.unsent_bytes,
            }
            self._repeats.warn("client cut off", why, self._now, **fields)
            self._drop(connection, why)

    def peer_unsent_bytes(self, node: NodeId) -> int:
        """Return what a peer has not taken yet."""
        connection = self._peers.get(node)
        return 0 if connection is None else connection.channel.unsent_bytes

    def client_unsent_bytes(self, client: ClientId) -> int:
        """Return what a client has not taken yet."""
        connection = self._clients.get(client)
        return 0 if connection is None else connection.channel.unsent_bytes

    def status(self) -> ConnectionsStatus:
        """Return how every connection stands."""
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

    # --- channels come and go -----------------------------------------------------------------

    def _accept(self, channel: Channel) -> None:
        connection = self._open(channel, None)
        leaving = self._greetings.take(connection, connection.party)
        if leaving is not None:
            why = f"{GREETINGS_MAX} others have not said yet who they are either"
            now = trio.current_time()
            self._repeats.warn("connection refused", why, now, remote=leaving.channel.remote)
            self._drop(leaving, why)

    def _open(self, channel: Channel, expected: Voter | None) -> _Connection:
        connection = _Connection(channel, expected, trio.current_time())
        self._connections[channel] = connection
        # What came before the channel was known here rang for nobody.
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
        """Drop a link for a reason that the dialling side should see in its status."""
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
        # This may run outside the node's pass: its task must wake to take the event.
        self._poller.ring()

    def _note_trouble(self, node: NodeId, why: str) -> None:
        # Once per reason: a peer that stays away must not fill the log with every attempt.
        if self._trouble.get(node) != why:
            self._trouble[node] = why
            self._log.warning("cannot connect to peer", peer=node, why=why)

    # --- the handshake ------------------------------------------------------------------------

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
        """Deal with the first frame; return those behind it, none if the link was dropped."""
        if connection.expected is None:
            admitted = self._answer(connection, frames[0])
        else:
            admitted = self._conclude(connection, connection.expected, frames[0])
        return frames[1:] if admitted else []

    def _answer(self, connection: _Connection, frame: bytes) -> bool:
        """The side that was dialled: judge the Hello, answer it."""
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
        """Return whose Hello may be taken: members, and one whom this node may not know yet."""
        node, next_node = hello.node, self._next_node
        if hello.kind is Kind.CLIENT or next_node is None or node in self._voters:
            return self._voters
        strangers = sum(1 for each in self._peers if each not in self._voters)
        if node < next_node or (strangers >= STRANGERS_MAX and node not in self._peers):
            return self._voters
        return {**self._voters, node: Voter(node, hello.incarnation)}

    def _conclude(self, connection: _Connection, expected: Voter, frame: bytes) -> bool:
        """The side that dialled: judge the answer."""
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
        """This node is an older copy of itself: say so, and nothing else."""
        self._events.append(WentBack(peer, end))
        return self._refuse(
            connection,
            f"{handshake.WENT_BACK}: node {self._welcome.node} once held batch {end.batch} of its"
            " log, and lacks it now. It is an older copy, or its disk lost what it had synced",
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
            # It left before it could be told why it is not wanted: nothing is lost.
            self._log.debug("refused connection was gone", remote=connection.channel.remote)
        self._drop(connection, reason)
        return False

    def _overcrowding(self, connection: _Connection, hello: Hello) -> str | None:
        """Return why there is no place for the sender of ``hello``, or None if there is."""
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
        """Return why there is no place for one more client; an idle one makes room.

        If none is idle, one does whose party has more places than the newcomer's would have.
        """
        count = self._operators if for_operator else len(self._clients) - self._operators
        if count < (OPERATORS_MAX if for_operator else self._options.clients_max):
            return None
        idle = self._longest_idle(for_operator)
        if idle is not None:
            self._drop(idle, "it is idle, and another client needs its place")
            return None
        crowding = self._most_crowding(for_operator, party)
        if crowding is not None:
            why = "its address or name has most connections, and another needs a place"
            remote = crowding.channel.remote
            self._repeats.warn("client cut off", why, trio.current_time(), remote=remote)
            self._drop(crowding, why)
            return None
        node = self._welcome.node
        if for_operator:
            return f"node {node} has {count} connections of operators, and none is idle: ask later"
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
        """Bound what a party has not taken, whatever number of connections it has."""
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
                    "its address or name does not read its answers",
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
        connection.told = connection.heard  # it was welcomed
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
        """Say what differs. Of what must not, this one is let in only until the next feature."""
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
    """Whether a client asks for what operators do.

    Those requests came with the second feature, and so name just that one; what carries data names
    none or a later one.
    """
    return hello.kind is Kind.CLIENT and hello.feature == FEATURE_MEMBERSHIP
