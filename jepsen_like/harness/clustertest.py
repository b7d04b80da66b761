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
from functools import partial
from types import FrameType

from hypothesis import strategies as st

from jepsen_like.harness import cross_process as other_processes
from jepsen_like.harness import failure_text, properties
from jepsen_like.harness.determinism import DeterminismCheck
from jepsen_like.harness.history_check import HistoryCheck
from jepsen_like.harness.instrumented_machine import Factory
from jepsen_like.harness.invariant import Holds, Invariant
from jepsen_like.harness.options import Options
from jepsen_like.harness.properties import Describe
from jepsen_like.harness.run import Run, Tally
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import (
    CLIENTS_MAX,
    NODES_MAX,
    Ask,
    Read,
    Scenario,
    Watch,
    read_scenario,
)
from jepsen_like.harness.search import Found, Stage, search
from jepsen_like.harness.shrinking import Sources
from jepsen_like.harness.standalone_checks import (
    asked_of,
    resumed_anywhere,
    resumed_half_way,
    run_alone,
    without_cluster,
)
from jepsen_like.harness.strategies import FAULTS, scenarios
from jepsen_like.harness.verdicts import PromiseBroken, ProvedNothing
from paxos.core.state_machine import Watchable

ATTRIBUTE = "paxos_cluster_test"
"""The attribute of a generated test function that holds its ``ClusterTest``, for the plugin."""


