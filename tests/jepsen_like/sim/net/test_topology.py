"""Unequal links, and replicas that only read."""

from collections import defaultdict
from dataclasses import replace
from itertools import count, islice
from types import SimpleNamespace

import pytest

from jepsen_like.sim.net.client_link import ClientLink
from jepsen_like.sim.net.network import ROUTE_TIMEOUTS, Network
from jepsen_like.sim.runs.plan import generate_plan
from jepsen_like.sim.simulation import simulate
from jepsen_like.sim.world import World
from paxos.core.ids import Voter
from paxos.core.messages import FreshRead, SubscribeResults, SubscribeVotes
from tests.jepsen_like.sim.seeds import run_until_reached


def plans_with_read_replicas():
    """Leave out the plans that have readers only for their membership changes."""
    plans = ((seed, generate_plan(seed)) for seed in count())
    return ((s, p) for s, p in plans if p.read_replicas and "split change" not in p.faults)


def latencies_by_link(link_spread_s, routes):
    """Send two messages per route over every link of three nodes, and return their latencies."""
    plan = replace(generate_plan(0), latency_s=(0.001, 0.0), link_spread_s=link_spread_s)
    world = World(1, plan, None)
    network, latencies = Network(world, None), defaultdict(list)
    for node in 1, 2, 3:

        def receive(sender, messages, node=node):
            latencies[sender.node, node].append(round(world.now - sent_at, 9))

        network.add(SimpleNamespace(voter=Voter(node, 1), up=True, receive=receive))
    network.heal((1, 2, 3))
    for link in network._links.values():
        link.pair.up = True
    route_s = ROUTE_TIMEOUTS * plan.timing.election_timeout_s
    for number in range(2 * routes):
        sent_at = (number + 0.5) * route_s / 2
        for link in network._links:
            world.at(sent_at, network.send, *link, [SubscribeVotes()])
        for _ in range(2 * len(network._links)):
            world.step()
    return latencies


def test_links_are_equal_without_a_spread():
    assert {each for link in latencies_by_link(0.0, 3).values() for each in link} == {0.001}


def test_unequal_links_have_their_own_bounded_latency_for_each_route():
    latencies = latencies_by_link(0.03, 10)
    assert len(set(map(tuple, latencies.values()))) == 6
    for (sender, to), link in latencies.items():
        assert link[::2] == link[1::2]
        assert len(set(link)) > 1
        for there, back in zip(link, latencies[to, sender], strict=True):
            assert there >= 0.001
            assert there + back <= 0.032 + 1e-8


@pytest.mark.slow
def test_read_replicas_get_pinned_readers_and_no_result_subscriptions(monkeypatch):
    sent, transmit = defaultdict(set), ClientLink.transmit

    def record(link, message):
        client = getattr(link._driver, "number", "subscriber")
        sent[client].add((f"n{link.node.voter.node}", type(message)))
        transmit(link, message)

    monkeypatch.setattr(ClientLink, "transmit", record)
    seed, plan = next(plans_with_read_replicas())
    plan = replace(plan, nodes=3, phase1=2, phase2=2, read_replicas=2, churn=())
    assert simulate(seed, plan=plan)
    assert sent["subscriber"] == {("n1", SubscribeResults)}
    for client, endpoint in (plan.all_clients - 1, "n2"), (plan.all_clients, "n3"):
        assert {node for node, _ in sent[client]} == {endpoint}
        assert (endpoint, FreshRead) in sent[client]


@pytest.mark.slow
def test_unequal_links_and_read_replicas_reach_their_coverage_points():
    outcomes = (simulate(seed, plan=plan) for seed, plan in islice(plans_with_read_replicas(), 60))
    points = ("vote overtook its accept", "unsubscribed replica needed a shared slot")
    run_until_reached(outcomes, points, hits=5)
