"""The search for a run that fails in the same way with fewer faults."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Iterator

from jepsen_like.harness.apps.plan import LONG_S, Plan
from jepsen_like.harness.apps.report import identify_failure
from jepsen_like.harness.apps.run import AppRun
from jepsen_like.sim.rng import stream

TIME_LIMIT_S = 20.0
"""The CPU time after which shrinking stops."""

_VARIATIONS = 40
"""How many changed plans are tried for each number of faults."""


def shrink(run: AppRun, execute: Callable[[Plan], AppRun]) -> tuple[AppRun, int, bool]:
    """Return the run with the fewest faults, the number of tries, and whether time has sufficed."""
    failure, deadline, tries = identify_failure(run), time.process_time() + TIME_LIMIT_S, 0
    for plan in _iter_smaller_plans(run):
        if time.process_time() > deadline:
            return run, tries, False
        if len(plan.faults) < len(run.nemesis.injected):
            smaller, tries = execute(plan), tries + 1
            if identify_failure(smaller) == failure:
                run = smaller
    return run, tries, True


def _iter_smaller_plans(run: AppRun) -> Iterator[Plan]:
    faults = [each.fault for each in run.nemesis.injected]
    pinned = [run.nemesis.pin(each) for each in run.nemesis.injected]
    yield Plan(run.seed)
    for size, choices in itertools.product(range(1, len(faults)), (pinned, faults)):
        yield from (Plan(run.seed, subset) for subset in itertools.combinations(choices, size))
    # One long fault at the right moment often does what several short ones did together.
    rng = stream(run.seed, "shrinking")
    for size in range(1, len(faults)):
        for _ in range(_VARIATIONS):
            varied = (
                fault._replace(
                    request=rng.randint(0, fault.request),
                    after_s=rng.choice((0, fault.after_s)),
                    target=rng.choice(("sender", fault.target, rng.randrange(720))),
                    seconds=rng.choice((fault.seconds, LONG_S)),
                )
                for fault in rng.sample(faults, size)
            )
            yield Plan(run.seed, tuple(varied))