def cluster_test(
    machine: Factory,
    commands: st.SearchStrategy[bytes],
    queries: st.SearchStrategy[bytes] | None = None,
    watches: st.SearchStrategy[bytes] | None = None,
    *,
    faults: Collection[str] = FAULTS,
    nodes_max: int = 5,
    clients_max: int = 3,
    examples: int | None = None,
    elsewhere: bool = True,
    invariant: Holds | None = None,
    describe: Describe | None = None,
) -> Callable[[], None]:
    """Return a test that runs a state machine on simulated clusters with random faults.

    Assign the result to a name that your test framework collects::

        test_counter = cluster_test(Counter, commands=st.just(b"add"), queries=st.just(b""))

    Args:
        machine: A class or function that creates a new state machine when called without arguments.
        commands: A Hypothesis strategy for the commands passed to ``apply``. Commands need not be
            unique, and the state machine may reject some of them.
        queries: A strategy for the queries passed to ``query``. If omitted, no reads are tested.
        watches: A strategy for the queries passed to ``watch``. If omitted, no watches are tested.
        faults: The fault types to inject, from ``jepsen_like.harness.FAULTS``. Defaults to all.
        nodes_max: The maximum cluster size, up to 7.
        clients_max: The maximum number of clients, up to 9.
        examples: The number of scenarios to run. Defaults to ``max_examples`` of the active
            Hypothesis profile.
        elsewhere: Whether to also run the commands in subprocesses with a different hash seed,
            clock, time zone and locale. ``machine`` must then be defined at module level.
        invariant: A function that is called with the state machine after every command, on every
            node. The test fails if it raises or returns a false value other than None.
        describe: A function that formats a command or query for failure reports. By default,
            reports show the raw bytes.

    Raises:
        ValueError: ``nodes_max`` or ``clients_max`` is out of range, or a fault type is unknown.
        TypeError: ``watches`` is given, but the state machine has no ``watch`` method.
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
        describe=describe,
    )

    def function() -> None:
        __tracebackhide__ = True
        test.run()

    function.__doc__ = f"{test.name} satisfies all properties under random faults."
    setattr(function, ATTRIBUTE, test)
    frame = inspect.currentframe()
    if frame is not None and frame.f_back is not None:
        _place(function, frame.f_back)
    return function


def _place(function: Callable[[], None], caller: FrameType) -> None:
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
    """

    def __init__(
        self,
        machine: Factory,
        commands: st.SearchStrategy[bytes],
        queries: st.SearchStrategy[bytes] | None = None,
        watches: st.SearchStrategy[bytes] | None = None,
        *,
        faults: Collection[str] = FAULTS,
        nodes_max: int = 5,
        clients_max: int = 3,
        examples: int | None = None,
        elsewhere: bool = True,
        invariant: Holds | None = None,
        describe: Describe | None = None,
    ) -> None:
        unknown = [fault for fault in faults if fault not in FAULTS]
        if unknown:
            raise ValueError(f"unknown fault {unknown[0]!r}; choose from: {', '.join(FAULTS)}")
        if not 1 <= nodes_max <= NODES_MAX:
            raise ValueError(f"nodes_max must be from 1 to {NODES_MAX}, not {nodes_max}")
        if not 1 <= clients_max <= CLIENTS_MAX:
            raise ValueError(f"clients_max must be from 1 to {CLIENTS_MAX}, not {clients_max}")
        self.name = getattr(machine, "__name__", type(machine).__name__)
        self.options = Options()
        self.tally = Tally()
        self._machine = machine
        self._asks = queries is not None
        self._watches = watches is not None
        self._faults = faults
        self._examples = examples
        self._elsewhere = elsewhere
        self._invariant = None if invariant is None else Invariant(invariant)
        self._describe = describe
        self._sources: Sources = {Ask: commands, Read: queries, Watch: watches}
        self._strategy = scenarios(
            commands,
            queries,
            watches,
            faults=tuple(faults),
            nodes_max=nodes_max,
            clients_max=clients_max,
        )

    def run(self) -> None:
        """Run generated scenarios, or replay the one given in ``options``.

        Raises:
            PromiseBroken: A property was violated. The message is the failure report.
            ProvedNothing: No property was violated, but coverage was too low for a conclusion.
        """
        __tracebackhide__ = True
        with properties.described_by(self._describe):
            self._run()

    def _run(self) -> None:
        __tracebackhide__ = True
        address = self._address()
        if self._watches and not isinstance(self._machine(), Watchable):
            raise TypeError(f"{self.name} has no watch method, but watches were given")

        stages = self._stages(address)
        if self.options.replay:
            self._replay(stages, address)
            return
        name = f"{self.options.test or self._machine.__module__} {self.name}"
        found, self.tally = search(
            name,
            self._strategy,
            self._sources,
            stages,
            resumed_anywhere,
            self._examples,
            self.options,
        )
        if found is not None:
            self._blame(found.run, address)
            raise self._broken(found.run, _how_found(found))
        lacking = failure_text.shortfalls(self.tally, asks=self._asks, faults=bool(self._faults))
        if lacking:
            raise ProvedNothing(failure_text.tell_nothing(self.name, lacking, self.tally))

    def _address(self) -> other_processes.Address | None:
        if not self._elsewhere:
            return None
        address = other_processes.address_of(self._machine)
        try:
            other_processes.check_everywhere(address, ())  # verify that subprocesses can load it
        except properties.Broken:
            pass  # it loads; the stages will find and report the difference
        return address

    def _stages(self, address: other_processes.Address | None) -> list[Stage]:
        judged = HistoryCheck(self._machine, self._invariant)
        on_cluster = partial(run_scenario, factory=self._machine, invariant=self._invariant)
        alone = partial(run_alone, factory=self._machine, address=address)
        determinism = DeterminismCheck(self._machine)
        return [
            Stage(_as_drawn, determinism.before(judged.run)),
            Stage(resumed_half_way, determinism.before(on_cluster)),
            Stage(without_cluster, determinism.before(alone)),
            Stage(_as_drawn, judged.judge),
        ]

    def _blame(self, run: Run, address: other_processes.Address | None) -> None:
        """Add to the report which environment setting causes a cross-process difference."""
        if run.promise == properties.SAME_EVERYWHERE and address is not None:
            blamed = other_processes.blame(address, *asked_of(run.scenario))
            run.text += f"; the two processes differ in {blamed}"

    def _replay(self, stages: Sequence[Stage], address: other_processes.Address | None) -> None:
        __tracebackhide__ = True
        scenario = read_scenario(self.options.replay)
        runs = []
        for stage in stages:
            runs.append(stage.try_out(scenario))
            if runs[-1].promise:
                self._blame(runs[-1], address)
                raise self._broken(runs[-1], "")
        self.tally = runs[0].tally
        sys.stdout.write(failure_text.tell_kept(self.name, runs[0]) + "\n")

    def _broken(self, run: Run, how_found: str) -> PromiseBroken:
        # pytest sets this variable to the current test ID, followed by the phase.
        current = os.environ.get("PYTEST_CURRENT_TEST", "TEST").rpartition(" (")[0]
        test = self.options.test or current or "TEST"
        replay = f"pytest {shlex.quote(test)} --paxos-replay {run.scenario.token()}"
        parts = [failure_text.tell(self.name, run, replay)]
        if self.options.report is not None:
            from jepsen_like.harness import reporting

            title = self.options.test or self.name
            files = reporting.write(
                self.options.report, title, run, replay, self._machine, self._invariant
            )
            parts.append(f"Report: {files[0]}\nScenario: {files[1]}")
        if how_found:
            parts.append(how_found)
        return PromiseBroken("\n\n".join(parts), run)


def _as_drawn(scenario: Scenario) -> Scenario:
    return scenario


def _how_found(found: Found) -> str:
    return f"(found in {found.tried} runs, shrunk in {found.shrunk} more)"
