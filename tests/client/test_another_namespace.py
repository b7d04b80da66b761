"""Clients outside the Kubernetes namespace in which the members' names resolve."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest

import paxos
from paxos.client.admin.requests import send_to_leader
from paxos.core.messages import TransferLeader
from paxos.net.urls import qualify_urls
from paxos.operations.live import LiveCluster
from tests.client.proxy_transport import ProxyTransport
from tests.waiting import until

PODS = {node: f"memory://db-{node - 1}.db:7001" for node in (1, 2, 3)}
SERVICE = "memory://db.prod:7001"


@asynccontextmanager
async def pods(domain, network=None):
    """Yield the nodes and a client of their Service, for which they resolve only in ``domain``."""
    file = paxos.memory_cluster()
    file = replace(file, nodes=tuple(replace(file.node(n), url=url) for n, url in PODS.items()))
    network = network or ProxyTransport({})
    network.inside = {url.replace(":7001", f"{domain}:7001"): url for url in PODS.values()}
    async with AsyncExitStack() as stack:
        nodes = {
            n: await stack.enter_async_context(paxos.open_node(file, n, builtins=True))
            for n in PODS
        }
        await until(lambda: any(node.is_leader for node in nodes.values()))
        network.inside[SERVICE] = next(PODS[n] for n in PODS if not nodes[n].is_leader)
        async with paxos.open_client([SERVICE], transport_for=network.transport_for) as client:
            yield nodes, client


@pytest.mark.parametrize("domain", [".prod", ""], ids=["another namespace", "a chance match"])
async def test_client_of_the_service_finds_every_member_and_leader(autojump_clock, domain):
    async with pods(domain) as (nodes, client):
        assert await client.counter("writes").add() == 1
        for number, node in nodes.items():
            await client.transfer_leader(number)
            await until(lambda node=node: node.is_leader)
            assert await client.counter("writes").add() == number + 1


async def test_admin_request_through_a_follower_reaches_the_leader(autojump_clock):
    async with pods(".prod") as (nodes, client):
        follower = next(node for node in nodes.values() if not node.is_leader)
        await client.transfer_leader(follower.id)
        await until(lambda: follower.is_leader)


async def test_admin_request_stays_out_of_a_cluster_with_the_same_short_names(autojump_clock):
    network, file = ProxyTransport({}), paxos.memory_cluster()
    async with pods(".prod", network) as (_, _), AsyncExitStack() as stack:
        others = [
            await stack.enter_async_context(paxos.open_node(file, n, builtins=True)) for n in PODS
        ]
        await until(lambda: any(node.is_leader for node in others))
        follower = next(node for node in others if not node.is_leader)
        network.inside = {SERVICE: network.inside[SERVICE]}
        network.inside |= {url: file.node(n).url for n, url in PODS.items()}
        request = TransferLeader(1, follower.id)
        with pytest.raises(paxos.OutcomeUnknown, match="cluster"):
            await send_to_leader([SERVICE], network.transport_for, request, timeout=5)
        assert not follower.is_leader


async def test_discovery_lists_each_member_at_its_own_name(autojump_clock):
    async with pods(".prod") as (_, client):
        statuses = await client.members_status()
    assert list(statuses) == [*(f"memory://db-{n}.db.prod:7001" for n in range(3)), SERVICE]
    assert all(each["reachable"] for each in statuses.values())


@pytest.mark.parametrize("domain", [".prod", ""])
async def test_client_that_also_lists_the_advertised_urls_finds_the_leader(autojump_clock, domain):
    network = ProxyTransport({})
    async with pods(domain, network) as (nodes, operator):
        # As `paxos backup` does after its discovery.
        urls = [*await operator.members_status(), *PODS.values()]
        for number in nodes:
            await operator.transfer_leader(number)
            async with paxos.open_client(urls, transport_for=network.transport_for) as client:
                assert await client.counter("writes").add() == number


class BalancingTransport(ProxyTransport):
    async def connect(self, url, *arguments):
        self.inside[SERVICE] = PODS[self.dialled.count(SERVICE) % 3 + 1]
        return await super().connect(url, *arguments)


@pytest.mark.parametrize("domain", [".prod", ""])
async def test_backup_through_a_balancing_service_stays_with_one_member(autojump_clock, domain):
    network, chunks = BalancingTransport({}), []
    async with pods(domain, network) as (_, client):
        await client.counter("writes").add()
        await client.backup(chunks.append)
        found = await LiveCluster([SERVICE], "", 10, network.transport_for).discover_members()
    assert chunks
    assert SERVICE not in map(found.url_of, found.governing.configuration.members)


@pytest.mark.parametrize(
    ("dialed", "expected"),
    [
        ("db.prod:7001", "tcp://db-1.db.prod:7001"),
        ("db-0.db.prod.svc.cluster.local.:7001", "tcp://db-1.db.prod.svc.cluster.local.:7001"),
        ("db:7001", None),
        ("db-0.db:7001", None),
        ("db.prod:443", None),
        ("db.prod:7001/path", None),
        ("proxy.db.prod:7001", None),
        ("10.0.0.1:7001", None),
    ],
)
def test_pod_name_is_qualified_only_by_a_name_of_its_service(dialed, expected):
    members = ["tcp://db-0.db:7001", "tcp://db-1.db:7001", ""]
    assert qualify_urls(f"tcp://{dialed}", members).get(members[1]) == expected


def test_names_of_other_hosts_are_never_qualified():
    assert qualify_urls("tcp://example.org:7001", ["tcp://a.example:7001", "tcp://b:7001"]) == {}
