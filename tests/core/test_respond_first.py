"""A leader responds before the other work that a decision unblocks, unless a batch is waiting."""

from __future__ import annotations

import pytest

from paxos.codec import encode_submission, read_submission
from paxos.core.effects import Reply, Send
from paxos.core.events import Received
from paxos.core.messages import Accepted, OpenSession
from tests.core.replica_helpers import others, started


@pytest.mark.parametrize("has_submission", [False, True])
def test_only_a_waiting_submission_is_proposed_before_the_response(has_submission):
    cluster, leader = started()
    replica, follower = cluster.replicas[leader], cluster.identity[others(cluster, leader)[0]]
    cluster.submit(leader, 1, OpenSession(1))
    (slot,) = replica.proposer.in_flight
    if has_submission:
        replica.proposer.submit(2, read_submission(2, encode_submission(OpenSession(2))).payload)
    else:
        replica.proposer.batches.request_batch()

    vote = Received(follower, Accepted(replica.proposer.ballot, slot, 0))
    steps = [
        replica.take(vote, cluster.now),
        replica.execute(cluster.now, early=True),
        replica.execute(cluster.now),
    ]

    kinds = [type(effects[0]) if effects else None for effects in steps]
    assert kinds == ([Send, Reply, None] if has_submission else [None, Reply, Send])
