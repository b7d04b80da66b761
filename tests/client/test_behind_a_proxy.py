"""Clients that reach nodes through a proxy, at URLs other than the members' own."""

from __future__ import annotations

from typing import Any

import pytest
import trio

import paxos
import transports
from paxos.net.poller import Poller
from paxos.transport import Channel, Transport, TransportError

pytestmark = pytest.mark.usefixtures("autojump_clock")


class ProxyTransport:
    """Maps one proxy URL to each node. The members' own URLs are unreachable."""

    def __init__(self, inside: dict[int, str]) -> None:
        self.inside = {f"memory://door-{node}": url for node, url in inside.items()}
        self.dialled: list[str] = []

    def transport_for(self, _url: str) -> Transport:
        return self  # type: ignore[return-value]

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        self.dialled.append(url)
        if url not in self.inside:
            raise TransportError(f"{url}: nobody knows the way")
        inner = self.inside[url]
        return await transports.transport_for(inner).connect(inner, doorbell, nursery)


async def test_client_follows_the_leader_using_only_proxy_urls(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start()
        await cluster.leader()
        doors = ProxyTransport(cluster.file.urls)
        async with paxos.open_client(
            list(doors.inside), transport_for=doors.transport_for
        ) as client:
            for count in range(1, 4):
                assert (await client.submit(ledger_name, b"x")).data == b"%d" % count
                leader = await cluster.leader()
                assert client.connected_to == f"memory://door-{leader}"
                await cluster.kill(leader)
                assert await cluster.leader() != leader
                await cluster.start(leader)
                await cluster.caught_up()
        assert set(doors.dialled) <= set(doors.inside)


async def test_client_with_one_proxy_url_falls_back_to_member_urls(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start()
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes if node != leader)
        doors = ProxyTransport(cluster.file.urls)
        doors.inside |= {url: url for url in cluster.file.urls.values()}
        async with paxos.open_client(
            [f"memory://door-{follower}"], transport_for=doors.transport_for
        ) as client:
            assert (await client.submit(ledger_name, b"x")).data == b"1"
        assert doors.dialled == [f"memory://door-{follower}", cluster.file.urls[leader]]
