"""``cluster_test``, which builds a test function for a state machine.

The test generates scenarios, runs each one on a simulated cluster and on a standalone state
machine, and raises an ``AssertionError`` with the failure report. This module connects the parts of
the harness; the pytest plugin only supplies options.
"""

from __future__ import annotations

import inspect
import os
import shlex
import sys
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import cache, partial
from types import FrameType
from typing import Any

from hypothesis import strategies as st

from jepsen_like.harness import cluster_warnings, failure_text, properties, step_check
from jepsen_like.harness import cross_process as other_processes
from jepsen_like.harness.determinism import DeterminismCheck
from jepsen_like.harness.history_check import HistoryCheck
from jepsen_like.harness.invariant import Holds, Invariant
from jepsen_like.harness.machine_calls import Factory
from jepsen_like.harness.options import TEST_ATTRIBUTE_NAME, Options
from jepsen_like.harness.properties import Describe
from jepsen_like.harness.run import Run, Tally
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import (
    CLIENTS_MAX,
    NODES_MAX,
    Ask,
    Read,
    Scenario,
    Step,
    Watch,
    read_scenario,
)
from jepsen_like.harness.search import SmallestFailure, Stage, search
from jepsen_like.harness.standalone_checks import (
    insert_midpoint_restore,
    iter_restore_variants,
    run_standalone,
    split_requests,
    to_standalone_scenario,
)
from jepsen_like.harness.step_check import StepCheck, StepFunction
from jepsen_like.harness.strategies import FAULTS, scenarios
from jepsen_like.harness.subject import MachineUnderTest
from jepsen_like.harness.typed_strategies import derive_strategies, legacy_command_strategy
from jepsen_like.harness.value_reuse import fill_standalone
from jepsen_like.harness.verdicts import InsufficientCoverage, PropertyViolated
from jepsen_like.harness.warm_up import WARM_UP_COMMAND_COUNT, plan_warm_up
from paxos.core.state_machine import StateMachine, Watchable, supported_versions
from paxos.testing.display import make_formatter
from paxos.testing.state_machine_suite import at_newest
from paxos.testing.typed_requests import Request, encode_request, has_timers
from statemachines import typed
from statemachines.typed.interface import command_schemas


