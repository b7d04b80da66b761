"""Dialing through an HTTP CONNECT proxy, whose password never appears in errors."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import pytest
import trio

import transports
from paxos.net.poller import Poller
from paxos.transport import Channel, TransportError
from tests.transports.connect_proxy import LOGIN, connect_proxy
from transports.address import Address
from transports.http_proxy import parse_proxy


@pytest.fixture(autouse=True)
def _no_other_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)


async def echoed(listen: str, dial: str, named: Callable[[str], dict[str, Any]]) -> list[str]:
    """Send a frame through a proxy and back; return where the proxy was asked to connect."""
    accepted: list[Channel] = []
    with Poller() as bell:

        def accept(channel: Channel) -> None:
            accepted.append(channel)
            bell.wake(channel)

        async with trio.open_nursery() as nursery:
            async with transports.transport_for(listen).listen(listen, bell, accept) as url:
                port = int(url.rpartition(":")[2])
                async with connect_proxy({"node-1.invalid:7001": port}) as proxy:
                    way = transports.transport_for(dial, **named(proxy.url))
                    near = await way.connect(dial, bell, nursery)
                    near.send_nowait([b"there"])
                    while True:
                        rung = await bell.wait(math.inf)
                        if accepted and accepted[0] in rung:
                            for frame in accepted[0].receive_nowait():
                                accepted[0].send_nowait([frame + b" and back"])
                        if near in rung and near.receive_nowait() == [b"there and back"]:
                            break
                    near.close()
                    accepted[0].close()
            nursery.cancel_scope.cancel()
        return proxy.asked


@pytest.mark.parametrize("scheme", ["tcp", "ws"])
async def test_frames_pass_through_the_configured_proxy(scheme: str) -> None:
    asked = await echoed(
        f"{scheme}://127.0.0.1:0", f"{scheme}://node-1.invalid:7001", lambda url: {"proxy": url}
    )
    assert asked == ["node-1.invalid:7001"]


async def test_loopback_bypasses_the_proxy() -> None:
    with Poller() as bell:
        plain = transports.transport_for("tcp://127.0.0.1:0")
        async with (
            plain.listen("tcp://127.0.0.1:0", bell, lambda _: None) as url,
            connect_proxy({}) as proxy,
            trio.open_nursery() as nursery,
        ):
            way = transports.transport_for(url, proxy=proxy.url)
            (await way.connect(url, bell, nursery)).close()
    assert not proxy.asked


@pytest.mark.parametrize(
    ("answer", "told"),
    [
        (b"HTTP/1.1 403 Not\x1b[31m there\r\nContent-Length: 0\r\n\r\n", "403 Not\\x1b[31m there"),
        (b"HTTP/1.1 403 Not there\r\nContent-Length: 0\r\n\r\n", "HTTP status 403 Not there"),
        (b"HTTP/1.1 429 Slow\r\nContent-Length: 0\r\n\r\n", "429 Slow: the proxy limits the rate"),
        (b"SSH-2.0-OpenSSH\r\n\r\n", "invalid HTTP response"),
        (b"", "connection closed by the proxy"),
        (b"HTTP/1.1 200 OK\r\n\r\nmore", "unexpected data after the CONNECT response"),
    ],
)
async def test_proxy_error_identifies_the_proxy_without_its_password(
    answer: bytes, told: str
) -> None:
    url = "tcp://node-1.invalid:7001"
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    places = {"node-1.invalid:7001": listener.socket.getsockname()[1]}
    async with listener, connect_proxy(places, answer) as proxy:
        with Poller() as bell:
            async with trio.open_nursery() as nursery:
                with pytest.raises(TransportError) as caught:
                    await transports.transport_for(url, proxy=proxy.url).connect(url, bell, nursery)
    text = str(caught.value)
    assert text.startswith(f"{url}: through the proxy 127.0.0.1:")
    assert told in text
    assert "correct" not in text


async def test_missing_or_wrong_proxy_credentials_are_reported() -> None:
    url = "tcp://node-1.invalid:7001"
    async with connect_proxy({}) as proxy:
        with Poller() as bell:
            async with trio.open_nursery() as nursery:
                for login, told in (("", "no credentials"), ("edge-7:wrong@", "rejected")):
                    named = f"http://{login}{proxy.url.partition('@')[2]}"
                    with pytest.raises(TransportError, match=f"authentication.*{told}") as caught:
                        await transports.transport_for(url, proxy=named).connect(url, bell, nursery)
                    assert "wrong" not in str(caught.value)


def test_proxy_repr_omits_the_password() -> None:
    proxy = parse_proxy("http://edge-7:correct%20horse@proxy.example")
    assert proxy.endpoint == Address("proxy.example", 3128)
    assert proxy.basic_auth.encode() == LOGIN
    assert LOGIN.decode() not in repr(proxy)


@pytest.mark.parametrize("text", ["https://u:secret@a:1", "http://u:secret@:1", "u:secret@a:b"])
def test_invalid_proxy_url_error_omits_the_password(text: str) -> None:
    with pytest.raises(TransportError, match="connect_proxy is not the URL") as caught:
        transports.transport_for("tcp://a:1", proxy=text)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("host", ["b\xfccher.example", "no host"])
async def test_invalid_host_name_is_not_sent_to_the_proxy(host: str) -> None:
    url = f"tcp://{host}:7001"
    with Poller() as bell:
        async with connect_proxy({}) as proxy, trio.open_nursery() as nursery:
            with pytest.raises(TransportError, match="invalid host name"):
                await transports.transport_for(url, proxy=proxy.url).connect(url, bell, nursery)
