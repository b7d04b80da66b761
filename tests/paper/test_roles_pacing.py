"""The manual's timer loop for ``paxos.roles``, on links that are too slow to repeat everything."""

from __future__ import annotations

import heapq
from collections import Counter
from itertools import count
from math import inf
from random import Random

import pytest

from paxos.roles import Acceptor, Learner, Persist, Proposer, encode

DELAY_S, TIMER_S = 0.005, 0.05
MEGABYTE = 1_000_000
LOGS = {"medium": (300, 10_000), "huge": (3, 2**21)}


class Network:
    """Links of a limited rate that deliver in order, in virtual time."""

    def __init__(self, nodes=3):
        self.ids = range(1, nodes + 1)
        self.up, self.now = set(self.ids), 0.0
        self.bytes_per_s, self.queue_bytes_max, self.loss = 1e15, inf, 0.0
        self.sent_bytes = Counter()
        self.learners, self.proposers, self._acceptors = {}, {}, {}
        self._disks = {node: [] for node in self.ids}
        self._rng, self._order, self._events, self._busy_until = Random(1), count(), [], {}
        for node in self.ids:
            self.restart(node)

    def restart(self, node):
        records = self._disks[node]
        self._acceptors[node] = Acceptor(records=records)
        self.learners[node] = Learner(node=node, acceptors=self.ids, records=records)
        self.proposers[node] = Proposer(learner=self.learners[node], records=records)

    def perform(self, node, effects):
        for effect in effects:
            if isinstance(effect, Persist):
                self._disks[node] += effect.records
                self.perform(node, effect.then)
            elif effect.to == node:
                self._arrive(self.now, (node, node), effect.message)
            elif effect.to in self.up:
                self._send((node, effect.to), effect.message)

    def _send(self, link, message):
        start = max(self.now, self._busy_until.get(link, 0))
        if (start - self.now) * self.bytes_per_s > self.queue_bytes_max:
            return
        size = len(encode(message))
        self.sent_bytes[link] += size
        self._busy_until[link] = start + size / self.bytes_per_s
        if self._rng.random() >= self.loss:
            self._arrive(self._busy_until[link] + DELAY_S, link, message)

    def _arrive(self, at, link, message):
        heapq.heappush(self._events, (at, next(self._order), link, message))

    def run(self, seconds):
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, (sender, node), message = heapq.heappop(self._events)
            for roles in (self._acceptors, self.learners, self.proposers):
                self.perform(node, roles[node].handle(sender=sender, message=message))
        self.now = end

    def tick_until(self, is_done, seconds, *, catch_up=True):
        deadline = self.now + seconds
        while not is_done():
            assert self.now < deadline
            assert max(self.sent_bytes.values(), default=0) < 200 * MEGABYTE
            self.run(TIMER_S)
            for node in sorted(self.up):
                self.perform(node, self.proposers[node].resend())
                self.perform(node, self.learners[node].catch_up() if catch_up else [])

    def lead(self, node):
        self.perform(node, self.proposers[node].campaign())
        self.run(1)

    def propose(self, node, values):
        for value in values:
            self.perform(node, self.proposers[node].propose(value=value))


def make_values(number, size):
    return [b"%*d" % (size, each) for each in range(number)]


def with_lagging_node(values, nodes=3, megabits_per_s=100):
    """Return a network whose last node has missed ``values``, and whose leader is dead."""
    net = Network(nodes)
    net.up.remove(nodes)
    net.lead(1)
    net.propose(1, values)
    net.run(1)
    net.up, net.bytes_per_s = set(net.ids) - {1}, megabits_per_s * 125_000
    net.sent_bytes.clear()
    return net


def win_and_decide(net, node, slots, seconds):
    net.perform(node, net.proposers[node].campaign())
    net.tick_until(lambda: net.proposers[node].is_leader, seconds)
    net.propose(node, [b"new"])
    net.tick_until(lambda: net.learners[node].decided_through > slots, seconds)


@pytest.mark.parametrize("megabits_per_s", [100, 5])
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("log", LOGS)
def test_lagging_node_catches_up_with_few_copies(log, nodes, megabits_per_s):
    values = make_values(*LOGS[log])
    net, size = with_lagging_node(values, nodes, megabits_per_s), sum(map(len, values))
    learner = net.learners[nodes]
    net.tick_until(lambda: learner.decided_through == len(values), 5 * size / net.bytes_per_s)
    assert list(learner.read().values()) == values


@pytest.mark.parametrize("megabits_per_s", [100, 5])
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(
    "log", [*LOGS.values(), pytest.param((10_000, 100), marks=pytest.mark.slow)], ids=str
)
def test_lagging_candidate_wins_and_decides_with_few_copies(log, nodes, megabits_per_s):
    values = make_values(*log)
    net, size = with_lagging_node(values, nodes, megabits_per_s), sum(map(len, values))
    win_and_decide(net, nodes, len(values), 10 * size / net.bytes_per_s)
    assert list(net.learners[nodes].read().values()) == [*values, b"new"]
    assert max(net.sent_bytes.values()) < 10 * size


@pytest.mark.parametrize("log", LOGS)
def test_burst_of_proposals_is_decided_with_few_copies(log):
    net, values = Network(), make_values(*LOGS[log])
    net.lead(1)
    net.bytes_per_s = 1_250_000
    net.propose(1, values)
    net.tick_until(lambda: net.learners[2].decided_through == len(values), 60)
    # Each value is in three transfers: its Accept, its decision, and the answer to a CatchUp.
    assert max(net.sent_bytes.values()) < 3 * 4 * sum(map(len, values))


@pytest.mark.parametrize("log", LOGS)
def test_lagging_candidate_wins_despite_loss_and_restarts(log):
    values = make_values(*LOGS[log])
    net = with_lagging_node(values)
    net.loss = 0.2
    for node in (2, 3):
        net.perform(3, net.proposers[3].campaign())
        net.tick_until(lambda end=net.now + 0.2: net.now > end, 1)
        net.restart(node)
    win_and_decide(net, 3, len(values), 60)
    assert list(net.learners[3].read().values()) == [*values, b"new"]


def test_promise_gets_through_a_send_queue_that_drops_its_later_parts():
    net = with_lagging_node(make_values(6, MEGABYTE))
    net.queue_bytes_max = MEGABYTE
    net.perform(3, net.proposers[3].campaign())
    net.tick_until(lambda: net.proposers[3].is_leader, 30, catch_up=False)


def test_large_proposal_is_decided_soon_after_a_long_partition():
    net = Network()
    net.lead(1)
    net.up = {1}
    net.propose(1, [bytes(2**21)])
    net.tick_until(lambda: net.now > 100, inf)
    net.up = {1, 2}
    net.tick_until(lambda: net.learners[1].decided_through == 1, 130 * TIMER_S)
