"""The warning for a node whose own name resolves to a loopback address."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from structlog.testing import capture_logs

from paxos.formation import loopback
from transports.resolver import LookupFailed

HOSTS = {"db1": "127.0.1.1", "six": "::1", "db2": "192.0.2.2", "alias": "127.0.0.1"}


async def resolve(name, _timeout_s):
    if name == "unknown":
        raise LookupFailed("no such name")
    return [HOSTS.get(name, name)]


def warnings_for(monkeypatch, url, peer, listen=None):
    monkeypatch.setattr(loopback, "resolve", resolve)
    check = partial(loopback.warn_if_only_on_loopback, url, listen or url, [url, peer])
    with capture_logs() as events:
        trio.run(check, "PAXOS_LISTEN=")
    return events


@pytest.mark.parametrize(
    ("url", "peer", "address", "wildcard"),
    [
        ("tcp://db1:7001", "tcp://db2:7001", "127.0.1.1", "tcp://[::]:7001"),
        ("tls://six:7002", "tls://192.0.2.2:7001", "::1", "tls://[::]:7002"),
        ("wss://db1/1", "wss://unknown/2", "127.0.1.1", "wss://[::]:443"),
    ],
)
def test_loopback_name_with_a_peer_elsewhere_is_reported(monkeypatch, url, peer, address, wildcard):
    (warning,) = warnings_for(monkeypatch, url, peer)
    assert address in warning["why"]
    assert f"PAXOS_LISTEN={wildcard}" in warning["advice"]


@pytest.mark.parametrize(
    ("url", "peer", "listen"),
    [
        ("tcp://db1:7001", "tcp://db1:7002", None),
        ("tcp://db1:7001", "tcp://alias:7002", None),
        ("tcp://db1:7001", "tcp://db2:7001", "tcp://[::]:7001"),
        ("tcp://db2:7001", "tcp://db1:7001", None),
        ("ws://db2/1", "ws://192.0.2.3/2", "ws://alias:7001"),
        ("tcp://127.0.0.1:7001", "tcp://db2:7001", None),
        ("memory://db1", "memory://db2", None),
    ],
)
def test_local_cluster_or_deliberate_address_is_not_reported(monkeypatch, url, peer, listen):
    assert warnings_for(monkeypatch, url, peer, listen) == []
