"""Connections over each socket transport, with a relay that can withhold bytes like a slow link."""

from __future__ import annotations

import contextlib
import math
import socket
from pathlib import Path
from urllib.parse import urlsplit

import trio

from paxos.testing.transport_suite import TransportSuite
from paxos.transport import FRAME_BYTES_MAX, Transport
from tests.security.certificates import Certificates
from transports.tcp import TcpTransport
from transports.tls.transport import TlsTransport
from transports.unix import UnixTransport
from transports.websocket import WebSocketTransport

SCHEMES = ("tcp", "tls", "unix", "ws", "wss")
SIDES = ("dialing", "accepting")


class Link(TransportSuite):
    """Makes transports of one scheme. ``wired`` connects two of them."""

    def __init__(self, scheme: str, directory: Path) -> None:
        self.scheme = scheme
        self.url = f"unix://{directory}/s" if scheme == "unix" else f"{scheme}://127.0.0.1:0"
        is_secure = scheme in ("tls", "wss")
        self._credentials = Certificates(directory).credentials() if is_secure else None

    def make(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> Transport:
        if self.scheme in ("ws", "wss"):
            return WebSocketTransport(frame_bytes_max, credentials=self._credentials)
        if self._credentials is not None:
            return TlsTransport(self._credentials, frame_bytes_max)
        return (UnixTransport if self.scheme == "unix" else TcpTransport)(frame_bytes_max)


class Valve:
    """Forwards one direction of a connection, freely until ``shut``."""

    def __init__(self) -> None:
        self._allowed_bytes = math.inf
        self._opened = trio.Event()

    def shut(self) -> None:
        self._allowed_bytes = 0

    def allow(self, count: float) -> None:
        self._allowed_bytes += count
        self._opened.set()

    async def forward(self, source: trio.SocketStream, target: trio.SocketStream) -> None:
        with contextlib.suppress(trio.BrokenResourceError):
            async for data in source:
                while data:
                    while not self._allowed_bytes:
                        self._opened = trio.Event()
                        await self._opened.wait()
                    count = int(min(len(data), self._allowed_bytes))
                    self._allowed_bytes -= count
                    await target.send_all(data[:count])
                    data = data[count:]
            await target.send_eof()


class RelayedLink(Link):
    """A link whose connection passes through a valve in each direction."""

    def __init__(self, scheme: str, directory: Path) -> None:
        super().__init__(scheme, directory)
        self.valve_to = {side: Valve() for side in SIDES}

    def make(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> Transport:
        transport = super().make(frame_bytes_max)
        connect = transport.connect

        async def connect_through_relay(url, poller, nursery):
            return await connect(await nursery.start(self._relay, url), poller, nursery)

        transport.connect = connect_through_relay
        return transport

    async def _relay(self, url: str, task_status: trio.TaskStatus[str]) -> None:
        parts, is_unix = urlsplit(url), self.scheme == "unix"
        family = socket.AF_UNIX if is_unix else socket.AF_INET
        with trio.socket.socket(family) as listener, trio.socket.socket(family) as outbound:
            await listener.bind(f"{parts.path}r" if is_unix else ("127.0.0.1", 0))
            listener.listen()
            bound = listener.getsockname()
            task_status.started(f"{url}r" if is_unix else f"{self.scheme}://127.0.0.1:{bound[1]}")
            with (await listener.accept())[0] as inbound:
                await outbound.connect(parts.path if is_unix else ("127.0.0.1", parts.port))
                dialing, accepting = trio.SocketStream(inbound), trio.SocketStream(outbound)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self.valve_to["accepting"].forward, dialing, accepting)
                    nursery.start_soon(self.valve_to["dialing"].forward, accepting, dialing)
