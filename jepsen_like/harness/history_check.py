"""A second linearizability check of a run, using the general history checker.

``log_check`` has already verified every response against the decided log. This check uses only the
client-visible history and separate code, so a bug in either checker shows up as a disagreement.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.checkers.linearizability import Budget, Result, check
from jepsen_like.checkers.state_machines import ORIGIN, StateMachineModel, Verb
from jepsen_like.harness import properties
from jepsen_like.harness.log_entries import Command, Logged
from jepsen_like.harness.machine_calls import Factory, snapshot_bytes
from jepsen_like.harness.run import APPLY, QUERY, Run
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import Scenario
from jepsen_like.harness.subject import MachineUnderTest
from jepsen_like.history import Entry
from paxos.testing.state_machine_suite import at_newest, stamp_for

CHECK_BUDGET = Budget(seconds=1.0)
"""The time limit of the history check.

Histories are short, so the limit is rarely reached. If it is, only ``log_check`` decides.
"""


def check_history(history: Sequence[Entry], factory: Factory) -> Result:
    """Check a history for linearizability against the user's state machine.

    Args:
        history: Entries whose values are bytes decoded as Latin-1. Only commands and linearizable
            reads are checked.
        factory: Creates the state machine, whose results must not depend on the ``Stamp``.
    """
    operation_mappings = {
        APPLY: Verb(_encode, _decode),
        QUERY: Verb(_encode, _decode, is_query=True),
    }
    model = StateMachineModel(factory, operation_mappings, stamp=stamp_for(factory(), ORIGIN))
    return check([entry for entry in history if entry.f in operation_mappings], model, CHECK_BUDGET)


def ignores_stamps(log: Sequence[Logged], factory: Factory) -> bool:
    """Return whether the log gives the same results and states with a constant ``Stamp``.

    A history does not record stamps (the time and slot of each command) or timers. It can
    therefore be checked only if the state machine does not depend on them.
    """
    machine = factory()
    at = stamp_for(machine, ORIGIN)
    for record in log:
        entry = record.entry
        if isinstance(entry, Command) and entry._replace(at=at).run(machine) != record.answer:
            return False
        if snapshot_bytes(machine) != record.state:
            return False
    return True


class HistoryCheck:
    """Runs scenarios, and checks their histories in a separate stage.

    The checker backtracks by restoring snapshots, so its stage runs after snapshots are verified.
    """

    def __init__(self, subject: MachineUnderTest) -> None:
        self._machine_under_test = subject
        self._last_run: Run | None = None

    def run(self, scenario: Scenario) -> Run:
        """Run a scenario, and cache the run for ``check_history``."""
        self._last_run = run_scenario(scenario, self._machine_under_test)
        return self._last_run

    def check_history(self, scenario: Scenario) -> Run:
        """Check the history of a scenario, reusing the cached run if possible."""
        run = self._last_run
        if run is None or run.scenario != scenario:
            run = self.run(scenario)
        factory = at_newest(self._machine_under_test.factory)
        # The checker has one model, so only ``log_check`` covers a history of two releases.
        if not run.promise and not scenario.upgrades and ignores_stamps(run.log, factory):
            result = check_history(run.history, factory)
            if result.verdict == "no":
                run.promise, run.text = properties.LINEARIZABLE, result.reason
                run.lines[-1].wrong = True
        return run


def _encode(text: str) -> bytes:
    return text.encode("latin-1")


def _decode(data: bytes) -> str:
    return data.decode("latin-1")
