"""Random membership changes under faults are always safe, and the cluster recovers afterward.

After every event, the cluster checks that each slot has one value, chosen by a phase-2 quorum of
its configuration; that nothing is proposed above the window or without a phase-1 quorum; and that
all nodes agree on the active configurations. Removed nodes are wiped as soon as the change
completes.
"""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.core.consensus.churn_cluster import STEPS, ChurnCluster


@pytest.mark.slow
@settings(deadline=None, max_examples=min(settings().max_examples, 1000))
@given(
    seed=st.integers(0, 2**32),
    alpha=st.sampled_from([1, 2, 3, 16]),
    steps=st.lists(st.sampled_from(STEPS), min_size=4, max_size=20),
)
def test_random_changes_under_faults_are_safe_and_the_cluster_recovers(
    seed: int, alpha: int, steps: list[str]
) -> None:
    cluster = ChurnCluster(seed, alpha)
    cluster.run(1.5)
    for step in steps:
        cluster.step(step)
    for _ in range(6):
        cluster.heal(4.0)
        if cluster.is_whole():
            return
    pytest.fail("the cluster did not become whole again")


@pytest.mark.slow
@pytest.mark.uncounted
def test_random_schedules_complete_changes_and_wipe_nodes() -> None:
    """Guards against a vacuous test: the random schedules must complete changes and wipe nodes."""
    versions, wiped = 0, 0
    for seed in range(6):
        cluster = ChurnCluster(seed, alpha=3)
        cluster.run(1.5)
        for _ in range(8):
            cluster.some_change()
            cluster.mess(1.0, 0.0, 0.1, frozenset())
        versions += cluster.truth.latest.version - 1
        wiped += len(cluster.identity) - len(cluster.log)
    assert versions > 12
    assert wiped > 5
