"""Adaptive group commit: when a batch waits for busy connections, and when it does not."""

from __future__ import annotations

import math

import pytest

from paxos.codec import encode_submission, read_submission
from paxos.core.consensus.group_commit import (
    BUSY_WINDOW_WAITS,
    CONSECUTIVE_MISSES_MAX,
    PAUSE_AFTER_MISSES_S,
    SLOW_WAIT_MAX_S,
    WAIT_MAX_S,
)
from paxos.core.consensus.proposal_queue import FAIR_SHARE_BYTES, ProposalQueue
from paxos.core.events import Submitted
from paxos.core.messages import OpenSession
from paxos.testing.stepped import SteppedCluster

SLOT_S = 0.001


class Leader:
    """Drives a queue as the proposer does."""

    def __init__(self, slot_s=SLOT_S, is_near=False):
        self.is_near = is_near
        self.queue = ProposalQueue(2**20)
        self.slot_s = slot_s
        self.now = 0.0

    def sleep(self, seconds):
        self.now += seconds
        self.queue.tick(self.now, self.is_near)

    def submit(self, *clients, size=10):
        """Queue one submission per connection, and return whether a batch is due."""
        for client in clients:
            self.queue.add(client, bytes(size))
        return self.queue.is_batch_due(self.now)

    def decide(self):
        """Build a batch and decide it. Return its connections."""
        batch = self.queue.take(self.now)
        self.queue.on_decided(batch)
        self.sleep(self.slot_s)
        return sorted(batch.sizes)

    def make_busy(self, *clients):
        for _ in range(2):
            assert self.submit(*clients)
            self.decide()

    def time_out(self):
        self.now = self.queue.deadline
        self.sleep(0)
        assert self.queue.deadline == math.inf
        assert self.queue.is_batch_due(self.now)


@pytest.mark.parametrize("pause_s", [0, SLOT_S, 1.0])
def test_single_writer_has_no_group_commit_delay(pause_s):
    leader = Leader()
    for _ in range(20):
        assert leader.submit(1)
        leader.decide()
        leader.sleep(pause_s)


def test_single_pipelining_connection_has_no_group_commit_delay():
    leader = Leader()
    leader.make_busy(1)
    assert leader.submit(1)
    leader.queue.take(leader.now)
    assert leader.submit(1)


def test_batch_waits_until_every_busy_connection_has_submitted():
    leader = Leader()
    leader.make_busy(1, 2, 3)
    assert not leader.submit(1)
    assert not leader.submit(2)
    assert leader.submit(3)
    assert leader.decide() == [1, 2, 3]
    assert leader.queue.deadline == math.inf


def test_alternating_writers_are_merged_into_one_batch():
    leader = Leader()
    leader.make_busy(1)
    assert leader.submit(1)
    in_flight = leader.queue.take(leader.now)
    assert not leader.submit(2)
    leader.queue.on_decided(in_flight)
    leader.sleep(SLOT_S)
    assert leader.submit(1)
    assert leader.decide() == [1, 2]


@pytest.mark.parametrize("slot_s", [0.0001, 0.001, 0.0029])
def test_connection_that_stops_writing_causes_only_one_short_delay(slot_s):
    leader = Leader(slot_s)
    leader.make_busy(1, 2)
    assert not leader.submit(1)
    assert leader.queue.deadline - leader.now == pytest.approx(min(2 * slot_s, WAIT_MAX_S))
    leader.time_out()
    leader.decide()
    assert leader.submit(1)


def test_batch_does_not_wait_for_occasional_writers():
    leader = Leader()
    for _ in range(5):
        assert leader.submit(1, 2)
        leader.decide()
        assert leader.submit(3)
        leader.decide()
        leader.sleep(BUSY_WINDOW_WAITS * WAIT_MAX_S)


def test_batch_does_not_wait_for_a_connection_that_became_idle():
    leader = Leader()
    leader.make_busy(1, 2)
    leader.sleep(WAIT_MAX_S)
    assert leader.submit(1)


def test_closed_connection_is_not_waited_for():
    leader = Leader()
    leader.make_busy(1, 2)
    assert not leader.submit(1)
    leader.queue.forget(2)
    assert leader.queue.is_batch_due(leader.now)


def test_large_batch_does_not_wait():
    leader = Leader()
    leader.make_busy(1, 2)
    assert leader.submit(1, size=FAIR_SHARE_BYTES)


@pytest.mark.parametrize("slot_s", [0, WAIT_MAX_S + 1e-6, 0.1])
def test_group_commit_does_not_wait_with_a_frozen_clock_or_slow_commits(slot_s):
    leader = Leader(slot_s)
    leader.make_busy(1, 2)
    assert leader.submit(1)


def test_group_commit_is_suspended_after_repeated_useless_waits():
    leader = Leader()
    for _ in range(CONSECUTIVE_MISSES_MAX):
        leader.make_busy(1, 2)
        assert not leader.submit(1)
        leader.time_out()
        leader.decide()
    leader.make_busy(1, 2)
    assert leader.submit(1)
    leader.decide()

    leader.sleep(PAUSE_AFTER_MISSES_S)
    leader.make_busy(1, 2)
    assert not leader.submit(1)


def test_group_commit_continues_while_waiting_enlarges_batches():
    leader = Leader()
    for _ in range(2 * CONSECUTIVE_MISSES_MAX):
        leader.make_busy(1, 2, 3)
        assert not leader.submit(1)
        assert not leader.submit(2)
        leader.time_out()
        leader.decide()


def test_replica_proposes_a_waiting_batch_at_its_deadline():
    cluster = SteppedCluster()
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    proposer = cluster.replicas[leader].proposer
    for nonce in (10, 20):
        frames = {client: encode_submission(OpenSession(nonce + client)) for client in (1, 2)}
        cluster.handle(leader, Submitted([read_submission(*each) for each in frames.items()]))
        cluster.advance(SLOT_S)
        cluster.settle()
    assert not proposer.has_work

    cluster.submit(leader, 1, OpenSession(41))
    assert proposer.is_gathering
    assert not proposer.in_flight
    cluster.advance(WAIT_MAX_S)
    assert not proposer.is_gathering
    assert len(proposer.in_flight) == 1


@pytest.mark.parametrize(
    ("is_near", "slot_s", "waits"),
    [
        (True, 2 * WAIT_MAX_S, True),
        (False, 2 * WAIT_MAX_S, False),
        (True, 2 * SLOW_WAIT_MAX_S, False),
    ],
)
def test_slow_slots_are_gathered_only_among_near_voters(is_near, slot_s, waits):
    leader = Leader(slot_s, is_near)
    for _ in range(10):
        leader.make_busy(1, 2)
    assert leader.submit(1) != waits
    assert leader.queue.deadline == pytest.approx(leader.now + 2 * slot_s if waits else math.inf)


def test_limit_returns_to_normal_soon_after_a_stall():
    leader = Leader(10.0, is_near=True)
    leader.make_busy(1)
    assert leader.queue.overdue_s > WAIT_MAX_S
    leader.slot_s = SLOT_S / 2
    for _ in range(12):
        leader.make_busy(1)
    assert leader.queue.overdue_s == WAIT_MAX_S
