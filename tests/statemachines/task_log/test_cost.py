"""The cost of a task log command, counted in function calls, does not grow with the log.

The indexes are sorted blocks. A search in a larger one takes more comparisons but no more calls,
and a block split takes a few calls once in hundreds of inserts, so costs may differ slightly.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest

from benchmarks.support.call_counter import CallCounter
from statemachines.task_log import requests, responses
from statemachines.task_log.format import MICRO, TaskLogLimits
from tests.statemachines.task_log.driver import Driver, node_spec

FEW, MANY = 1000, 20_000


class FilledLog:
    """A log with ``tasks`` queued tasks on two nodes, and a short change history."""

    def __init__(self, tasks: int) -> None:
        self.driver = Driver(TaskLogLimits(keep_changes=50), feature=1)  # it queues at nodes
        self.registration = self.driver.node("n1", capacity=10**9)
        self.driver.node("n2", capacity=10**9)
        for start in range(0, tasks, 50):
            self.driver.submit(
                *(
                    requests.task_spec(f"t{number:07}", "k", deadline=2**60)
                    for number in range(start, start + 50)
                )
            )


@pytest.fixture(scope="module")
def few() -> FilledLog:
    return FilledLog(FEW)


@pytest.fixture(scope="module")
def many() -> FilledLog:
    return FilledLog(MANY)


def calls(act: Callable[[], object]) -> int:
    with CallCounter() as counter:
        act()
    return counter.calls


def run_some(filled: FilledLog) -> None:
    """Claim, extend and complete 100 tasks."""
    driver, registration = filled.driver, filled.registration
    for _ in range(10):
        claims = driver.claim("n1", registration, 10)
        assert len(claims) == 10
        held = [(claim.task.id, claim.token) for claim in claims]
        assert all(driver.extend("n1", registration, *held))
        for task_id, token in held:
            driver.complete(task_id, token)


@pytest.mark.slow
def test_claims_and_completions_cost_the_same_at_any_number_of_queued_tasks(
    few: FilledLog, many: FilledLog
) -> None:
    small, large = (calls(partial(run_some, filled)) for filled in (few, many))
    assert abs(large - small) < small * 0.02
    assert small < 100 * 900


@pytest.mark.slow
@pytest.mark.parametrize("handled", [1, 100])
def test_claim_from_the_pool_costs_the_same_for_any_number_of_tasks_and_kinds(handled: int) -> None:
    costs = []
    for tasks, kinds in ((FEW, 1), (MANY, 100)):
        driver = Driver(lead=0, feature=8)
        for start in range(0, tasks, 50):
            numbers = range(start, start + 50)
            driver.submit(*(requests.task_spec(f"t{n}", f"k{n % kinds}") for n in numbers))
        names = [f"k{number}" for number in range(handled)]
        command = requests.declare_command(node_spec("n1", capacity=10**9), 0, names, 64)
        registration = responses.decode_register(driver.apply(command)).registration
        costs.append(calls(partial(driver.claim, "n1", registration, 64)))
        assert len(driver.ids(state="claimed")) == 64
    assert costs[1] < costs[0] * 1.05


@pytest.mark.slow
def test_submissions_cost_the_same_at_any_number_of_queued_tasks(
    few: FilledLog, many: FilledLog
) -> None:
    specs = [requests.task_spec(f"new{number}", "k") for number in range(50)]
    small, large = (calls(partial(filled.driver.submit, *specs)) for filled in (few, many))
    assert abs(large - small) < small * 0.02


def test_batch_submission_scans_for_an_eligible_node_only_once() -> None:
    costs = []
    for tasks in (1, 31):
        driver = Driver(feature=7)  # late binding would add the cost of its reservations
        for number in range(200):
            driver.node(f"n{number}", capacity=10**9 if number == 199 else 1)
            driver.drain(f"n{number}")  # excludes the cost of placement
        specs = [
            requests.task_spec(f"t{number}", "k", demand=10**9 - number) for number in range(tasks)
        ]
        costs.append(calls(partial(driver.submit, *specs)))
    each = (costs[1] - costs[0]) / 30
    assert each < 200


def test_cost_of_submitting_to_a_labeled_node_is_independent_of_fleet_size() -> None:
    costs = []
    for nodes in (10, 200):
        driver = Driver()
        for number in range(nodes):
            driver.node(f"n{number}", labels={"name": f"n{number}"})
            driver.drain(f"n{number}")  # excludes the cost of placement
        specs = [
            requests.task_spec(f"t{number}", "k", labels={"name": f"n{nodes - 1 - number}"})
            for number in range(10)
        ]
        costs.append(calls(partial(driver.submit, *specs)))
    assert abs(costs[1] - costs[0]) < costs[0] * 0.02


@pytest.mark.slow
def test_cost_of_removing_a_node_is_independent_of_its_task_count() -> None:
    costs = []
    for filled in (FilledLog(FEW), FilledLog(MANY)):
        command = requests.leave_command("n1", filled.registration)
        costs.append(calls(partial(filled.driver.apply, command)))
    assert abs(costs[1] - costs[0]) < costs[0] * 0.02


def test_starting_a_snapshot_costs_the_same_at_any_task_count(
    few: FilledLog, many: FilledLog
) -> None:
    small, large = (calls(filled.driver.log.snapshot) for filled in (few, many))
    assert large == small < 30


def test_each_command_processes_a_bounded_number_of_due_timers() -> None:
    limits = TaskLogLimits(steps_max=16)
    driver = Driver(limits)
    driver.node("n1", lease=1000 * MICRO, capacity=10**9)
    for number in range(300):
        driver.task(f"t{number:03}", deadline=driver.time + 10)
    driver.time += 10
    before = driver.stats().revision
    driver.task("last")
    assert driver.stats().revision - before <= 1 + limits.steps_max
    for _ in range(2):
        before = driver.stats().revision
        driver.apply(requests.tick_command())
        assert 0 < driver.stats().revision - before <= 2 * limits.steps_max
    driver.wait(0)
    assert len(driver.ids(state="dead")) == 300
