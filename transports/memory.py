"""An in-process transport, for tests and for clusters that run inside one program.

It behaves like a network: frames are buffered when the receiver does not read them, and an
oversized frame closes the channel. Tests can partition two endpoints with ``MemoryNetwork.cut``.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

import trio

from paxos.transport import FRAME_BYTES_MAX, Channel, ChannelClosed, FrameInvalid, TransportError

if TYPE_CHECKING:
    from paxos.net.poller import Poller

RECEIVE_WINDOW_BYTES = 256 * 1024
"""The receive window. When this many bytes are unread, further frames remain unsent."""


class Listener(NamedTuple):
    """A listener that is bound to a name."""

    doorbell: Poller
    accept: Callable[[Channel], None]
    frame_bytes_max: int


class MemoryNetwork:
    """A namespace of listeners, and the partitions between them.

    It is not thread-safe. Separate networks are fully isolated.
    """

    def __init__(self) -> None:
        self._listeners: dict[str, Listener] = {}
        self._open_channels: dict[MemoryChannel, frozenset[str]] = {}
        """The dialing end of each open connection, and the names of both ends."""
        self._partitions: set[frozenset[str]] = set()
        self._auto_name_counter = 0

    def transport(self, name: str, frame_bytes_max: int = FRAME_BYTES_MAX) -> MemoryTransport:
        """Return a transport whose connections come from ``name``, for use with ``cut``."""
        return MemoryTransport(self, name, frame_bytes_max)

    def cut(self, one: str, other: str) -> None:
        """Close every channel between two names, and refuse new ones until ``heal``."""
        pair = frozenset((one, other))
        self._partitions.add(pair)
        for channel, names in list(self._open_channels.items()):
            if names == pair:
                channel.sever("the link was cut")

    def heal(self, one: str, other: str) -> None:
        """Remove the partition between two names."""
        self._partitions.discard(frozenset((one, other)))

    def connect(
        self, name: str, dialler: str, doorbell: Poller, frame_bytes_max: int
    ) -> MemoryChannel:
        """Open a channel from ``dialler`` to the listener ``name``.

        Raises:
            TransportError: There is no such listener, or the two are partitioned.
        """
        pair = frozenset((name, dialler))
        listener = self._listeners.get(name)
        if listener is None or pair in self._partitions:
            reason = "nobody listens there" if listener is None else "the link is cut"
            raise TransportError(f"memory://{name}: cannot connect: {reason}")
        outgoing = Direction(listener.doorbell.wake, listener.frame_bytes_max)
        incoming = Direction(doorbell.wake, frame_bytes_max)
        client = MemoryChannel(f"memory://{name}", outgoing, incoming, frame_bytes_max)
        server = MemoryChannel(f"memory://{dialler}", incoming, outgoing, listener.frame_bytes_max)
        self._open_channels = {
            end: names for end, names in self._open_channels.items() if not end.closed
        }
        self._open_channels[client] = pair
        listener.accept(server)
        return client

    def bind(self, name: str, listener: Listener) -> str:
        """Bind a listener to ``name``, or to a generated name if it is "0". Return the name.

        Raises:
            TransportError: The name is in use.
        """
        if name == "0":
            self._auto_name_counter += 1
            name = f"unnamed-{self._auto_name_counter}"
        if name in self._listeners:
            raise TransportError(
                f"memory://{name} is in use: something in this process listens there already; "
                "stop it, or choose another name or another MemoryNetwork"
            )
        self._listeners[name] = listener
        return name

    def release(self, name: str) -> None:
        """Unbind ``name``. Existing channels stay open."""
        del self._listeners[name]


DEFAULT_NETWORK = MemoryNetwork()
"""The process-wide network that ``memory://`` URLs use by default."""


class Direction:
    """One direction of a connection.

    Args:
        wake: Called with the receiving channel when it has frames or was closed.
        frame_bytes_max: The receiver's maximum frame size.
    """

    def __init__(self, wake: Callable[[Channel | None], None], frame_bytes_max: int) -> None:
        self.receiver: MemoryChannel | None = None
        """The receiving channel, which sets this when it is created."""
        self._wake = wake
        self._frame_bytes_max = frame_bytes_max
        self._received_frames: list[bytes] = []
        self._received_bytes = 0
        self._unsent_frames: deque[bytes] = deque()
        """Frames that were sent but do not fit in the receive window yet."""
        self.unsent_bytes = 0
        self.invalid = False
        """Whether an oversized frame was sent. No later frame is delivered."""

    def put(self, frames: list[bytes]) -> None:
        """Send frames."""
        self._unsent_frames.extend(frames)
        self.unsent_bytes += sum(map(len, frames))
        self._deliver()

    def take(self) -> list[bytes]:
        """Return the delivered frames."""
        frames = self._received_frames
        self._received_frames = []
        self._received_bytes = 0
        if self._unsent_frames:
            self._deliver()
        return frames

    def stop(self) -> None:
        """Drop the undelivered frames. Delivered frames can still be read."""
        self._unsent_frames.clear()
        self.unsent_bytes = 0

    def discard(self) -> None:
        """Drop all frames, because the receiver has closed."""
        self._received_frames.clear()
        self.stop()

    def wake_receiver(self) -> None:
        """Wake the receiver."""
        self._wake(self.receiver)

    def _deliver(self) -> None:
        while self._unsent_frames and self._received_bytes < RECEIVE_WINDOW_BYTES:
            frame = self._unsent_frames.popleft()
            self.unsent_bytes -= len(frame)
            if len(frame) > self._frame_bytes_max:
                self.invalid = True
                self.stop()
                self.wake_receiver()
                return
            if not self._received_frames:
                self.wake_receiver()
            self._received_frames.append(frame)
            self._received_bytes += len(frame)


