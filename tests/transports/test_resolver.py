"""A slow or failed name lookup only delays a connection."""

import socket
from types import SimpleNamespace

import pytest
import trio

from paxos.transport import TransportError
from transports import resolver
from transports.address import Address, dial


@pytest.fixture
def dns(monkeypatch):
    dns = SimpleNamespace(delay_s=0, answer="127.0.0.1", count=0)

    async def getaddrinfo(host, port, **_):
        dns.count += 1
        await trio.sleep(dns.delay_s)
        if isinstance(dns.answer, int):
            raise socket.gaierror(dns.answer, "no luck")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (dns.answer, port))]

    monkeypatch.setattr(trio.socket, "getaddrinfo", getaddrinfo)
    return dns


def test_late_answer_serves_the_next_attempt(dns, autojump_clock):
    async def scenario():
        dns.delay_s = 5
        for _ in range(3):
            with pytest.raises(TransportError, match=r"DNS lookup of 'a.test'.*no answer yet"):
                await dial("tcp://a.test:1", Address("a.test", 1), 3)
        assert dns.count == 1
        await trio.sleep(3)
        assert await resolver.resolve("a.test", 3) == ["127.0.0.1"]
        assert trio.current_time() == 6 + resolver.FRESH_ANSWER_WAIT_S

    trio.run(scenario, clock=autojump_clock)


def test_address_follows_a_move_and_outlasts_an_outage_but_not_its_name(dns, autojump_clock):
    async def scenario():
        assert await resolver.resolve("a.test", 3) == ["127.0.0.1"]
        for dns.answer in ("127.0.0.2", socket.EAI_AGAIN):
            assert await resolver.resolve("a.test", 3) == ["127.0.0.2"]
        dns.answer = socket.EAI_NONAME
        with pytest.raises(resolver.LookupFailed, match="no luck"):
            await resolver.resolve("a.test", 3)

    trio.run(scenario, clock=autojump_clock)


def test_old_answer_does_not_overtake_a_slow_lookup(dns, autojump_clock):
    async def scenario():
        await resolver.resolve("a.test", 3)
        await trio.sleep(3600)
        dns.delay_s, dns.answer = 2, "127.0.0.2"
        assert await resolver.resolve("a.test", 3) == ["127.0.0.2"]

    trio.run(scenario, clock=autojump_clock)


def test_silent_and_refusing_addresses_are_passed_over(monkeypatch, autojump_clock):
    async def open_stream(address, port):
        if address == "silent":
            await trio.sleep_forever()
        if address == "refusing":
            raise ConnectionRefusedError
        return address

    async def scenario():
        assert await resolver.connect_to_any(["silent", "refusing", "open"], 1) == "open"
        assert trio.current_time() == resolver.NEXT_ADDRESS_DELAY_S
        with pytest.raises(ConnectionRefusedError):
            await resolver.connect_to_any(["refusing", "refusing"], 1)

    monkeypatch.setattr(trio, "open_tcp_stream", open_stream)
    trio.run(scenario, clock=autojump_clock)
