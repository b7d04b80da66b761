"""Every fault on real processes: it takes effect, counts its effects, and can be healed."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
import trio

from jepsen_like.live import namespaces
from jepsen_like.live.cluster import LiveCluster
from jepsen_like.live.fault import ActiveFault, Fault, FaultContext
from jepsen_like.live.injected_faults import ClockJump, ClockRate, DiskFull, FailedSync, SlowSync
from jepsen_like.live.link_faults import ClientPartition, DegradeLinks, Partition
from jepsen_like.live.network import LinkConditions
from jepsen_like.live.process_faults import Kill, KillAll, Pause, RestartStorm
from tests.jepsen_like.live.clusters import (
    LEADER_TIMEOUT_S,
    Load,
    run,
    under_load,
    wait_fully_connected,
)
from tests.waiting import until

pytestmark = pytest.mark.slow

WRITES_TIMEOUT_S = 3.0
"""The duration of a fault that blocks all writes."""


async def _has_full_disk(cluster: LiveCluster) -> bool:
    return any(status and status["disk_full"] for status in (await cluster.statuses()).values())


async def _inject_and_heal(
    fault: Fault, cluster: LiveCluster, load: Load, writes: int = 20
) -> ActiveFault:
    """Inject a fault for some writes, and heal it. The cluster must work afterward."""
    await wait_fully_connected(cluster)
    stage = FaultContext(cluster, random.Random(1), lambda: load.in_flight)
    spell = await fault.begin(stage)
    assert spell is not None, fault
    assert spell.is_injected
    assert spell.in_flight, f"{fault} came while nothing was in flight"
    with trio.move_on_after(WRITES_TIMEOUT_S):
        await load.wait_progress(writes)
    if isinstance(fault, DiskFull):  # a node notices only when its preallocated segment is used up
        await until(lambda: _has_full_disk(cluster))
    await stage.end(spell)
    assert stage.reservations.total() == 0
    await cluster.wait_for_leader(LEADER_TIMEOUT_S)
    await load.wait_progress(1)
    assert cluster.unexpected_exits == {}
    return spell


def test_process_faults_take_effect_and_heal(tmp_path: Path) -> None:
    async def act(cluster: LiveCluster) -> None:
        async with under_load(cluster) as load:
            leader = await cluster.leader()
            pid = cluster.processes.pid(leader or 0)
            spell = await _inject_and_heal(Kill("leader"), cluster, load)
            assert (spell.effects, spell.targets_leader, spell.nodes) == (1, True, (leader,))
            assert cluster.processes.pid(leader or 0) != pid
            assert (await _inject_and_heal(KillAll(), cluster, load, 0)).effects == 3
            assert (await _inject_and_heal(RestartStorm(times=2), cluster, load, 0)).effects == 2
            spell = await _inject_and_heal(Pause("leader"), cluster, load)
            assert (spell.effects, spell.targets_leader) == (1, True)
        await cluster.wait_for_convergence(LEADER_TIMEOUT_S)

    run(tmp_path, act)


def test_network_faults_take_effect_and_heal(tmp_path: Path) -> None:
    async def act(cluster: LiveCluster) -> None:
        async with under_load(cluster) as load:
            faults: list[Fault] = [
                Partition("leader", "hold"),
                Partition("leader", "reset", clients=True),
                Partition("mute"),
                ClientPartition("reset"),
                DegradeLinks("delay", LinkConditions(delay_s=0.02), "leader"),
            ]
            for fault in faults:
                assert (await _inject_and_heal(fault, cluster, load)).effects == 1, fault
        await cluster.wait_for_convergence(LEADER_TIMEOUT_S)

    run(tmp_path, act)


def test_disk_and_clock_faults_take_effect_and_heal(tmp_path: Path) -> None:
    async def act(cluster: LiveCluster) -> None:
        # Small values: all stay in the history, and a node reports no digest above 4 MiB.
        async with under_load(cluster) as load:
            faults: list[Fault] = [
                DiskFull("leader"),
                SlowSync(0.02, "leader"),
                ClockJump(-3600.0, "leader"),
                ClockRate(2.0),
                FailedSync("leader"),
            ]
            for fault in faults:
                assert (await _inject_and_heal(fault, cluster, load, 100)).effects == 1, fault
        await cluster.wait_for_convergence(LEADER_TIMEOUT_S)

    run(tmp_path, act, program="node")


def test_no_op_faults_are_not_counted_as_effective(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def act(cluster: LiveCluster) -> None:
        stage = FaultContext(cluster, random.Random(1), lambda: 1)
        monkeypatch.setattr(cluster.network, "cut", lambda *_: None)
        monkeypatch.setattr(cluster.network, "repair", lambda *_: None)
        monkeypatch.setattr(cluster.network, "set_conditions", lambda *_: None)
        idle: list[Fault] = [
            Partition("leader", "reset"),
            ClientPartition(),
            DegradeLinks("loss", LinkConditions(loss=0.5)),
            # Plain replicas have no fault points, and do not answer.
            DiskFull(),
            SlowSync(),
            ClockJump(),
            ClockRate(),
        ]
        for fault in idle:
            spell = await fault.begin(stage)
            assert spell is not None
            await stage.end(spell)
            assert (spell.is_injected, spell.effects) == (True, 0), fault
        await cluster.processes.kill(*cluster.nodes)
        targetless: list[Fault] = [Kill(), KillAll(), RestartStorm(), Pause()]
        for fault in targetless:
            assert await fault.begin(stage) is None

    monkeypatch.setattr("jepsen_like.live.injected_faults.DISK_FULL_TIMEOUT_S", 0.2)
    run(tmp_path, act, replicas=2)


@pytest.mark.skipif(
    bool(namespaces.unsupported_reason()), reason=f"{namespaces.unsupported_reason()}"
)
def test_network_faults_in_namespaces_drop_real_packets_and_heal(tmp_path: Path) -> None:
    async def act(cluster: LiveCluster) -> None:
        async with under_load(cluster) as load:
            faults: list[Fault] = [
                Partition("leader", "hold"),
                Partition("halves", "reset"),
                DegradeLinks("loss", LinkConditions(loss=0.2)),
            ]
            for fault in faults:
                assert (await _inject_and_heal(fault, cluster, load, 5)).effects == 1, fault
        await cluster.wait_for_convergence(LEADER_TIMEOUT_S)

    run(tmp_path, act, network="namespaces")
