"""The simulator runs the confirmation of results, as a real node does for a user's machine."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import replace

import pytest

from jepsen_like.harness.scenario import Scenario
from jepsen_like.harness.simulator_plan import build_plan
from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.runs import replay
from jepsen_like.sim.runs.plan import PROFILES, generate_profile_plan
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.simulation import Simulation
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import make_machines
from paxos.core.replica import Replica

PLAN = replace(
    build_plan(Scenario(3, 1, ())), clients=1, commands=10, deliveries=0, faults_s=(2.0, 2.0)
)


def run(factory=Replica, **changes):
    simulation = Simulation(World(1, replace(PLAN, **changes), None), factory, Schedule(()))
    simulation.run()
    return simulation


@pytest.mark.parametrize("profile", PROFILES)
def test_most_plans_of_every_profile_have_the_default_policy(profile):
    counts = Counter(generate_profile_plan(profile, seed).confirmation for seed in range(100))
    assert counts["default"] > 50 > counts["deployments"] > counts["off"] > 0


@pytest.mark.parametrize(("name", "is_always"), [("default", True), ("deployments", False)])
def test_results_wait_according_to_the_policy_of_the_plan(name, is_always):
    for node in run(confirmation=name).nodes:
        assert node.replica.confirmation.votes.through
        assert bool(node.replica.confirmation.reason) == is_always


def test_cluster_test_confirms_results():
    cluster = Cluster(
        World(1, build_plan(Scenario(3, 1, ())), None), Replica, lambda: make_machines(False)
    )
    cluster.start()
    assert all(node.replica.confirmation.is_enabled for node in cluster.nodes)
    assert all(node.replica.executor.policy.always_confirms for node in cluster.nodes)


def test_vote_outlasts_a_restart_and_is_lost_with_the_disk():
    node = run().nodes[0]
    vote = node.replica.confirmation.votes.vote
    node.crash(power_cut=False)
    node.start()
    assert node.replica.confirmation.votes.vote == vote
    assert vote.slot
    node.crash(power_cut=False)
    node.wipe(incarnation=7)
    node.start()
    assert not node.replica.confirmation.votes.vote.slot


def without_confirmation(*arguments, limits, timing):
    return Replica(*arguments, limits=limits, timing=timing)


@pytest.mark.parametrize(
    "factory",
    [without_confirmation, lambda *a, **options: without_confirmation(*a, **options)],
    ids=["direct", "wrapped"],
)
def test_factory_that_does_not_accept_confirmation_runs_without_it(factory):
    assert not any(node.replica.confirmation.is_enabled for node in run(factory).nodes)


def test_other_type_error_of_a_factory_is_raised():
    def factory(*arguments, confirmation=None, **options):
        return Replica(*arguments, **options, **({"typo": 1} if confirmation else {}))

    with pytest.raises(TypeError, match="typo"):
        run(factory)


@pytest.mark.parametrize("profile", ["swarm", "gray"])
def test_plan_saved_by_an_earlier_release_loads_without_confirmation(profile):
    plan = generate_profile_plan(profile, 0)
    fields = replay.to_fields(replay.Case(0, plan, Schedule(())))
    del fields["plan"]["confirmation"], fields["plan"]["large_puts"]
    assert replay.from_json(json.dumps(fields)).plan == replace(plan, confirmation="off")
