"""Membership churn under load: every type of change, including wiped machines."""

from __future__ import annotations

import random
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest
import trio

from jepsen_like.live.cluster import ClusterFailed, LiveCluster
from jepsen_like.live.fault import ActiveFault, FaultContext
from jepsen_like.live.member_faults import (
    EXTRA_NODES_MAX,
    Churn,
    Step,
    adjust_step_for_size,
    start_new_node,
)
from paxos.operations.join_directory import NewNode
from paxos.testing.processes import ReplicaProcessFailed
from tests.jepsen_like.live.clusters import LEADER_TIMEOUT_S, Load, run, under_load


@pytest.mark.parametrize(
    ("step", "nodes", "fits"),
    [
        ("add", 3, "add"),
        ("add", 3 + EXTRA_NODES_MAX, "remove"),
        ("remove", 4, "remove"),
        ("remove", 3, "add"),
        ("replace", 3, "replace"),
        ("replace-wiped", 3 + EXTRA_NODES_MAX, "replace-wiped"),
    ],
)
def test_membership_step_is_adjusted_to_keep_the_cluster_size_in_range(
    step: Step, nodes: int, fits: Step
) -> None:
    assert adjust_step_for_size(step, nodes, 3) == fits


class NeverReadyCluster:
    """A cluster whose processes do not get ready."""

    nodes: tuple[int, ...] = ()

    async def start(self, node: int) -> None:
        raise ReplicaProcessFailed(f"node {node} ended with status -9 before it was ready")

    @property
    def processes(self) -> NeverReadyCluster:
        return self

    def add_node(self, new: NewNode) -> None:
        self.nodes += (new.entry.id,)


def test_failed_join_is_ignored_only_if_another_fault_killed_the_node() -> None:
    new = cast(NewNode, SimpleNamespace(entry=SimpleNamespace(id=4)))

    async def act() -> None:
        stage = FaultContext(cast(LiveCluster, NeverReadyCluster()), random.Random(1))
        stage.reservations[4] = 1  # by a fault that kills all nodes
        await start_new_node(stage, new)
        assert stage.cluster.nodes == (4,)
        assert stage.reservations[4] == 1
        alone = FaultContext(cast(LiveCluster, NeverReadyCluster()), random.Random(1))
        with pytest.raises(ReplicaProcessFailed):
            await start_new_node(alone, new)
        assert alone.reservations.total() == 0

    trio.run(act)


async def _run_change(fault: Churn, cluster: LiveCluster, load: Load) -> ActiveFault:
    stage = FaultContext(cluster, random.Random(1), lambda: load.in_flight)
    spell = await fault.begin(stage)
    assert spell is not None
    assert spell.in_flight
    await spell.follow_up()
    await stage.end(spell)
    assert spell.effects == spell.counts[fault.step] == 1
    assert stage.reservations.total() == 0
    return spell


@pytest.mark.slow
def test_cluster_works_after_members_are_added_removed_and_replaced_under_load(
    tmp_path: Path,
) -> None:
    async def act(cluster: LiveCluster) -> None:
        async with under_load(cluster) as load:
            home = cluster.data_directory(2)
            await _run_change(Churn("add"), cluster, load)
            assert list(cluster.nodes) == [1, 2, 3, 4]
            leader = await cluster.leader()
            spell = await _run_change(Churn("remove", "leader"), cluster, load)
            assert (spell.nodes, spell.targets_leader) == ((leader,), True)
            assert leader not in cluster.nodes
            assert spell.counts["of the leader"] == 1
            await _run_change(Churn("replace-wiped"), cluster, load)
            await load.wait_progress(5)
            assert home.exists() == (2 in cluster.nodes)
            assert len(cluster.nodes) == 3
            assert cluster.nodes == cluster.processes.running
            assert cluster.unexpected_exits == {}
        await cluster.wait_for_convergence(LEADER_TIMEOUT_S)
        for status in (await cluster.statuses(LEADER_TIMEOUT_S)).values():
            assert status is not None
            assert status["part"] == "voter"

    run(tmp_path, act, network="direct")


@pytest.mark.slow
def test_membership_change_without_a_quorum_fails_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jepsen_like.live.member_faults.CHANGE_TIMEOUT_S", 1.0)

    async def act(cluster: LiveCluster) -> None:
        stage = FaultContext(cluster, random.Random(1))
        spell = await Churn("replace-wiped").begin(stage)
        assert spell is not None
        await cluster.processes.kill(cluster.nodes[0])
        with pytest.raises(ClusterFailed, match=r"replace-wiped n. did not complete: .+"):
            await spell.end()
        assert spell.effects == 0

    run(tmp_path, act, network="direct")
