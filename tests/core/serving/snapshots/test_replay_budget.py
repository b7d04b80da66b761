"""Slow commands lead to snapshots, at the same slots on all replicas."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.core.config import Configuration
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.limits import Limits
from paxos.core.messages import Submit
from paxos.core.serving.snapshots.replay_budget import (
    REPLAY_S,
    SNAPSHOT_BYTES_PER_S,
    ReplayBudget,
)
from tests.core.slow_code import Counter, HostedCluster, request


class Cluster(HostedCluster):
    def __init__(self, **options):
        voters = [Voter(node, 1) for node in (1, 2, 3)]
        configuration = Configuration(1, Quorums.majority(voters))
        super().__init__(initial_configuration=configuration, **options)
        self.count = 0

    def work(self, commands):
        """Apply commands that take 0.01 s each, a hundred in a slot."""
        for _ in range(commands // 100):
            batch = (request("slow", 0.01),) * 100
            self.submit(
                self.leader, 1, Submit(self.session, self.count + 1, self.count, "c", batch)
            )
            self.count += 100
            self.run(0.3)

    def latest_snapshots(self):
        return {replica.snapshots.latest for replica in self.replicas.values()}


def test_slow_commands_lead_to_one_snapshot_on_all_replicas():
    cluster = Cluster()
    cluster.work(200)
    assert cluster.latest_snapshots() == {None}
    cluster.work(200)
    (first,) = cluster.latest_snapshots()
    assert first.through == cluster.replicas[cluster.follower].executor.marked_slot
    cluster.work(100)
    assert cluster.latest_snapshots() == {first}
    cluster.work(300)
    (second,) = cluster.latest_snapshots()
    assert second.through > first.through


def test_slow_capture_raises_the_budget_to_ten_times_its_duration():
    class SlowCapture(Counter):
        def snapshot(self):
            self.host.time += 1
            return super().snapshot()

    cluster = Cluster(machine=SlowCapture)
    cluster.work(400)
    (first,) = cluster.latest_snapshots()
    cluster.work(800)
    assert cluster.latest_snapshots() == {first}
    cluster.work(400)
    (second,) = cluster.latest_snapshots()
    assert second.through > first.through


def test_new_leader_counts_the_work_that_it_did_as_a_follower():
    cluster = Cluster()
    cluster.work(200)
    cluster.stop(cluster.leader)
    cluster.run(3.0)
    (cluster.leader,) = cluster.leaders()
    cluster.work(200)
    (snapshot,) = cluster.latest_snapshots()
    assert snapshot is not None


def test_replay_at_startup_counts():
    cluster = Cluster()
    cluster.replicas[cluster.leader].snapshots.replay_budget.add_replay(REPLAY_S + 1)
    cluster.run(0.3)
    (snapshot,) = cluster.latest_snapshots()
    assert snapshot is not None


@pytest.mark.parametrize(
    ("interval_factor", "snapshot_bytes", "budget_s"),
    [
        (1, 0, REPLAY_S),
        (0.01, 0, REPLAY_S),
        (4, 0, 4 * REPLAY_S),
        (1, 20 * SNAPSHOT_BYTES_PER_S, 20),
    ],
)
def test_budget_grows_with_the_interval_and_the_state(interval_factor, snapshot_bytes, budget_s):
    interval = int(interval_factor * Limits().snapshot_log_bytes)
    budget = ReplayBudget(replace(Limits(), snapshot_log_bytes=interval), 0)
    assert not budget.is_spent(budget_s, 0, snapshot_bytes)
    assert budget.is_spent(budget_s + 0.1, 0, snapshot_bytes)
    budget.renew(budget_s + 0.1)  # the mark is lost
    assert not budget.is_spent(2 * budget_s, 0, snapshot_bytes)
    assert budget.is_spent(2 * budget_s + 0.2, 0, snapshot_bytes)
