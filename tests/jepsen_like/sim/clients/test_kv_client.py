"""The etcd workload of the default profile: what it reaches, and that it finds broken leases."""

from __future__ import annotations

from dataclasses import replace
from itertools import count, islice

import pytest

from jepsen_like.sim.coverage import COVERAGE_POINTS
from jepsen_like.sim.runs.plan import PROFILES, generate_plan, generate_profile_plan
from jepsen_like.sim.simulation import simulate
from paxos.core.config import FEATURE
from statemachines.edge_config.leases import LeaseTable
from tests.jepsen_like.sim.seeds import run_until_reached


def kv_plans(first_seed=0):
    return ((seed, plan) for seed in count(first_seed) if (plan := generate_plan(seed)).kv)


def test_only_the_default_profile_has_the_etcd_workload():
    plans = dict(islice(kv_plans(), 12))
    assert {plan.feature for plan in plans.values()} == {6, FEATURE}
    assert not any(
        generate_profile_plan(profile, seed).kv for profile in PROFILES[1:] for seed in plans
    )


@pytest.mark.slow
def test_etcd_workload_covers_upgrades_outages_and_compactions(first_seed):
    wanted = [mark.name for mark in COVERAGE_POINTS if "etcd_workload" in mark.example_test]
    plans = islice(kv_plans(first_seed), 150)  # one in five reaches the rarest point
    run_until_reached((simulate(seed, plan=plan) for seed, plan in plans), wanted)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "broken", "text"),
    [
        ("renew", lambda *_: None, "expired early"),
        ("first_expired", lambda *_: None, "has not expired"),
    ],
)
def test_simulator_detects_a_broken_lease_table(monkeypatch, method, broken, text):
    monkeypatch.setattr(LeaseTable, method, broken)
    outcomes = (
        simulate(seed, plan=replace(plan, feature=FEATURE)) for seed, plan in islice(kv_plans(), 60)
    )
    assert any(outcome.number == 21 and text in outcome.text for outcome in outcomes)