def cluster_test(
    machine: Factory,
    commands: st.SearchStrategy[Request] | None = None,
    queries: st.SearchStrategy[Request] | None = None,
    watches: st.SearchStrategy[Request] | None = None,
    *,
    faults: Collection[str] = FAULTS,
    nodes_max: int = 5,
    clients_max: int = 3,
    examples: int | None = None,
    elsewhere: bool = True,
    invariant: Holds | None = None,
    step: StepFunction | Sequence[StepFunction] | None = None,
    describe: Describe | None = None,
    fail_on_exception: bool | None = None,
    upgrade_from: Factory | None = None,
) -> Callable[[], None]:
    """Return a test that runs a state machine on simulated clusters with random faults.

    Assign the result to a name that your test framework collects::

        test_inventory = cluster_test(inventory.machine)  # a typed state machine
        test_counter = cluster_test(Counter, commands=st.just(b"add"), queries=st.just(b""))

    A derived request takes each field from earlier values of its type, preferably with a matching
    name or ``NewType``: ``comment_id`` prefers ``Comment.id``. Values that ``__post_init__``
    rejects are not sent. The test advances ``at.time`` to the next timer at random points and at
    the end, so a timer of several days fires too. A machine with versions is tested at its newest
    version. Your code takes no virtual time, so the test does not show how nodes handle slow
    commands.

    With ``upgrade_from``, the cluster starts with the data of that factory. The test fails if a
    node stops, a migration raises or is not deterministic, or the new version is not in force at
    the end. Before the switch, it compares both releases' answers to each query and watch, ignoring
    result fields that only one of them has. It also sends the old form of each typed command that
    you have changed or removed. A reworded ``CommandFailed`` passes, because it cannot make
    replicas diverge.

    A failure is shrunk for up to 20 s. If that time runs out, the report says so, and may contain
    irrelevant steps.

    Args:
        machine: A class or function that creates a new state machine when called without arguments.
            To begin with initial data, assign it to the ``state`` of a typed state machine there.
        commands: A Hypothesis strategy for the commands, as bytes or typed requests. Commands need
            not be unique, and the state machine may reject some of them. If it is omitted for a
            typed state machine, all omitted strategies are derived from the annotations, and
            their requests reuse the arguments and results of earlier ones, such as IDs.
        queries: A strategy for the queries passed to ``query``. Without one, no reads are tested.
        watches: A strategy for the queries passed to ``watch``. Without one, no watches are tested.
        faults: The fault types to inject, from ``jepsen_like.harness.FAULTS``. Defaults to all.
        nodes_max: The maximum cluster size, up to 7.
        clients_max: The maximum number of clients, up to 9.
        examples: The number of scenarios to run. Defaults to ``max_examples`` of the active
            Hypothesis profile.
        elsewhere: Whether to also run the commands in subprocesses with a different hash seed,
            clock, time zone and locale. ``machine`` must then be defined at module level.
        invariant: A function that is called with the state machine after every command, timer and
            migration, on every node. The test fails if it raises or returns a false value other
            than None. If its parameter is annotated with the state class of a typed state machine,
            it receives the state instead.
        step: A function of ``(before, after)``, or a list of them, that is called for every
            command, timer and migration. It gets copies of the state machine or, by annotation, of
            its state, and fails as ``invariant`` does. It may also have parameters named ``event``
            (the command, a ``Timer`` or a ``Migration``), ``command``, ``result``, ``error`` and
            ``at``. It is called only for the steps that fit its annotations, and for a failed
            command only if it has ``error``. The test fails if it is never called. A check with
            ``event: Migration``, or with the old and the new state class, runs only for a
            migration, which needs ``upgrade_from``. A hand-written machine's commands and results
            are bytes.
        describe: A function that formats a command or query for failure reports. By default,
            reports show typed requests as objects, and other requests as bytes.
        fail_on_exception: Whether an exception other than ``CommandFailed`` fails the test, or only
            produces a warning. Defaults to True for a typed state machine, and otherwise to False.
        upgrade_from: Creates the previous release of the state machine. All nodes start with it,
            and restart with ``machine`` one by one. ``invariant`` and ``fail_on_exception`` then
            apply only to the new code, once its newest version is in force.

    Raises:
        ValueError: ``nodes_max`` or ``clients_max`` is out of range, or a fault type is unknown.
        TypeError: ``machine`` or ``upgrade_from`` is not callable, or ``step`` has other
            parameters. The test itself raises this if a hand-written state machine has no
            ``commands``, or ``watches`` but no such method.
    """
    test = ClusterTest(
        machine,
        commands,
        queries,
        watches,
        faults=faults,
        nodes_max=nodes_max,
        clients_max=clients_max,
        examples=examples,
        elsewhere=elsewhere,
        invariant=invariant,
        step=step,
        describe=describe,
        fail_on_exception=fail_on_exception,
        upgrade_from=upgrade_from,
    )

    def function() -> None:
        __tracebackhide__ = True
        test.run()

    function.__doc__ = f"{test.name} satisfies all properties under random faults."
    setattr(function, TEST_ATTRIBUTE_NAME, test)
    frame = inspect.currentframe()
    if frame is not None and frame.f_back is not None:
        _set_source_location(function, frame.f_back)
        test.source_location = function.__code__.co_filename, function.__code__.co_firstlineno
    return function


def _set_source_location(function: Callable[[], None], caller: FrameType) -> None:
    """Give the function its caller's source location, which test frameworks print."""
    code = caller.f_code
    function.__code__ = function.__code__.replace(
        co_filename=code.co_filename, co_firstlineno=caller.f_lineno
    )
    function.__module__ = caller.f_globals.get("__name__", function.__module__)


