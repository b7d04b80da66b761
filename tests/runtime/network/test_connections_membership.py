"""Peer connections during membership changes: dialing, admission and rejection."""

from __future__ import annotations

from dataclasses import replace

from paxos.core.config import FEATURE
from paxos.core.ids import Voter
from paxos.net.handshake import Hello, Kind
from paxos.runtime.network import admission, connections
from paxos.runtime.network.connections import Member, PeerDown, PeerUp
from tests.runtime.network.connection_harness import (
    CLUSTER,
    ELECTION_TIMEOUT_S,
    HELLO,
    MEMBERS,
    V1,
    V2,
    V3,
    Network,
    Node,
    elapse,
    exchange_heartbeats,
    run_on_network,
)
from tests.waiting import until

V4 = Voter(4, 104)
HELLO_4 = replace(HELLO, node=4, incarnation=104)
FOUR = {**MEMBERS, 4: Member("memory://n4", 104)}
LEAVING_S = connections.REMOVAL_GRACE_FACTOR * ELECTION_TIMEOUT_S


def last_error(node: Node, peer: int) -> str:
    """Return why the last attempt to reach ``peer`` failed."""
    return node.link(peer).error


def test_new_member_is_admitted_once_peers_learn_the_configuration() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        world.members = FOUR
        four = await world.node(4, url="memory://n4")
        await until(lambda: "not another member" in last_error(four, 1))
        one.links.update_members(FOUR, 5)
        await one.until_event(PeerUp(V4))
        await four.until_event(PeerUp(V1))

    run_on_network(test)


def test_new_member_with_a_lower_id_is_dialed_immediately() -> None:
    async def test(world: Network) -> None:
        two, three = await world.node(2), await world.node(3)
        three.links.update_members({2: MEMBERS[2], 3: MEMBERS[3]}, 4)
        await three.until_event(PeerUp(V2))
        one = await world.node(1)
        await elapse(LEAVING_S + 1)
        before = len(three.events)
        three.links.update_members(MEMBERS, 4)
        await until(lambda: PeerUp(V1) in three.events[before:])
        await one.until_event(PeerUp(V3))
        assert two.link(3).connected

    run_on_network(test)


def test_unknown_peer_with_an_unused_id_is_admitted_provisionally() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        one.links.update_members(MEMBERS, 4)
        joiner = await world.stranger()
        joiner.say(HELLO_4)
        assert (await joiner.welcome()).node == 1
        await one.until_event(PeerUp(V4))
        assert one.link(4).connected
        # It is disconnected once a configuration lists it with another incarnation.
        one.links.update_members({**MEMBERS, 4: Member("memory://n4", 999)}, 5)
        await one.until_event(PeerDown(V4))

    run_on_network(test)


def test_unknown_peers_are_limited_but_members_are_not() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        one.links.update_members(MEMBERS, 4)
        for number in range(admission.UNKNOWN_PEERS_MAX):
            joiner = await world.stranger()
            joiner.say(replace(HELLO, node=10 + number, incarnation=5))
            await joiner.welcome()
        late = await world.stranger()
        late.say(HELLO_4)
        assert "node 4 is not another member" in await late.refusal()
        member = await world.stranger()
        member.say(HELLO)
        await member.welcome()

    run_on_network(test)


def test_removed_member_is_rejected_after_a_grace_period() -> None:
    async def test(world: Network) -> None:
        one, two = await world.node(1), await world.node(2)
        await one.until_event(PeerUp(V2))
        world.start(exchange_heartbeats, one, two)
        remaining = {node: MEMBERS[node] for node in (1, 3)}
        one.links.update_members(remaining, 4)
        await elapse(LEAVING_S - 1)
        assert one.link(2).connected, "it could not hear that it was removed"
        await one.until_event(PeerDown(V2))
        await until(lambda: "node 2 was removed from cluster" in last_error(two, 1))
        assert [peer.node for peer in one.links.status().peers] == [3]

    run_on_network(test)


def test_member_restored_within_the_grace_period_stays_connected() -> None:
    async def test(world: Network) -> None:
        one, two = await world.node(1), await world.node(2)
        await one.until_event(PeerUp(V2))
        world.start(exchange_heartbeats, one, two)
        one.links.update_members({node: MEMBERS[node] for node in (1, 3)}, 4)
        await elapse(1)
        one.links.update_members(MEMBERS, 4)
        await elapse(2 * LEAVING_S)
        assert one.events == [PeerUp(V2)]

    run_on_network(test)


def test_removed_member_is_no_longer_dialed() -> None:
    async def test(world: Network) -> None:
        three = await world.node(3)
        three.links.update_members({2: MEMBERS[2], 3: MEMBERS[3]}, 4)
        await elapse(LEAVING_S + 1)
        one = await world.node(1)
        await elapse(10)
        assert one.events == []
        assert three.events == []

    run_on_network(test)


def test_welcome_lists_the_current_member_urls() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        moved = {1: MEMBERS[1], 2: Member("memory://moved", 102), 4: FOUR[4]}
        one.links.update_members(moved, 5)
        client = await world.stranger()
        client.say(Hello(CLUSTER, Kind.CLIENT))
        welcome = await client.welcome()
        assert welcome.members == {1: "memory://n1", 2: "memory://moved", 4: "memory://n4"}

    run_on_network(test)


def test_peer_below_the_cluster_feature_level_is_rejected() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        one.links.update_members(MEMBERS, 4, FEATURE)
        old = await world.stranger()
        old.say(replace(HELLO, feature=12))
        assert f"level {FEATURE}" in await old.refusal()

    run_on_network(test)


def test_peers_exchange_their_feature_levels() -> None:
    async def test(world: Network) -> None:
        one, two = await world.node(1), await world.node(2)
        await one.until_event(PeerUp(V2))
        await two.until_event(PeerUp(V1))
        assert [each.feature for each in (*one.events, *two.events)] == [FEATURE, FEATURE]  # type: ignore[union-attr]
        old = await world.stranger()
        old.say(replace(HELLO, feature=12))
        await old.welcome()
        await one.until_event(PeerUp(V3))
        assert one.events[-1].feature == 12  # type: ignore[union-attr]

    run_on_network(test)
