"""User code and transfers that take simulated time."""

from __future__ import annotations

from dataclasses import replace

import pytest

from jepsen_like.sim.net.bandwidth import SEGMENT_BYTES, Transmitter
from jepsen_like.sim.runs.plan import PROFILES, generate_profile_plan
from jepsen_like.sim.simulation import simulate
from paxos.core.messages import Busy
from tests.jepsen_like.sim.scripted_cluster import LOW, ScriptedCluster, violates
from tests.jepsen_like.sim.seeds import run_until_reached


def test_frames_are_sent_in_turn_and_a_large_one_is_seen_in_transit():
    link = Transmitter(bytes_per_s=SEGMENT_BYTES)
    assert link.transmit(SEGMENT_BYTES, now=0.0, latency_s=0.5) == 1.0
    assert link.transmit(3 * SEGMENT_BYTES, now=0.0, latency_s=0.5) == 4.0
    seen = [link.take_receiving(now) for now in (2.0, 3.0, 4.0, 5.0, 6.0)]
    assert seen == [False, True, True, True, False]


def test_busy_must_not_overstate_the_decided_watermark():
    with violates(5):
        ScriptedCluster().leaves(1, Busy(LOW, 1))


def test_campaign_without_a_fault_is_a_violation():
    cluster = ScriptedCluster()
    cluster.checks.leadership.forbid_elections()
    cluster.wins(LOW)  # the first election is allowed
    cluster.checks.leadership.on_new_leader(LOW)
    with violates(28):
        cluster.wins(LOW._replace(round=2))


@pytest.mark.parametrize("profile", [name for name in PROFILES if name not in ("load", "gray")])
def test_every_profile_combines_faults_with_slow_code_and_bandwidth(profile):
    plans = [generate_profile_plan(profile, seed) for seed in range(100)]
    assert any(plan.faults and plan.command_s for plan in plans)
    assert any(plan.faults and plan.large_value_bytes for plan in plans)
    assert not all(plan.has_slow_work for plan in plans)


@pytest.mark.slow
def test_slow_queries_are_interrupted_run_on_a_copy_and_canceled(first_seed):
    def run(seed):
        plan = generate_profile_plan("swarm", seed)
        slow = {"command_s": 0.002, "slow_query_s": 2.0, "copies": True, "impatient": 0.2}
        return simulate(seed, plan=replace(plan, **slow))

    points = (
        *("standby announced a busy node", "slots waited for user code"),
        *("slow query was interrupted", "background job ran on a copy"),
        "background job was canceled",
    )
    run_until_reached(map(run, range(first_seed, first_seed + 200)), points)


@pytest.mark.slow
def test_run_with_slow_work_is_deterministic():
    traces = [], []
    for trace in traces:
        plan = replace(generate_profile_plan("load", 1), faults_s=(5.0, 5.0), slow_query_s=1.0)
        simulate(1, sink=trace.append, plan=plan)
    assert traces[0] == traces[1]
