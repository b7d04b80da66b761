"""Checks of a state machine that need no cluster.

The checks come from ``paxos.testing.state_machine_suite``. This module converts their failures into
a ``Run`` whose steps are the commands, so they are shrunk and reported like cluster failures.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from jepsen_like.harness import properties
from jepsen_like.harness.cross_process import FactoryLocation, check_across_processes
from jepsen_like.harness.machine_calls import Factory
from jepsen_like.harness.properties import PropertyViolation, RequestText, current_formatter
from jepsen_like.harness.run import Line, Run
from jepsen_like.harness.scenario import Ask, Read, Scenario, Snapshot, Step, Watch
from jepsen_like.harness.value_reuse import fill_standalone
from jepsen_like.sim.exception_site import exception_site
from paxos.testing.state_machine_suite import (
    MALFORMED,
    StateMachineBroken,
    check_arguments_untouched,
    check_failures_change_nothing,
    check_results_equal,
    check_snapshot_round_trip,
    check_snapshot_stands_still,
    run_all,
)

_CheckFunction = Callable[[], None]
_COMMAND_INDEX_PATTERN = re.compile(r"\bcommand ([0-9]+)")
"""Matches a command index in a suite message. The suite counts from 0, and reports from 1."""


def split_requests(scenario: Scenario) -> tuple[list[bytes], list[bytes]]:
    """Return the commands and the queries of a scenario, each in order."""
    commands = [step.command for step in scenario.steps if isinstance(step, Ask)]
    return commands, [step.query for step in scenario.steps if isinstance(step, Read)]


def to_standalone_scenario(scenario: Scenario) -> Scenario:
    """Reduce a scenario to its commands, queries and watches, on one node with one client."""
    requests = [step for step in scenario.steps if isinstance(step, Ask | Read | Watch)]
    return Scenario(1, 1, tuple(_simplify(step) for step in requests))


def _simplify(step: Ask | Read | Watch) -> Step:
    if isinstance(step, Ask):
        return Ask(1, step.command, reuse_seed=step.reuse_seed)
    return type(step)(1, step.query, reuse_seed=step.reuse_seed)


def insert_midpoint_restore(scenario: Scenario) -> Scenario:
    """Return a one-node scenario with the same commands and queries, and a restore halfway."""
    commands, _ = split_requests(scenario)
    return _insert_restore(scenario, (len(commands) + 1) // 2)


def iter_restore_variants(scenario: Scenario) -> Iterator[Scenario]:
    """Yield a one-node scenario for each possible position of a restore among the commands."""
    commands, _ = split_requests(scenario)
    for through in range(len(commands) + 1):
        yield _insert_restore(scenario, through)


def _insert_restore(scenario: Scenario, through: int) -> Scenario:
    requests = to_standalone_scenario(scenario).steps
    steps: list[Step] = [step for step in requests if isinstance(step, Ask)]
    steps.insert(through, Snapshot(1))
    return Scenario(1, 1, (*steps, *(step for step in requests if isinstance(step, Read))))


def run_standalone(scenario: Scenario, factory: Factory, location: FactoryLocation | None) -> Run:
    """Run the conformance checks on the commands and queries of a scenario, without a cluster.

    Args:
        scenario: Supplies the commands and queries, in order.
        factory: Creates the state machine.
        location: The factory's import location, or None to skip the cross-process check.
    """
    commands, queries = split_requests(fill_standalone(scenario, factory))
    run = Run(scenario)
    for property_name, check in _build_checks(factory, commands):
        try:
            check()
        except StateMachineBroken as violation:
            run.promise = property_name
            _record_suite_failure(run, factory, commands, queries, str(violation))
            return run
        except Exception as error:  # noqa: BLE001 - raised by snapshot or restore
            run.promise = properties.SNAPSHOT_SUCCEEDS
            run.text = f"the state machine raised {error!r}"
            run.way = exception_site(error)
            _record_steps(run, commands, [None] * len(commands), ())
            return run
    if location is not None:
        try:
            check_across_processes(location, commands, queries)
        except PropertyViolation as violation:
            _record_steps(run, commands, [None] * len(commands), queries)
            run.promise = violation.property_name
            run.text = violation.text
            run.way = violation.failure_mode
    return run


def _build_checks(factory: Factory, commands: Sequence[bytes]) -> list[tuple[str, _CheckFunction]]:
    all_commands = [*commands, *MALFORMED]
    return [
        (properties.SAME_RESULTS, partial(check_results_equal, factory, commands)),
        (properties.RESTORE_REPLACES_STATE, partial(check_snapshot_round_trip, factory, commands)),
        (properties.SNAPSHOT_ISOLATED, partial(check_snapshot_stands_still, factory, commands)),
        (properties.ARGUMENTS_NOT_MUTATED, partial(check_arguments_untouched, factory, commands)),
        (
            properties.FAILURE_PRESERVES_STATE,
            partial(check_failures_change_nothing, factory, all_commands),
        ),
    ]


def _record_suite_failure(
    run: Run, factory: Factory, commands: Sequence[bytes], queries: Sequence[bytes], text: str
) -> None:
    """Record a suite failure in ``run``, renumbering commands to match the report's steps."""
    applied = list(commands)
    index_match = _COMMAND_INDEX_PATTERN.search(text)
    # One of the suite's malformed commands.
    if index_match is not None and int(index_match[1]) >= len(applied):
        applied.append(MALFORMED[int(index_match[1]) - len(applied)])
        run.text = _COMMAND_INDEX_PATTERN.sub(f"command {len(applied)}", text)
    else:
        run.text = _COMMAND_INDEX_PATTERN.sub(lambda match: f"command {int(match[1]) + 1}", text)
    _record_steps(run, applied, run_all(factory(), applied), queries)
    if run.promise == properties.RESTORE_REPLACES_STATE:
        midpoint = len(commands) // 2
        text = "a second machine, which has run the commands below, is restored from its snapshot"
        run.lines.insert(midpoint, Line(0, 0.0, "machine", text))
        for number, line in enumerate(run.lines, 1):
            line.number = number


def _record_steps(
    run: Run, commands: Sequence[bytes], results: Sequence[bytes | None], queries: Sequence[bytes]
) -> None:
    """Set the steps of a run without a cluster: the commands in order, then the queries."""
    run.lines.clear()
    for number, (command, result) in enumerate(zip(commands, results, strict=True), 1):
        line = Line(number, 0.0, "machine", f"a standalone machine applies {RequestText(command)}")
        line.results += [] if result is None else [current_formatter().outcome(command, result)]
        run.lines.append(line)
    for query in queries:
        number = len(run.lines) + 1
        run.lines.append(Line(number, 0.0, "machine", f"it runs the query {RequestText(query)}"))
