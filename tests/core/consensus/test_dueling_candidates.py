"""A follower lets another node's campaign finish, but does not wait long for one that fails."""

from __future__ import annotations

import pytest

from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.consensus.proposer import Phase
from paxos.core.events import PeerDisconnected, Received, Stalled
from paxos.core.limits import Timing
from paxos.core.messages import Heartbeat, Promise
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import machines

TIMING = Timing(heartbeat_interval_s=0.1, election_timeout_s=1.0)
LONGER_THAN_THE_JITTER_S = 3 * TIMING.heartbeat_interval_s


def kill(cluster, node):
    cluster.stop(node)
    for other in cluster.replicas:
        cluster.handle(other, PeerDisconnected(cluster.identity[node]))


def is_not_a_promise(transit):
    return not isinstance(transit.message, Promise)


def delay_promises(cluster, seconds):
    for _ in range(round(seconds / 0.001)):
        cluster.advance(0.001)
        cluster.settle(is_not_a_promise)


def begin_failover(voters):
    """Kill the leader, and return while the first candidate waits for its promises."""
    cluster = SteppedCluster(voters, machines=machines, timing=TIMING)
    cluster.run(2.0)
    kill(cluster, *cluster.leaders())
    for _ in range(300):
        delay_promises(cluster, 0.001)
        for candidate, replica in cluster.replicas.items():
            if replica.proposer.phase is Phase.PREPARING:
                return cluster, candidate
    raise AssertionError("no follower has campaigned")


@pytest.mark.parametrize("voters", [(1, 2, 3), (1, 2, 3, 4, 5)])
def test_first_candidate_wins_although_its_campaign_is_slow(voters):
    cluster, candidate = begin_failover(voters)
    ballot = cluster.replicas[candidate].proposer.ballot
    delay_promises(cluster, LONGER_THAN_THE_JITTER_S)
    cluster.run(1.0)
    assert cluster.leaders() == [candidate]
    assert {each.acceptor.promised for each in cluster.replicas.values()} == {ballot}


def test_candidate_that_cannot_win_delays_the_failover_by_less_than_a_timeout():
    cluster, candidate = begin_failover((1, 2, 3))
    cluster.run(0.7, lambda each: each.target != candidate or is_not_a_promise(each))
    assert cluster.leaders() == [node for node in cluster.replicas if node != candidate]


@pytest.mark.parametrize("has_won", [False, True])
def test_nobody_waits_for_a_candidate_that_has_disconnected(has_won):
    cluster, candidate = begin_failover((1, 2, 3, 4, 5))
    if has_won:
        cluster.settle()
        assert cluster.leaders() == [candidate]
    kill(cluster, candidate)
    cluster.run(LONGER_THAN_THE_JITTER_S)
    assert len(cluster.leaders()) == 1


def test_stall_of_a_follower_does_not_count_against_the_candidate():
    cluster, candidate = begin_failover((1, 2, 3))
    (follower,) = cluster.replicas.keys() - {candidate}
    delay_promises(cluster, LONGER_THAN_THE_JITTER_S)
    cluster.handle(follower, Stalled(0.3))
    delay_promises(cluster, 0.4)
    cluster.settle()
    assert cluster.leaders() == [candidate]


def test_nobody_waits_for_a_candidate_that_has_won_and_then_steps_down():
    cluster, candidate = begin_failover((1, 2, 3, 4, 5))
    cluster.settle()
    cluster.stop(candidate)
    for node in cluster.replicas:
        no_claim = Heartbeat(1, BALLOT_ZERO, False, 0)
        cluster.handle(node, Received(cluster.identity[candidate], no_claim))
    cluster.run(LONGER_THAN_THE_JITTER_S)
    assert len(cluster.leaders()) == 1