class ClusterTest:
    """A cluster test: a state machine, strategies for its requests, and the faults to inject.

    Takes the same arguments as ``cluster_test``.

    Attributes:
        name: The name of the state machine.
        options: The seed, replay, report and budget options. The pytest plugin sets them.
        tally: Statistics of the last ``run``.
        source_location: The file and line that warnings refer to.
    """

    def __init__(
        self,
        machine: Factory,
        commands: st.SearchStrategy[Request] | None = None,
        queries: st.SearchStrategy[Request] | None = None,
        watches: st.SearchStrategy[Request] | None = None,
        *,
        faults: Collection[str] = FAULTS,
        nodes_max: int = 5,
        clients_max: int = 3,
        examples: int | None = None,
        elsewhere: bool = True,
        invariant: Holds | None = None,
        step: StepFunction | Sequence[StepFunction] | None = None,
        describe: Describe | None = None,
        fail_on_exception: bool | None = None,
        upgrade_from: Factory | None = None,
    ) -> None:
        unknown = [fault for fault in faults if fault not in FAULTS]
        if unknown:
            raise ValueError(f"unknown fault {unknown[0]!r}; choose from: {', '.join(FAULTS)}")
        if not 1 <= nodes_max <= NODES_MAX:
            raise ValueError(f"nodes_max must be from 1 to {NODES_MAX}, not {nodes_max}")
        if not 1 <= clients_max <= CLIENTS_MAX:
            raise ValueError(f"clients_max must be from 1 to {CLIENTS_MAX}, not {clients_max}")
        for factory in (machine, upgrade_from or machine):
            if not callable(factory):
                raise TypeError(
                    "cluster_test needs a class or function that creates the state machine,"
                    f" not a {type(factory).__qualname__} instance"
                )
        self.name = getattr(machine, "__name__", type(machine).__name__)
        self.options = Options()
        self.tally = Tally()
        self.source_location = (self.name, 0)
        self._machine = machine
        self._upgrade_from = upgrade_from
        self._strategies = {Ask: commands, Read: queries, Watch: watches}
        self._faults = tuple(faults)
        self._nodes_max = nodes_max
        self._clients_max = clients_max
        self._example_count = examples
        self._use_subprocesses = elsewhere
        self._invariant = None if invariant is None else Invariant(invariant)
        steps = step if isinstance(step, Sequence) else () if step is None else [step]
        self._step_checks = tuple(map(StepCheck, steps))
        self._describe = describe
        self._fail_on_exception = fail_on_exception

    def run(self) -> None:
        """Run generated scenarios, or replay the one given in ``options``.

        Raises:
            PropertyViolated: A property was violated. The message is the failure report.
            InsufficientCoverage: No property was violated, but coverage was too low for a
                conclusion.
        """
        __tracebackhide__ = True
        machine_factories = filter(None, (self._machine, self._upgrade_from))
        with properties.use_formatters(self._describe, make_formatter(*machine_factories)):
            self._run()

    def _run(self) -> None:
        __tracebackhide__ = True
        sample = at_newest(self._machine)()
        is_typed = isinstance(sample, typed.Machine)
        if isinstance(sample, typed.Machine):
            self.name = type(sample.state).__name__  # its factory is often named "machine"
        strict = is_typed if self._fail_on_exception is None else self._fail_on_exception
        subject = MachineUnderTest(
            self._machine, self._invariant, strict, self._upgrade_from, self._step_checks
        )
        sources = self._build_strategies(sample)
        location = self._factory_location()
        stages = self._build_stages(subject, location)
        if self.options.replay:
            self._replay(subject, stages, location)
            return
        upgrade = self._upgrade_from is not None
        omitted = [kind for kind, strategy in self._strategies.items() if strategy is None]
        strategy = scenarios(
            sources[Ask],
            sources[Read],
            sources[Watch],
            faults=self._faults,
            nodes_max=self._nodes_max,
            clients_max=self._clients_max,
            timers=has_timers(sample)
            or (self._upgrade_from is not None and has_timers(self._upgrade_from())),
            upgrade=upgrade,
            warm_up=WARM_UP_COMMAND_COUNT if Ask in omitted else 0,
            reuse=omitted if Ask in omitted else (),
        )
        if Ask in omitted:
            # Cached, because Hypothesis must get the same plan again from nondeterministic code.
            plan = cache(partial(plan_warm_up, factory=at_newest(self._machine)))
            strategy = strategy.map(plan)
        name = f"{self.options.test or self._machine.__module__} {self.name}"
        failure, self.tally = search(
            name,
            strategy,
            sources,
            stages,
            iter_restore_variants,
            self._example_count,
            self.options,
        )
        self._warn(self._expected_commands(sample) if failure is None else ())
        if failure is not None:
            self._add_divergence_cause(failure.run, location)
            raise self._failure_error(subject, failure.run, _format_search_summary(failure))
        gaps = failure_text.coverage_gaps(
            self.tally,
            has_queries=sources[Read] is not None,
            faults=bool(self._faults),
            upgrade=upgrade,
        )
        checks, counts = self._step_checks, self.tally.step_counts
        gaps += step_check.describe_unused_checks(checks, counts, upgrade=upgrade)
        if gaps:
            raise InsufficientCoverage(
                failure_text.format_inconclusive(self.name, gaps, self.tally)
            )
        oldest, newest = supported_versions(sample)
        if oldest < newest:
            for text in step_check.describe_unchecked_migration(checks, counts, upgrade=upgrade):
                cluster_warnings.warn(text, *self.source_location)

    def _expected_commands(self, sample: StateMachine) -> list[str]:
        """Return the commands that should have succeeded. The user's strategy may omit some."""
        names = command_schemas(sample) if isinstance(sample, typed.Machine) else ()
        return [n for n in names if self._strategies[Ask] is None or self.tally.rejections[n]]

    def _warn(self, expected_commands: Sequence[str]) -> None:
        cluster_warnings.warn_about_crashes(self.name, self.tally.crashes.values())
        for text in (
            *cluster_warnings.describe_untested_commands(self.name, expected_commands, self.tally),
            *cluster_warnings.describe_disturbed_queries(self.name, self.tally),
            *cluster_warnings.describe_stuck_timer(self.name, self.tally),
            *cluster_warnings.describe_lost_data(self.tally),
        ):
            cluster_warnings.warn(text, *self.source_location)

    def _build_strategies(self, sample: StateMachine) -> dict[type[Step], Any]:
        """Return the strategy for the encoded requests of each type of step, or None."""
        sources: dict[type[Step], Any] = {
            kind: None if strategy is None else strategy.map(encode_request)
            for kind, strategy in self._strategies.items()
        }
        if sources[Watch] is not None and not isinstance(sample, Watchable):
            raise TypeError(f"{self.name} has no watch method, but watches were given")
        if isinstance(sample, typed.Machine):
            if sources[Ask] is None:
                sources |= derive_strategies(sample, [k for k in sources if sources[k] is None])
            old = None if self._upgrade_from is None else self._upgrade_from()
            legacy_commands = (
                legacy_command_strategy(old, sample) if isinstance(old, typed.Machine) else None
            )
            if legacy_commands is not None and sources[Ask] is not None:
                sources[Ask] |= legacy_commands
        if sources[Ask] is None:
            raise TypeError(
                f"{self.name} has no typed commands to derive a strategy from; pass commands= to"
                " cluster_test"
            )
        return sources

    def _factory_location(self) -> other_processes.FactoryLocation | None:
        if not self._use_subprocesses:
            return None
        location = other_processes.locate_factory(self._machine)
        if self._upgrade_from is not None:
            location = replace(location, old_version=supported_versions(self._upgrade_from())[1])
        try:
            # Verify that subprocesses can load it.
            other_processes.check_across_processes(location, ())
        except properties.PropertyViolation:
            pass  # it loads; the stages will find and report the difference
        return location

    def _build_stages(
        self, subject: MachineUnderTest, location: other_processes.FactoryLocation | None
    ) -> list[Stage]:
        history_check = HistoryCheck(subject)
        run_on_cluster = partial(run_scenario, subject=subject)
        run_without_cluster = partial(
            run_standalone, factory=at_newest(self._machine), location=location
        )
        determinism_check = DeterminismCheck(at_newest(self._machine))
        return [
            Stage(_identity, determinism_check.wrap(history_check.run)),
            Stage(insert_midpoint_restore, determinism_check.wrap(run_on_cluster)),
            Stage(to_standalone_scenario, determinism_check.wrap(run_without_cluster)),
            Stage(_identity, history_check.check_history),
        ]

    def _add_divergence_cause(
        self, run: Run, location: other_processes.FactoryLocation | None
    ) -> None:
        """Add to the report which environment setting causes a cross-process difference."""
        if run.promise == properties.SAME_ACROSS_PROCESSES and location is not None:
            requests = split_requests(fill_standalone(run.scenario, at_newest(self._machine)))
            cause = other_processes.find_divergence_cause(location, *requests)
            run.text += f"; the two processes differ in {cause}"

    def _replay(
        self,
        subject: MachineUnderTest,
        stages: Sequence[Stage],
        location: other_processes.FactoryLocation | None,
    ) -> None:
        __tracebackhide__ = True
        scenario = read_scenario(self.options.replay)
        runs = []
        for stage in stages:
            runs.append(stage.evaluate(scenario))
            if runs[-1].promise:
                self._add_divergence_cause(runs[-1], location)
                raise self._failure_error(subject, runs[-1], "")
        self.tally = runs[0].tally
        self._warn(())
        sys.stdout.write(failure_text.format_success(self.name, runs[0]) + "\n")

    def _failure_error(
        self, subject: MachineUnderTest, run: Run, search_summary: str
    ) -> PropertyViolated:
        # pytest sets this variable to the current test ID, followed by the phase.
        current = os.environ.get("PYTEST_CURRENT_TEST", "TEST").rpartition(" (")[0]
        test = self.options.test or current or "TEST"
        replay = f"pytest {shlex.quote(test)} --paxos-replay {run.scenario.token()}"
        parts = [failure_text.format_failure(self.name, run, replay)]
        if self.options.report is not None:
            from jepsen_like.harness import reporting

            title = self.options.test or self.name
            files = reporting.write(self.options.report, title, run, replay, subject)
            parts.append(f"Report: {files[0]}\nScenario: {files[1]}")
        if search_summary:
            parts.append(search_summary)
        return PropertyViolated("\n\n".join(parts), run)


def _identity(scenario: Scenario) -> Scenario:
    return scenario


def _format_search_summary(failure: SmallestFailure) -> str:
    summary = f"(found in {failure.search_runs} runs, shrunk in {failure.shrink_runs} more)"
    if failure.shrinking_timed_out:
        return f"Shrinking ran out of time, so some of these steps may be irrelevant.\n{summary}"
    return summary
