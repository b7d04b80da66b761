"""Only the X-Forwarded-For entries that trusted proxies added are used."""

from __future__ import annotations

import math

import pytest
import trio

from paxos.net.poller import Poller
from paxos.transport import Channel
from transports.forwarded_for import Forwarders
from transports.websocket import WebSocketTransport

CLIENT = "203.0.113.7"


@pytest.mark.parametrize(
    ("named", "remote", "forwarded", "found"),
    [
        ([], "10.0.0.5:99", [CLIENT], "10.0.0.5:99"),
        (["10.0.0.6"], "10.0.0.5:99", [CLIENT], "10.0.0.5:99"),
        (["10.0.0.5"], "10.0.0.5:99", [], "10.0.0.5:99"),
        (["10.0.0.5"], "10.0.0.5:99", [CLIENT], f"{CLIENT}:99"),
        (["10.0.0.0/8"], "10.0.0.5:99", [CLIENT], f"{CLIENT}:99"),
        (["::1"], "[::1]:99", ["2001:db8::7"], "[2001:db8::7]:99"),
        # The client claimed an address; the proxy added the true one behind it.
        (["10.0.0.5"], "10.0.0.5:99", [f"198.51.100.1, {CLIENT}"], f"{CLIENT}:99"),
        (["10.0.0.5"], "10.0.0.5:99", ["198.51.100.1", CLIENT], f"{CLIENT}:99"),
        # Two proxies, one behind the other.
        (["10.0.0.0/8"], "10.0.0.5:99", [f"{CLIENT}, 10.0.0.6"], f"{CLIENT}:99"),
        # An invalid entry ends the trusted part of the header.
        (["10.0.0.5"], "10.0.0.5:99", [f"{CLIENT}, unknown"], "10.0.0.5:99"),
        (["10.0.0.5"], "(gone)", [CLIENT], "(gone)"),
    ],
)
def test_client_address_is_the_rightmost_untrusted_hop(
    named: list[str], remote: str, forwarded: list[str], found: str
) -> None:
    assert Forwarders(named).origin(remote, forwarded) == found


@pytest.mark.parametrize("named", [[], ["127.0.0.1"]])
async def test_websocket_uses_the_forwarded_address_only_from_a_trusted_proxy(
    named: list[str],
) -> None:
    accepted: list[Channel] = []
    transport = WebSocketTransport(forwarders=Forwarders(named))
    with Poller() as bell:

        def accept(channel: Channel) -> None:
            accepted.append(channel)
            bell.wake(channel)

        async with transport.listen("ws://127.0.0.1:0/any/path", bell, accept) as url:
            assert url.endswith("/any/path")
            port = int(url.removesuffix("/any/path").rpartition(":")[2])
            stream = await trio.open_tcp_stream("127.0.0.1", port)
            async with stream:
                await stream.send_all(
                    b"GET /1 HTTP/1.1\r\nHost: paxos.example.com\r\nUpgrade: websocket\r\n"
                    b"Connection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
                    b"Sec-WebSocket-Version: 13\r\nX-Forwarded-For: 203.0.113.7\r\n\r\n"
                )
                while not accepted:
                    await bell.wait(math.inf)
                own = stream.socket.getsockname()[1]
                assert accepted[0].remote == f"{CLIENT if named else '127.0.0.1'}:{own}"
