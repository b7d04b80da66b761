"""A shrunk run is small, deterministic, and violates the same invariant."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from pathlib import Path

import pytest

from jepsen_like.sim.nodes.setup import ReplicaFactory
from jepsen_like.sim.runs.failure_text import STEPS_MAX
from jepsen_like.sim.runs.replay import Case, CaseInvalid, from_json, load, save, to_json
from jepsen_like.sim.runs.shrink import (
    DEFAULT_RUNS_MAX,
    FAULT_RATE_FIELDS,
    NothingToShrink,
    background_faults,
    case_size,
    generate_case,
    run_case,
    shrink,
)
from jepsen_like.sim.simulation import Outcome, simulate
from paxos.core.replica import Replica
from tests.jepsen_like.sim.variants import (
    AcceptsBelowPromise,
    HastyInTwoWays,
    IgnoresReports,
    PromisesBeforeSync,
)

STEPS = 20
"""The most faults and operations that these bugs need, out of well over a hundred."""

BROKEN = [(AcceptsBelowPromise, 2), (PromisesBeforeSync, 7), (IgnoresReports, 4)]


def failing_cases(factory: ReplicaFactory, number: int) -> Iterator[Case]:
    """Yield the cases in which a broken replica violates invariant ``number``."""
    return (generate_case(seed) for seed in range(200) if simulate(seed, factory).number == number)


@pytest.mark.slow
@pytest.mark.parametrize(("factory", "number"), BROKEN)
def test_shrunk_run_of_a_broken_replica_is_small_and_violates_the_same_invariant(
    factory: ReplicaFactory, number: int
) -> None:
    # Shrinking finds a local minimum, which for an occasional seed has a few more steps.
    for case in islice(failing_cases(factory, number), 3):
        shrunk = shrink(case, factory)
        assert shrunk.outcome.number == number
        assert shrunk.steps <= case_size(case, run_case(case, factory))
        if shrunk.steps <= STEPS:
            break
    assert shrunk.steps <= STEPS
    assert f"VIOLATION I{number}" in shrunk.trace[-1]
    assert shrunk.explanation[-1].wrong
    assert 1 < len(shrunk.explanation) <= STEPS_MAX + 1
    if shrunk.runs == DEFAULT_RUNS_MAX:
        return  # the budget ran out before a minimum was reached
    # Every remaining scheduled fault and background fault is necessary.
    least = shrunk.case
    for spell in least.schedule.spells:
        rest = tuple(each for each in least.schedule.spells if each is not spell)
        fewer = replace(least, schedule=replace(least.schedule, spells=rest))
        assert run_case(fewer, factory, until_s=shrunk.outcome.seconds).number != number
    for fault in background_faults(least.plan):
        plan = replace(least.plan, **{FAULT_RATE_FIELDS[fault]: 0.0})  # type: ignore[arg-type]
        calmer = run_case(replace(least, plan=plan), factory, until_s=shrunk.outcome.seconds)
        assert calmer.number != number


@pytest.mark.slow
def test_shrinking_a_replica_with_two_bugs_preserves_the_original_bug() -> None:
    """Both break I7, and the other one is easily met in a smaller run of the first."""
    found = (run_case(generate_case(seed), HastyInTwoWays) for seed in range(200))
    late = list(islice((each for each in found if "sends Accepted(" in each.text), 5))
    assert late
    for first in late:
        shrunk = shrink(generate_case(first.seed), HastyInTwoWays, runs=40)
        assert (shrunk.outcome.number, shrunk.outcome.rule) == (7, first.rule)
        assert "sends Accepted(" in shrunk.outcome.text


@pytest.mark.slow
def test_shrinking_twice_gives_the_same_run_and_the_same_trace() -> None:
    case = next(failing_cases(IgnoresReports, 4))
    one, two = (shrink(case, IgnoresReports, runs=40) for _ in range(2))
    assert one == two


@pytest.mark.slow
def test_shrinking_without_a_budget_returns_the_original_plan() -> None:
    case = next(failing_cases(IgnoresReports, 4))
    shrunk = shrink(case, IgnoresReports, runs=1)
    assert shrunk.runs == 1
    assert shrunk.case.plan == case.plan
    assert shrunk.outcome == run_case(shrunk.case, IgnoresReports)


def test_shrinking_does_not_repeat_a_rejected_candidate(monkeypatch) -> None:
    case, tried = generate_case(0), []
    without_faults = replace(case, schedule=replace(case.schedule, spells=()))

    def run(candidate, *_, until_s=None):
        if until_s is not None:
            tried.append(candidate)
        if candidate not in (case, without_faults):
            return Outcome(case.seed, None, "")
        return Outcome(case.seed, 4, "", operations=100, seconds=1000.0)

    monkeypatch.setattr("jepsen_like.sim.runs.shrink.run_case", run)
    monkeypatch.setattr("jepsen_like.sim.runs.shrink.explain_violation", list)
    assert shrink(case).case == without_faults
    later = tried[tried.index(without_faults) + 1 :]
    assert len(later) > 5
    assert all(later.count(each) == 1 for each in later)


def test_run_without_a_violation_cannot_be_shrunk() -> None:
    plan = generate_case(0).plan
    quick = replace(plan, deliveries=50, commands=1, faults_s=(0.1, 0.2))
    case = generate_case(0)
    with pytest.raises(NothingToShrink):
        shrink(replace(case, plan=quick), Replica)


def test_saved_run_round_trips(tmp_path: Path) -> None:
    case = generate_case(3)
    skipped = replace(case.schedule, skip=frozenset({(1, 2), (2, 1)}), operations_max=4)
    case = Case(case.seed, case.plan, skipped)
    save(case, tmp_path / "run.json")
    assert load(tmp_path / "run.json") == case


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"format": 2}', to_json(generate_case(1))[:-40]])
def test_file_without_a_saved_run_is_rejected(text: str) -> None:
    with pytest.raises(CaseInvalid):
        from_json(text)
