"""The search for a scenario that violates a property, followed by shrinking.

Hypothesis generates the scenarios and saves failing ones in its example database; its own output is
suppressed. During shrinking, a smaller scenario is accepted only if it violates the same property
in the same way, or a closely related property. This keeps shrinking from drifting to another bug.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import hypothesis
from hypothesis import HealthCheck, Phase, Verbosity, settings
from hypothesis import strategies as st

from jepsen_like.harness import properties
from jepsen_like.harness.options import Options
from jepsen_like.harness.run import Run, Tally
from jepsen_like.harness.scenario import Scenario
from jepsen_like.harness.shrinking import PayloadStrategies, shrink

SHRINK_TIMEOUT_S = 20.0
"""The time limit for shrinking, after which the smallest scenario so far is reported."""


class _SearchTimeoutError(BaseException):
    """The time budget is used up. As a ``BaseException``, it stops Hypothesis immediately."""


class _ViolationFoundError(Exception):
    """Signals to Hypothesis that a scenario violates a property."""


class Stage(NamedTuple):
    """One of the checks that are run for each scenario.

    Attributes:
        derive_scenario: Reduces a scenario to the part that this stage checks.
        run: Runs the derived scenario.
    """

    derive_scenario: Callable[[Scenario], Scenario]
    run: Callable[[Scenario], Run]

    def evaluate(self, scenario: Scenario) -> Run:
        """Derive this stage's scenario and run it."""
        return self.run(self.derive_scenario(scenario))


class SmallestFailure(NamedTuple):
    """The smallest failing run that was found.

    Attributes:
        run: The failing run.
        search_runs: The number of scenarios run up to the first failure.
        shrink_runs: The number of additional runs used for shrinking.
        shrinking_timed_out: Whether smaller scenarios were left untried.
    """

    run: Run
    search_runs: int
    shrink_runs: int
    shrinking_timed_out: bool


@dataclass(slots=True)
class _Search:
    """The state of a search in progress."""

    stages: Sequence[Stage]
    simplify: Callable[[Scenario], Iterable[Scenario]]
    seconds: float | None
    tally: Tally = field(default_factory=Tally)
    best: Run | None = None
    stage: Stage | None = None  # the stage that reproduces ``best``
    results: dict[Scenario, bool] = field(default_factory=dict)  # True if the scenario failed
    search_runs: int = 0
    shrink_runs: int = 0
    shrinking_timed_out: bool = False
    started_at: float = field(default_factory=time.monotonic)
    failure_found_at: float = 0.0

    def finds_violation(self, scenario: Scenario) -> bool:
        """Return whether a generated scenario violates a property. The result is cached."""
        if scenario in self.results:
            return self.results[scenario]
        self.search_runs += 1
        failed = self.results[scenario] = self._run_stages(scenario)
        return failed

    def _run_stages(self, scenario: Scenario) -> bool:
        for stage in self.stages:
            run = stage.evaluate(scenario)
            if stage is self.stages[0]:
                self.tally.add(run.tally)  # count the original scenario, not derived ones
            if run.promise:
                self.failure_found_at = time.monotonic()
                self.best, self.stage = self._simplify_failure(run, stage)
                return True
        return False

    def _simplify_failure(self, failure: Run, stage: Stage) -> tuple[Run, Stage]:
        """Try to reproduce a cluster failure with a simpler scenario; return the run and stage."""
        cluster, restore_stage = self.stages[:2]
        if stage in (cluster, restore_stage):
            for candidate in self.simplify(failure.scenario):
                run = cluster.run(candidate)
                if _is_same_failure(run, failure):
                    return run, cluster
            stage = cluster  # the derived scenario can now run as it is
        return failure, stage

    def check_deadline(self) -> None:
        """Raise ``_SearchTimeoutError`` if the time budget is used up."""
        if self.seconds is not None and time.monotonic() - self.started_at > self.seconds:
            raise _SearchTimeoutError

    def shrink(self, sources: PayloadStrategies) -> None:
        """Shrink the failing scenario."""
        best, stage = self.best, self.stage
        assert best is not None
        assert stage is not None
        runs: dict[Scenario, Run | None] = {best.scenario: best}

        def still_fails(scenario: Scenario) -> bool:
            stage_scenario = stage.derive_scenario(scenario)
            if stage_scenario not in runs:
                if time.monotonic() - self.failure_found_at > SHRINK_TIMEOUT_S:
                    self.shrinking_timed_out = True
                    return False
                self.shrink_runs += 1
                run = stage.run(stage_scenario)
                runs[stage_scenario] = run if _is_same_failure(run, best) else None
            return runs[stage_scenario] is not None

        minimal_scenario = shrink(best.scenario, still_fails, sources)
        self.best = runs[stage.derive_scenario(minimal_scenario)]


def _is_same_failure(one: Run, other: Run) -> bool:
    """Return whether two runs appear to fail because of the same bug."""
    if one.promise == other.promise and one.way and other.way:
        return one.way == other.way
    return properties.are_related_properties(one.promise, other.promise)


def search(
    name: str,
    strategy: st.SearchStrategy[Scenario],
    sources: PayloadStrategies,
    stages: Sequence[Stage],
    simplify: Callable[[Scenario], Iterable[Scenario]],
    examples: int | None,
    options: Options,
) -> tuple[SmallestFailure | None, Tally]:
    """Search for a scenario that violates a property, and shrink it.

    Args:
        name: The test name, used as the key in Hypothesis's example database.
        strategy: Generates scenarios.
        sources: The strategies for commands, queries and watches, used for shrinking.
        stages: The checks to run on each scenario, in order. The first runs it unchanged.
        simplify: Returns simpler variants of a scenario that may reproduce its failure.
        examples: The number of scenarios, or None for the Hypothesis profile's setting. A budget in
            ``options`` takes precedence.
        options: The seed and the budget.

    Returns:
        The smallest failure or None, and the statistics of all runs up to the first failure.
    """
    state = _Search(stages, simplify, options.budget.seconds)

    def run_example(scenario: Scenario) -> None:
        state.check_deadline()
        if state.finds_violation(scenario):
            raise _ViolationFoundError

    run_example.__name__ = run_example.__qualname__ = re.sub(r"\W", "_", f"explore {name}")
    test = hypothesis.given(strategy)(run_example)
    try:
        _apply_settings(test, options.budget.examples or examples, options)()
    except _ViolationFoundError, _SearchTimeoutError:
        pass  # the result is recorded in the _Search object
    if state.best is not None:
        state.shrink(sources)
    found = state.best
    if found is None:
        return None, state.tally
    failure = SmallestFailure(
        found, state.search_runs, state.shrink_runs, state.shrinking_timed_out
    )
    return failure, state.tally


def _apply_settings(
    test: Callable[[], None], examples: int | None, options: Options
) -> Callable[[], None]:
    """Apply the active Hypothesis profile and the options, and silence Hypothesis's output."""
    profile = settings()
    has_seed = options.seed is not None
    if has_seed:
        test = hypothesis.seed(options.seed)(test)
    return settings(
        parent=profile,
        max_examples=examples or profile.max_examples,
        database=None if has_seed or profile.derandomize else profile.database,
        derandomize=profile.derandomize and not has_seed,
        deadline=None,
        phases=(Phase.reuse, Phase.generate),
        print_blob=False,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
        verbosity=Verbosity.quiet,
    )(test)