class MemoryChannel:
    """One end of an in-memory connection.

    Args:
        remote: The URL of the other end.
        outgoing: The direction that this end sends on.
        incoming: The direction that this end receives from.
        frame_bytes_max: The maximum size of a frame that this end sends.
    """

    def __init__(
        self, remote: str, outgoing: Direction, incoming: Direction, frame_bytes_max: int
    ) -> None:
        self._remote = remote
        self._outgoing = outgoing
        self._incoming = incoming
        incoming.receiver = self
        self._frame_bytes_max = frame_bytes_max
        self._close_reason = ""
        """Why the channel was closed, or empty while it is open."""

    @property
    def remote(self) -> str:
        """The URL of the other end."""
        return self._remote

    @property
    def unsent_bytes(self) -> int:
        """Bytes that do not fit in the receiver's window yet."""
        return self._outgoing.unsent_bytes

    @property
    def closed(self) -> bool:
        """Whether the channel is closed for sending."""
        return bool(self._close_reason)

    def send_nowait(self, frames: Iterable[bytes]) -> None:
        """See ``Channel.send_nowait``."""
        if self._close_reason:
            raise ChannelClosed(f"{self._remote}: {self._close_reason}")
        frames = list(frames)
        for frame in frames:
            if len(frame) > self._frame_bytes_max:
                raise ValueError(
                    f"a frame of {len(frame)} bytes; the limit is {self._frame_bytes_max}"
                )
        self._outgoing.put(frames)

    def receive_nowait(self) -> list[bytes]:
        """See ``Channel.receive_nowait``."""
        frames = self._incoming.take()
        if self._incoming.invalid or self._close_reason:
            if not frames:
                raise self._closed_error()
            self._incoming.wake_receiver()
        return frames

    def close(self) -> None:
        """See ``Channel.close``. Frames outside the receiver's window are lost."""
        if not self._close_reason:
            self._close_reason = "closed by this side"
            self._outgoing.stop()
            if self._outgoing.receiver is not None:
                self._outgoing.receiver.end("closed by the other side")
        self._incoming.discard()

    def sever(self, why: str) -> None:
        """Close both ends, as a network failure would. Delivered frames can still be read."""
        for pipe in (self._outgoing, self._incoming):
            if pipe.receiver is not None:
                pipe.receiver.end(why)

    def end(self, why: str) -> None:
        """Mark this end as closed."""
        if not self._close_reason:
            self._close_reason = why
            self._outgoing.stop()
            self._incoming.wake_receiver()

    def _closed_error(self) -> ChannelClosed:
        if not self._incoming.invalid:
            return ChannelClosed(f"{self._remote}: {self._close_reason}")
        self.sever("the other side was sent a frame over its limit")
        return FrameInvalid(f"{self._remote}: a frame over the limit")


class MemoryTransport:
    """The transport for ``memory://name`` URLs.

    Args:
        network: The network to use. Defaults to ``DEFAULT_NETWORK``.
        name: The name that it dials from, for ``MemoryNetwork.cut``.
        frame_bytes_max: The maximum size of a sent or received frame.
    """

    schemes: tuple[str, ...] = ("memory",)

    def __init__(
        self,
        network: MemoryNetwork | None = None,
        name: str = "client",
        frame_bytes_max: int = FRAME_BYTES_MAX,
    ) -> None:
        self._network = DEFAULT_NETWORK if network is None else network
        self._name = name
        self._frame_bytes_max = frame_bytes_max

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See ``Transport.connect``."""
        name = _parse_name(url)
        await trio.lowlevel.checkpoint()
        return self._network.connect(name, self._name, doorbell, self._frame_bytes_max)

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        """See ``Transport.listen``. Like port 0, the name ``0`` selects an unused name."""
        return self._listen(url, doorbell, accept)

    @contextlib.asynccontextmanager
    async def _listen(
        self, url: str, poller: Poller, accept: Callable[[Channel], None]
    ) -> AsyncGenerator[str]:
        requested_name = _parse_name(url)
        await trio.lowlevel.checkpoint()
        name = self._network.bind(requested_name, Listener(poller, accept, self._frame_bytes_max))
        try:
            yield f"memory://{name}"
        finally:
            self._network.release(name)


def _parse_name(url: str) -> str:
    parts = urlsplit(url)
    if parts.scheme != "memory" or not parts.netloc or parts.path not in ("", "/"):
        raise TransportError(f"{url!r} is not a url like memory://name")
    return parts.netloc
