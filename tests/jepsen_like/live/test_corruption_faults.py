"""Disk corruption under load: a node is repaired by its peers, or replaced as its error advises."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.live.cluster import ClusterFailed, LiveCluster
from jepsen_like.live.corruption_faults import CorruptDisk, find_replace_command, health_problem
from jepsen_like.live.fault import ActiveFault, FaultContext
from tests.jepsen_like.live.clusters import LEADER_TIMEOUT_S, Load, run, under_load

HEALTHY_STATUS: dict[str, Any] = {"damage": [], "unknown": [], "part": "voter", "leader": 2}


def test_replace_command_is_extracted_from_the_exit_message() -> None:
    said = (
        "node 4 ended with status 5 before it was ready\n    paxos: the log of node 4 is corrupt"
        " ... one command: paxos member replace 4 --url URL NEW_DIRECTORY\n    segment-1: bad\n"
        "    ... in its place: paxos member replace 4 --url URL NEW_DIR\n"
    )
    assert find_replace_command(said) == "paxos member replace 4 --url URL NEW_DIR"
    assert find_replace_command("paxos: the disk failed") is None


@pytest.mark.parametrize(
    ("status", "text"),
    [
        (None, "does not respond"),
        (HEALTHY_STATUS | {"damage": ["segment-1: bad"]}, "segment-1: bad"),
        (HEALTHY_STATUS | {"unknown": [[3, 4]]}, "[[3, 4]]"),
        (HEALTHY_STATUS | {"part": "learner"}, "member role learner"),
        (HEALTHY_STATUS | {"leader": 0}, "leader 0"),
    ],
)
def test_unhealthy_node_status_is_reported_with_its_cause(
    status: dict[str, Any] | None, text: str
) -> None:
    assert text in health_problem(status)
    assert health_problem(HEALTHY_STATUS) == ""


async def _inject_and_heal(
    fault: CorruptDisk, cluster: LiveCluster, load: Load, seed: int = 1
) -> ActiveFault:
    stage = FaultContext(cluster, random.Random(seed), lambda: load.in_flight)
    spell = await fault.begin(stage)
    assert spell is not None
    assert spell.in_flight
    await spell.follow_up()
    await stage.end(spell)
    assert stage.reservations.total() == 0
    await load.wait_progress(5)
    return spell


@pytest.mark.slow
def test_corrupt_node_under_load_is_repaired_or_replaced(
    tmp_path: Path,
) -> None:
    async def act(cluster: LiveCluster) -> None:
        async with under_load(cluster) as load:
            await load.wait_progress(200)
            spell = await _inject_and_heal(CorruptDisk(("decided", "decided")), cluster, load)
            assert spell.effects >= 1
            assert spell.counts["inside decided records"] == spell.counts["mended"] == spell.effects
            assert cluster.nodes == (1, 2, 3)
            spell = await _inject_and_heal(CorruptDisk(("end",)), cluster, load)
            assert (
                spell.counts["replaced"] == spell.counts["lost with a node"] == spell.effects == 1
            )
            (old,) = spell.nodes
            assert cluster.nodes == tuple(sorted({1, 2, 3, 4} - {old}))
            assert cluster.unexpected_exits == {}
        await cluster.wait_for_convergence(LEADER_TIMEOUT_S)

    run(tmp_path, act, network="direct")


@pytest.mark.slow
def test_corrupt_node_that_exits_with_intact_promises_fails_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def act(cluster: LiveCluster) -> None:
        async with under_load(cluster) as load:
            stage = FaultContext(cluster, random.Random(1), lambda: load.in_flight)
            spell = await CorruptDisk(("end",)).begin(stage)
            assert spell is not None
            rotten = spell.end.__self__  # type: ignore[attr-defined]
            assert rotten.may_fail_to_start
            rotten.may_fail_to_start = False
            with pytest.raises(ClusterFailed, match="identity and promises were intact, but"):
                await spell.follow_up()

    run(tmp_path, act, network="direct")
