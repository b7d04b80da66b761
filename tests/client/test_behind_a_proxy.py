"""Clients that reach nodes through a proxy, at URLs other than the members' own."""

from __future__ import annotations

from typing import Any

import pytest

import paxos
from tests.client.proxy_transport import ProxyTransport

pytestmark = pytest.mark.usefixtures("autojump_clock")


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
