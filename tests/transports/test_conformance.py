"""Every built-in transport against the public conformance suite."""

from __future__ import annotations

import errno
import socket
import weakref
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from paxos.testing.transport_suite import TransportSuite
from paxos.transport import Transport
from tests.security.certificates import Certificates
from transports.memory import MemoryChannel, MemoryNetwork, MemoryTransport
from transports.tcp import TcpTransport
from transports.tls.transport import TlsTransport
from transports.websocket import WebSocketTransport


class TestTcp(TransportSuite):
    url = "tcp://127.0.0.1:0"

    def make(self, frame_bytes_max: int) -> Transport:
        return TcpTransport(frame_bytes_max)


def _has_ipv6() -> bool:
    if not socket.has_ipv6:
        return False
    with socket.socket(socket.AF_INET6) as sock:
        return sock.connect_ex(("::1", 9)) in (0, errno.ECONNREFUSED)


@pytest.mark.skipif(not _has_ipv6(), reason="this machine has no IPv6 loopback")
class TestTcpOverIpv6(TransportSuite):
    url = "tcp://[::1]:0"

    def make(self, frame_bytes_max: int) -> Transport:
        return TcpTransport(frame_bytes_max)


class TestWebSocket(TransportSuite):
    url = "ws://127.0.0.1:0"

    def make(self, frame_bytes_max: int) -> Transport:
        return WebSocketTransport(frame_bytes_max)


class TestTls(TransportSuite):
    url = "tls://127.0.0.1:0"

    @pytest.fixture(autouse=True)
    def _credentials(self, tmp_path: Path) -> None:
        self.credentials = Certificates(tmp_path).credentials()

    def make(self, frame_bytes_max: int) -> Transport:
        return TlsTransport(self.credentials, frame_bytes_max)


class TestSecureWebSocket(TestTls):
    url = "wss://127.0.0.1:0"

    def make(self, frame_bytes_max: int) -> Transport:
        return WebSocketTransport(frame_bytes_max, credentials=self.credentials)


class TestMemory(TransportSuite):
    url = "memory://0"

    def setup_method(self) -> None:
        self.network = MemoryNetwork()

    def make(self, frame_bytes_max: int) -> Transport:
        return MemoryTransport(self.network, frame_bytes_max=frame_bytes_max)


class TestMemoryOnVirtualTime(TestMemory):
    def clock(self) -> trio.abc.Clock | None:
        return MockClock(autojump_threshold=0)


def test_channel_that_always_reports_a_partial_frame_fails_the_suite(monkeypatch):
    monkeypatch.setattr(MemoryChannel, "is_amid_frame", True, raising=False)
    suite = TestMemory()
    suite.setup_method()
    with pytest.raises(ExceptionGroup) as failure:
        suite.test_channel_between_frames_reports_no_partial_frame()
    assert failure.group_contains(AssertionError, match="is_amid_frame")


@pytest.mark.usefixtures("gc_disabled")
@pytest.mark.parametrize("suite_class", [TestTcp, TestTls])
def test_closed_channel_is_freed_without_garbage_collection(suite_class, tmp_path):
    """A node rarely collects, and a reference cycle would keep the buffers of every connection.

    A WebSocket has cycles in its library, with enough objects to start a collection soon.
    """
    suite = suite_class()
    suite.credentials = Certificates(tmp_path).credentials()

    async def use_channel():
        async with suite.wired() as wires:
            wires.near.channel.send_nowait([b"frame"])
            await wires.far.take(1)
            return weakref.ref(wires.far.channel)

    assert trio.run(use_channel)() is None
