"""The scenario search: seeds, budgets, insufficient coverage and shrinking."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import strategies as st

from jepsen_like.harness import (
    FAULTS,
    ClusterTest,
    InsufficientCoverage,
    PropertyViolated,
    Scenario,
)
from jepsen_like.harness.options import Budget, Options, parse_budget
from jepsen_like.harness.scenario import Ask, Cut, Kill, Pause, Read, Snapshot, Wait
from jepsen_like.harness.shrinking import shrink
from tests.jepsen_like.harness import planted

ADD = st.just(b"add")


def counter_test(commands: st.SearchStrategy[bytes] = ADD, **changes: Any) -> ClusterTest:
    given = {"queries": st.just(b"total"), "elsewhere": False, **changes}
    return ClusterTest(planted.Counter, commands, **given)


@pytest.mark.slow
def test_search_is_determined_by_its_seed() -> None:
    tallies = []
    for seed in (1, 1, 2):
        test = counter_test()
        test.options = Options(seed=seed, budget=Budget(examples=5))
        with suppress(InsufficientCoverage):  # so few examples may lack a fault under load
            test.run()
        tallies.append(test.tally)
    assert tallies[0] == tallies[1] != tallies[2]


@pytest.mark.slow
def test_search_respects_the_example_budget() -> None:
    test = counter_test(examples=500)
    test.options = Options(seed=1, budget=Budget(examples=5))
    with suppress(InsufficientCoverage):
        test.run()
    assert 0 < test.tally.runs <= 5


@pytest.mark.slow
def test_search_respects_the_time_budget() -> None:
    test = counter_test()
    test.options = Options(seed=1, budget=parse_budget("0.4s"))
    try:
        test.run()
    except InsufficientCoverage:
        pass  # expected on a slow machine; only termination is tested
    assert test.tally.runs < 400


@pytest.mark.parametrize(
    ("text", "budget"),
    [
        ("200", Budget(examples=200)),
        ("200 examples", Budget(examples=200)),
        ("1.5s", Budget(examples=1_000_000, seconds=1.5)),
        ("30 s", Budget(examples=1_000_000, seconds=30.0)),
    ],
)
def test_budget_is_parsed_as_examples_or_seconds(text: str, budget: Budget) -> None:
    assert parse_budget(text) == budget


@pytest.mark.parametrize("text", ["", "0", "0s", "1.5", "-3", "many", "3 minutes"])
def test_invalid_budget_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"budget|number of examples"):
        parse_budget(text)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("test", "why"),
    [
        (counter_test(st.just(b"fail")), "the state machine rejected all"),
        (counter_test(faults=("clock jump",), clients_max=1), "no fault occurred while"),
        (counter_test(faults=("partition",), nodes_max=1), "no fault had an effect"),
    ],
    ids=["only refusals", "no load", "no effect"],
)
def test_run_with_insufficient_coverage_fails_as_unknown(test: ClusterTest, why: str) -> None:
    def verdict(seed: int) -> str:
        test.options = Options(seed=seed, budget=Budget(examples=6))
        try:
            test.run()
        except InsufficientCoverage as error:
            return str(error)
        return "passed"

    # Under some seeds, a clock jump does occur while a request is in flight.
    found = next((text for text in map(verdict, range(30)) if why in text), "never reported")
    assert found.startswith("unknown: the test of Counter has insufficient coverage")


@pytest.mark.slow
def test_run_with_faults_disabled_needs_no_fault_coverage() -> None:
    test = counter_test(faults=())
    test.options = Options(seed=3, budget=Budget(examples=6))
    test.run()
    assert not test.tally.effects


@pytest.mark.slow
def test_every_fault_type_takes_effect(first_seed: int) -> None:
    effects: set[str] = set()
    for seed in range(first_seed, first_seed + 20):
        test = counter_test(nodes_max=3)
        test.options = Options(seed=seed, budget=Budget(examples=20))
        with suppress(InsufficientCoverage):
            test.run()
        effects |= set(test.tally.effects)
        if effects >= set(FAULTS):
            break
    assert effects == set(FAULTS)


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"faults": ("earthquake",)}, "unknown fault 'earthquake'"),
        ({"nodes_max": 0}, "nodes_max must be from 1 to 7"),
        ({"nodes_max": 8}, "nodes_max must be from 1 to 7"),
        ({"clients_max": 0}, "clients_max must be from 1 to 9"),
    ],
)
def test_invalid_option_is_rejected_at_construction(changes: dict[str, Any], why: str) -> None:
    with pytest.raises(ValueError, match=why):
        counter_test(**changes)


def test_watch_strategy_for_a_state_machine_without_watches_raises_type_error() -> None:
    with pytest.raises(TypeError, match="Counter has no watch"):
        counter_test(watches=st.just(b"1")).run()


def test_replay_of_a_passing_scenario_prints_its_steps(
    capsys: pytest.CaptureFixture[str],
) -> None:
    test = counter_test()
    test.options = Options(replay=Scenario(1, 1, (Ask(1, b"add"), Snapshot(1))).token())
    test.run()
    assert capsys.readouterr().out == (
        "Counter satisfies all properties in this scenario (1 node, 1 client, n1 leads):\n"
        "   1. c1 submits b'add': b'1', in slot 2\n"
        "   2. n1's state machine is replaced by a fresh one, restored from its snapshot: b'1'\n"
    )


@pytest.mark.slow
def test_failure_outside_pytest_is_an_assertion_error_with_the_report() -> None:
    test = ClusterTest(planted.QueryCounts, ADD, st.just(b"total"), elsewhere=False)
    test.options = Options(seed=1)
    with pytest.raises(AssertionError, match="a query leaves the state as it was") as failed:
        test.run()
    assert isinstance(failed.value, PropertyViolated)
    assert [line.wrong for line in failed.value.run.lines] == [False, True]


# --- shrinking ------------------------------------------------------------------------------------

LARGE = Scenario(
    5,
    3,
    (
        *(Ask(2, b"ccc", "goes on"), Wait(400), Kill(3), Ask(3, b"bbb"), Cut(4, "ring", "hold")),
        *(Read(3, b"q", "local", "gives up"), Pause(2), Ask(1, b"ddd"), Snapshot(5), Wait(10)),
    ),
    ("loss", "delay"),
    99,
)


def shrunk(breaks: Callable[[Scenario], bool]) -> Scenario:
    commands = st.sampled_from([b"aaa", b"bbb", b"ccc", b"ddd"])
    return shrink(LARGE, breaks, {Ask: commands, Read: st.just(b"q")})


def kinds(scenario: Scenario) -> list[type]:
    return [type(step) for step in scenario.steps]


def test_unconditional_failure_shrinks_to_the_empty_scenario() -> None:
    assert shrunk(lambda _: True) == Scenario(1, 1, ())


def test_shrinking_keeps_and_simplifies_the_required_steps() -> None:
    smallest = shrunk(lambda scenario: {Ask, Cut} <= set(kinds(scenario)))
    assert smallest == Scenario(1, 1, (Ask(1, b"aaa"), Cut(1)))


def test_shrinking_keeps_a_required_command() -> None:
    smallest = shrunk(lambda scenario: any(Ask(1, b"bbb") == step for step in scenario.steps))
    assert smallest == Scenario(1, 1, (Ask(1, b"bbb"),))


def test_shrinking_keeps_the_required_node_count() -> None:
    smallest = shrunk(lambda scenario: scenario.nodes >= 3 and Kill in kinds(scenario))
    assert smallest == Scenario(3, 1, (Kill(1),))


def test_shrinking_can_remove_steps_in_pairs() -> None:
    smallest = shrunk(lambda scenario: len(scenario.steps) % 2 == 0 and Ask in kinds(scenario))
    assert len(smallest.steps) == 2
