"""The production code violates no invariant in any simulator profile, in three tiers of seeds.

Every CI run has the first seeds from 0, because the mutants search from 0 and most are found there.
The batches after them rotate. The nightly run moves the batches by ``first_seed``, and alone
requires the rare coverage points, which take thousands of seeds.

A seed that finds a bug is not kept here, because the next protocol change makes it miss the bug.
Script its state instead, as the tests in ``invariants`` and ``tests/core/scenarios`` do.
"""

from __future__ import annotations

import json
from collections import Counter
from typing import Any, NamedTuple

import pytest
from click.testing import CliRunner

from jepsen_like.cli.simulate import STANDALONE_PROFILES, simulate_command
from jepsen_like.sim.coverage import REQUIRED_POINTS
from jepsen_like.sim.runs.plan import FAULT_EFFECT_NAMES, PROFILES
from jepsen_like.sim.runs.sweep import LONG_SWEEP_SEEDS


class Seeds(NamedTuple):
    """The number of seeds in the gate, the size of a batch (about 8 s of CPU), and the batches."""

    gate: int
    batch: int
    batches: int


SEEDS = {
    "swarm": Seeds(gate=80, batch=20, batches=26),
    "churn": Seeds(gate=4, batch=12, batches=2),
    "tasks": Seeds(gate=8, batch=7, batches=2),
    "outbox": Seeds(gate=8, batch=12, batches=2),
    "locks": Seeds(gate=12, batch=12, batches=2),
    "rights": Seeds(gate=0, batch=15, batches=2),  # test_acl_client.py has its gate seeds
    "versions": Seeds(gate=16, batch=8, batches=4),
    "load": Seeds(gate=8, batch=12, batches=1),
    "gray": Seeds(gate=7, batch=14, batches=2),
    "edges": Seeds(gate=60, batch=10, batches=30),
    "feed": Seeds(gate=12, batch=12, batches=4),
    "formation": Seeds(gate=150, batch=100, batches=3),
    "deployments": Seeds(gate=100, batch=50, batches=6),
    "nodes": Seeds(gate=25, batch=25, batches=4),
}

RARE_POINT_SEEDS_MAX = 10_000
"""The rarest coverage point of the swarm profile needs about a thousand seeds."""


def sweep_without_violation(profile: str, first: int, count: int) -> dict[str, Any]:
    """Run seeds and return the summary. A failure shows the commands that replay them."""
    seeds = f"{first}:{first + count}"
    # One job, because more would starve the tests in the other pytest workers.
    arguments = ["--profile", profile, "--seeds", seeds, "--jobs", "1", "--no-shrink", "--json"]
    done = CliRunner().invoke(
        simulate_command, arguments, catch_exceptions=False, standalone_mode=False
    )
    *violations, summary = map(json.loads, done.stdout.splitlines())
    assert not violations, done.stdout
    assert (summary["seeds"], summary["status"]) == (count, done.return_value)
    assert set(summary.get("effects", ())) <= set(FAULT_EFFECT_NAMES)
    return summary


def test_every_profile_has_seeds():
    assert set(SEEDS) == {*PROFILES, *STANDALONE_PROFILES}


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize("profile", [name for name, seeds in SEEDS.items() if seeds.gate])
def test_first_seeds_violate_no_invariant(profile):
    summary = sweep_without_violation(profile, 0, SEEDS[profile].gate)
    if profile == "swarm":  # the coverage targets are averages, which need many seeds
        assert (summary["status"], summary["shortfalls"]) == (0, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("profile", "batch"),
    [(name, batch) for name, seeds in SEEDS.items() for batch in range(seeds.batches)],
)
def test_seed_batch_violates_no_invariant(profile, batch, first_seed):
    seeds = SEEDS[profile]
    sweep_without_violation(profile, first_seed + seeds.gate + batch * seeds.batch, seeds.batch)


@pytest.mark.nightly
@pytest.mark.long
def test_long_sweep_reaches_every_fault_effect_and_coverage_point(first_seed):
    # Shorter than a long sweep, in which the command itself would require every rare point.
    batch = LONG_SWEEP_SEEDS // 4
    seen = Counter()
    for done in range(0, RARE_POINT_SEEDS_MAX, batch):
        summary = sweep_without_violation("swarm", first_seed + done, batch)
        assert (summary["status"], summary["shortfalls"]) == (0, [])
        seen += Counter(summary["effects"]) + Counter(summary["marks"])
        missing = [name for name in (*FAULT_EFFECT_NAMES, *REQUIRED_POINTS) if not seen[name]]
        if not missing and done + batch >= LONG_SWEEP_SEEDS:
            break
    assert missing == []
