"""Searches over seeds, for tests that need a run to reach some state.

A protocol change alters what every seed does, so a test never pins a seed to reach a state. It runs
seeds until one reaches it, up to a limit that only a lost state exhausts. For example, if one seed
in four reaches the state, 60 seeds all miss it once in 30 million searches.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from jepsen_like.sim.runs.plan import generate_profile_plan
from jepsen_like.sim.simulation import Outcome, simulate


def profile_runs(profile: str, first_seed: int, count: int) -> Iterator[Outcome]:
    """Simulate consecutive seeds lazily."""
    for seed in range(first_seed, first_seed + count):
        yield simulate(seed, plan=generate_profile_plan(profile, seed))


def require_no_violation(outcomes: Iterable[Outcome]) -> Iterator[Outcome]:
    """Yield each outcome, or fail at the first that violates an invariant."""
    for outcome in outcomes:
        assert outcome.number is None, f"seed {outcome.seed}: I{outcome.number}: {outcome.text}"
        yield outcome


def run_until_reached(outcomes: Iterable[Outcome], points: Iterable[str], hits: int = 1) -> None:
    """Consume runs until each coverage point has ``hits`` hits. None may violate an invariant."""
    missing = dict.fromkeys(points, hits)
    assert missing
    for outcome in require_no_violation(outcomes):
        missing = {
            point: count - outcome.coverage[point]
            for point, count in missing.items()
            if count > outcome.coverage[point]
        }
        if not missing:
            return
    raise AssertionError(f"hits that are still missing after the last seed: {missing}")
