"""How many one-way message delays each operation takes. Real nodes run on virtual time."""

from __future__ import annotations

import math
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
import trio.testing

import paxos
from jepsen_like.deploy_sim.cluster import APP, COMMON, Journal
from paxos import service
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command
from transports.memory import MemoryNetwork

DELAY_S = 0.025


class WideAreaNetwork(MemoryNetwork):
    """Delays the frames between hosts. With ``is_one_site``, only the remote client is distant."""

    def __init__(self, nursery, is_one_site):
        super().__init__()
        self._is_one_site = is_one_site
        self._nursery = nursery
        self.remote_channels = []

    def connect(self, name, dialer, *arguments):
        channel = super().connect(name, dialer, *arguments)
        if dialer == "remote":
            self.remote_channels.append(channel)
        elif name == dialer or self._is_one_site:
            return channel
        for direction in (channel._outgoing, channel._incoming):
            send, receive = trio.open_memory_channel(math.inf)
            self._nursery.start_soon(self._carry, receive, direction.put)
            direction.put = lambda f, s=send: s.send_nowait((trio.current_time() + DELAY_S, f))
        return channel

    async def _carry(self, receive, put):
        async for due, frames in receive:
            await trio.sleep_until(due)
            put(frames)


@asynccontextmanager
async def open_clients(voters=3, is_one_site=False, has_user_machine=False):
    """Yield the network and the clients of the leader, of a follower and of a remote host."""
    cluster = service.memory_cluster(voters, "n")
    async with trio.open_nursery() as nursery:
        network = WideAreaNetwork(nursery, is_one_site)
        async with AsyncExitStack() as stack:
            nodes = [
                await stack.enter_async_context(
                    paxos.open_node(
                        cluster,
                        n,
                        machines={"config": paxos.EdgeConfig()}
                        | ({APP: Journal(COMMON)} if has_user_machine else {}),
                        transport_for=lambda _, n=n: network.transport(f"n-{n}"),
                    )
                )
                for n in cluster.urls
            ]
            remote = await stack.enter_async_context(
                service.open_client(cluster, transport_for=lambda _: network.transport("remote"))
            )
            await trio.sleep(5)
            nodes.sort(key=lambda node: not node.is_leader)
            yield (
                network,
                {"leader": nodes[0].client, "follower": nodes[1].client, "remote": remote},
            )
        nursery.cancel_scope.cancel()


def run(test):
    trio.run(test, clock=trio.testing.MockClock(autojump_threshold=0))


async def delays(call, *arguments):
    began = trio.current_time()
    await call(*arguments)
    return round((trio.current_time() - began) / DELAY_S, 1)


async def write_delays(client):
    """Return the delays of a write by a client whose connections are open."""
    await client.config.put("key", 0)
    await trio.sleep(0.5)
    return await delays(client.config.put, "key", 1)


@pytest.mark.slow
@pytest.mark.parametrize(("voters", "expected"), [(3, [2, 2, 3]), (5, [2, 3, 4])])
def test_write_delays_at_the_leader_at_a_follower_and_at_a_remote_client(voters, expected):
    async def test():
        async with open_clients(voters) as (_, clients):
            assert [await write_delays(client) for client in clients.values()] == expected

    run(test)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("voters", "setting", "expected"),
    [
        (3, "always", [2, 3, 4, 2]),
        (5, "always", [3, 4, 5, 3]),
        (3, "deployments", [2, 2, 3, 1]),
        (5, "deployments", [2, 3, 4, 2]),
    ],
)
def test_delays_of_a_users_machine_for_the_three_writes_and_a_watch(voters, setting, expected):
    async def test():
        async with open_clients(voters, has_user_machine=True) as (_, clients):
            leader, follower, found = clients["leader"], clients["follower"], []
            if setting == "deployments":
                await leader.submit(POLICY_MACHINE, policy_command(remove=[ALWAYS_CONFIRM]))
            for client in clients.values():
                await client.submit(APP, COMMON)
                await trio.sleep(2)
                found.append(await delays(client.submit, APP, COMMON))
            text = (await leader.read(APP, b"")).data
            async with trio.open_nursery() as nursery:
                nursery.start_soon(leader.submit, APP, COMMON)
                found.append(await delays(follower.watch_once, APP, text))
            assert found == expected
            assert await write_delays(follower) == {3: 2, 5: 3}[voters]  # the store never waits

    run(test)


@pytest.mark.slow
def test_leader_answers_while_the_subscription_is_lost_and_the_client_subscribes_again():
    async def test():
        async with open_clients() as (network, clients):
            assert await write_delays(clients["remote"]) == 3
            network.remote_channels[-1].sever("cut by the test")
            assert await write_delays(clients["remote"]) == 4
            await trio.sleep(5)
            assert await write_delays(clients["remote"]) == 3

    run(test)


def test_remote_client_of_replicas_at_one_site_opens_no_second_connection():
    async def test():
        async with open_clients(is_one_site=True) as (network, clients):
            assert await write_delays(clients["remote"]) == 2
            assert sum(not channel.closed for channel in network.remote_channels) == 1

    run(test)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["leader", "follower"])
def test_read_does_not_wait_for_the_barrier_in_flight(place):
    async def test():
        async with open_clients() as (_, clients), trio.open_nursery() as nursery:
            client = clients[place]
            await client.read_barrier()
            nursery.start_soon(client.read_barrier)
            await trio.sleep(DELAY_S / 2)
            assert await delays(client.read_barrier) == 2

    run(test)
