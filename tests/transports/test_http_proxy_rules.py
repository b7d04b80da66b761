"""Which connections use the outbound proxy. Dialing is replaced, so no socket is opened."""

from __future__ import annotations

import pytest

import transports
from paxos.transport import TransportError
from transports import address, http_proxy
from transports.address import Address


@pytest.fixture(autouse=True)
def _no_sockets(monkeypatch):
    async def direct(*_):
        return "direct"

    async def through(proxy, *_):
        return proxy.endpoint.host

    for name in ("HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HTTPS_PROXY", "http://proxy.invalid")
    monkeypatch.setattr(address, "dial", direct)
    monkeypatch.setattr(http_proxy, "dial_via_proxy", through)


async def route(host):
    return await transports.dialler_for("tls")("tls://node", Address(host, 7001), 1)


@pytest.mark.parametrize(
    ("no_proxy", "direct", "proxied"),
    [
        ("10.0.0.0/8", "10.200.0.1", "11.0.0.1"),
        ("10.1.2.3/16", "10.1.9.9", "10.1.example"),
        ("fd00::/8", "fd12::1", "fe00::1"),
        ("[fd00::1]", "fd00:0:0::1", "fd00::2"),
        ("0.1, 10.0.0.2", "10.0.0.2", "10.0.0.1"),
        ("corp.example", "corp.example", "notcorp.example"),
        (".corp.example", "corp.example", "corp.example.org"),
        ("a.example  CORP.example.,", "db.Corp.example", "example"),
        ("corp.example", "db.corp.example.", "db.other.example."),
        ("10.0.0.0/99,/,.,a.example", "a.example", "10.0.0.1"),
        ("a.example:7001,b.example:7002", "a.example", "b.example"),
        ("[fd00::1]:7001,10.0.0.1:7002", "fd00::1", "10.0.0.1"),
        ("", "127.0.0.9", "127.example"),
        ("", "LOCALHOST", "localhost.example"),
        ("", "0:0:0:0:0:0:0:1", "::2"),
    ],
)
async def test_no_proxy_selects_the_hosts_to_dial_directly(monkeypatch, no_proxy, direct, proxied):
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert (await route(direct), await route(proxied)) == ("direct", "proxy.invalid")


async def test_lower_case_variables_take_precedence(monkeypatch):
    monkeypatch.setenv("NO_PROXY", "*")
    assert await route("b.example") == "direct"
    monkeypatch.setenv("no_proxy", "a.example")
    monkeypatch.setenv("https_proxy", "lower.invalid:8080")
    assert (await route("a.example"), await route("b.example")) == ("direct", "lower.invalid")


@pytest.mark.parametrize(
    "url", ["socks5h://u:secret@a:1", "https://u:secret@a:1", "http://u:secret@:1", "u:secret@a:b"]
)
async def test_unusable_proxy_fails_only_the_connections_that_need_it(monkeypatch, url):
    monkeypatch.setenv("HTTPS_PROXY", url)
    monkeypatch.setenv("NO_PROXY", "10.0.0.0/8")
    assert (await route("127.0.0.1"), await route("10.0.0.1")) == ("direct", "direct")
    with pytest.raises(
        TransportError, match=r"HTTPS_PROXY is not .*a.example to NO_PROXY"
    ) as error:
        await route("a.example")
    assert "secret" not in str(error.value)
    assert await transports.dialler_for("tcp")("tcp://a", Address("a.example", 1), 1) == "direct"
