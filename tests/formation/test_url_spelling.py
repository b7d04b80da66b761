"""URLs reach a transport as they were written, and their secrets reach no log or error."""

from __future__ import annotations

import logging
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs

import paxos
import transports
from paxos.cluster import ClusterFile, NodeEntry
from paxos.embedding.hosting import _compared_settings
from paxos.formation.placement import Placement
from paxos.formation.settings import read_settings, with_recorded_urls
from paxos.net.urls import normalize_url
from paxos.transport import TransportError
from tests.waiting import HANG_GUARD_S
from transports.memory import MemoryNetwork

URLS = [f"bus://app:Secret@Rack-{number}/Lane/?token=Secret" for number in (1, 2, 3, 4)]


class Bus:
    """A transport on which two URLs are one address only if they are equal."""

    schemes = ("bus",)

    def __init__(self):
        self.urls = set()
        self._memory = MemoryNetwork().transport("bus")

    async def connect(self, url, *arguments):
        self.urls.add(url)
        try:
            return await self._memory.connect(f"memory://{url.encode().hex()}", *arguments)
        except TransportError:
            raise TransportError(f"{url}: nobody listens") from None

    @asynccontextmanager
    async def listen(self, url, *arguments):
        self.urls.add(url)
        async with self._memory.listen(f"memory://{url.encode().hex()}", *arguments):
            yield url


@pytest.fixture
def bus(monkeypatch):
    bus = Bus()
    monkeypatch.setitem(transports._factories, "bus", lambda: bus)
    return bus


async def run_node(data, url, peers, task_status):
    with trio.CancelScope() as scope:
        async with paxos.open_node(data=data, url=url, peers=peers):
            task_status.started(scope)
            await trio.sleep_forever()


@pytest.mark.slow
def test_peers_joins_and_redirects_use_the_written_urls(bus, tmp_path, caplog):
    caplog.set_level(logging.DEBUG)

    async def main():
        with trio.fail_after(HANG_GUARD_S):
            async with trio.open_nursery() as running:
                async with trio.open_nursery() as starting:
                    for number, url in enumerate(URLS[:3]):
                        data = tmp_path / str(number)
                        starting.start_soon(running.start, run_node, data, url, URLS[:3])
                await running.start(run_node, tmp_path / "joined", URLS[3], URLS)
                for url in URLS:  # all but one redirect, to a URL that the client was not given
                    async with paxos.open_client(url) as client:
                        await client.config.put("key", 1)
                running.cancel_scope.cancel()

    with capture_logs() as events:
        trio.run(main)
    assert bus.urls == set(URLS)
    recorded = "".join(path.read_text() for path in tmp_path.glob("*/node-*/events*"))
    assert "Rack-1" in recorded
    assert "secret" not in f"{events}{caplog.text}{recorded}".lower()


def test_error_of_a_client_hides_the_secrets(bus):
    async def main():
        async with paxos.open_client(URLS, timeout=0.2) as client:
            await client.config.put("key", 1)

    with pytest.raises(paxos.NoReplicaReachable, match=r"Rack-1/Lane/\S+ nobody") as caught:
        trio.run(main)
    assert "Secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("written", "used"),
    [
        ("TCP://DB1:7001/", "tcp://db1:7001"),
        ("ws://DB1:7001/", "ws://db1:7001"),
        ("wss://Proxy/Node-2/", "wss://proxy/Node-2/"),
        ("unix:///run/Node.sock", "unix:///run/Node.sock"),
        (URLS[0], URLS[0]),
    ],
)
def test_peer_list_changes_only_what_cannot_matter(bus, tmp_path, written, used):
    settings = read_settings(data=tmp_path, url=written, peers=[written])
    assert (settings.placement.url, settings.listen, *settings.placement.peers) == (used,) * 3


@pytest.mark.parametrize("peers", [["bus://gate?n=1", "bus://gate?n=2"], ["bus://a", "bus://A"]])
def test_new_node_refuses_peers_that_would_count_as_one(bus, tmp_path, peers):
    with pytest.raises(paxos.ConfigurationInvalid, match="count as one node"):
        read_settings(data=tmp_path, url=peers[0], peers=peers)
    (tmp_path / "cluster.toml").touch()
    assert len(read_settings(data=tmp_path, url=peers[0], peers=peers).placement.peers) == 1


def test_websocket_query_is_refused_in_the_url_of_a_node(tmp_path):
    with pytest.raises(paxos.ConfigurationInvalid, match="no query") as caught:
        read_settings(data=tmp_path, url="ws://proxy/1?token=Secret", peers=())
    assert "Secret" not in str(caught.value)


@pytest.mark.parametrize("listen", [None, URLS[0]])
def test_url_that_was_recorded_in_normalized_form_stays_in_force(bus, tmp_path, listen):
    rewritten = normalize_url(URLS[0])
    entries = (NodeEntry(1, rewritten, "", 1), NodeEntry(2, URLS[1], "", 2))
    written = read_settings(data=tmp_path, url=URLS[0], peers=URLS[:3], listen=listen)
    settings = with_recorded_urls(written, ClusterFile(Path(), "", entries, {}))
    assert settings.placement[:2] == (rewritten, (rewritten, *URLS[1:3]))
    assert settings.listen == (listen or rewritten)
    assert written.placement.spelling(rewritten) == rewritten


def test_settings_that_lack_a_recorded_slash_get_it_for_probes_too(tmp_path):
    urls = tuple(f"ws://proxy/Node-{number}" for number in (1, 2, 3))
    entries = (NodeEntry(1, f"{urls[0]}/", "", 1), NodeEntry(2, f"{urls[1]}/", "", 2))
    written = read_settings(data=tmp_path, url=urls[0], peers=urls)
    settings = with_recorded_urls(written, ClusterFile(Path(), "", entries, {}))
    assert settings.placement[:2] == (f"{urls[0]}/", (f"{urls[0]}/", f"{urls[1]}/", urls[2]))


def test_new_query_in_the_peer_list_replaces_the_recorded_one():
    placement = Placement("bus://a?token=new", ("bus://a?token=new", "bus://b?token=new"))
    assert placement.spelling("bus://b?token=old") == "bus://b?token=new"
    assert placement.spelling("bus://c?token=old") == "bus://c?token=old"


@pytest.mark.parametrize("recorded", ["wss://proxy/n2/", "wss://proxy/n2?token=1"])
def test_plain_entry_in_the_peer_list_leaves_a_recorded_slash_or_query(recorded):
    placement = Placement("wss://proxy/n1", ("wss://proxy/n1", "wss://proxy/n2"))
    assert placement.spelling(recorded) == recorded


def test_processes_that_share_a_node_compare_normalized_urls(bus, tmp_path):
    """A worker of release 1.0.0 may still be running."""
    compared = _compared_settings(read_settings(data=tmp_path, url=URLS[0], peers=URLS[:1]))
    assert {compared["url"], compared["listen"], *compared["peers"]} == {normalize_url(URLS[0])}
