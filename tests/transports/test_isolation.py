"""Faults that the listener conformance test cannot cause: each ends one connection at most."""

from __future__ import annotations

import socket

import pytest
import trio
from structlog.testing import capture_logs

import transports
from paxos.edge.relay_proxy import LOCAL_COPY_ADDRESS, RelayProxy
from paxos.transport import TransportError
from transports import address
from transports.address import Address
from transports.http_proxy import Proxy, dial_via_proxy
from transports.tls.accept_queue import AcceptQueue


async def test_relay_returns_502_if_its_target_is_unreachable() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        passage = RelayProxy(
            Address(*closed.getsockname()), lambda: ["unix:///run/a"], transports.dialler_for
        )
        async with trio.open_nursery() as nursery:
            relay = Proxy(
                address.parse(await nursery.start(passage.run, "tcp://127.0.0.1:0"), "tcp")
            )
            for target in (LOCAL_COPY_ADDRESS, Address("other.invalid", 1)):
                with pytest.raises(TransportError, match="502"):
                    await dial_via_proxy(relay, "url", target, 30)
            nursery.cancel_scope.cancel()


async def test_connection_handler_exception_is_logged_and_isolated() -> None:
    async def welcome(*_: object) -> None:
        raise KeyError("a bug")

    listener = await address.bind("url", Address("127.0.0.1", 0), 8)
    with capture_logs() as logs:
        async with AcceptQueue(None, b"", welcome).open(listener):
            for _ in range(2):
                async with await trio.open_tcp_stream(*listener.getsockname()) as stream:
                    await stream.send_all(b"G")
                    with pytest.raises(trio.BrokenResourceError):  # closed with our byte unread
                        await stream.receive_some()
    assert ["a bug" in line["exception"] for line in logs if "exception" in line] == [True, True]


@pytest.mark.parametrize("url", ["tcp://a..b:1", f"tcp://{'a' * 64}.invalid:1", "tcp://[:1"])
async def test_member_url_with_a_malformed_host_is_a_transport_error(url: str) -> None:
    """Every replica dials a member's URL, and expects no other exception."""
    with pytest.raises(TransportError):
        await transports.transport_for(url).connect(url, None, None)
