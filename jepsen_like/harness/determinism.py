"""Determinism check: the same command on the same state must have the same effect.

Each command is applied to two new instances of the state machine, one after the other. While the
first instance applies the command, the second must not change; otherwise the two share state. The
second instance must then return the same result as the first; otherwise ``apply`` depends on more
than its arguments. This check runs first, because the other checks assume determinism and would
report the wrong cause.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from jepsen_like.harness import properties
from jepsen_like.harness.machine_calls import Answer, Factory, call, snapshot_bytes
from jepsen_like.harness.properties import PropertyViolation, RequestText, diff_snapshots
from jepsen_like.harness.run import Line, Run
from jepsen_like.harness.scenario import Ask, Scenario
from jepsen_like.harness.shared_state import SharedStateDetector, find_shared_attribute
from jepsen_like.harness.value_reuse import ValuePool
from paxos.core.state_machine import Stamp, StateMachine
from paxos.testing.state_machine_suite import stamp_for, stamps

_FIX_HINT = "; create it per instance in __init__"


REPETITIONS_MAX = 30
"""The number of repetitions used to catch intermittent nondeterminism."""


class DeterminismCheck:
    """Checks a state machine for nondeterminism and shared state, without a cluster.

    Args:
        factory: Creates the state machine.
    """

    def __init__(self, factory: Factory) -> None:
        self._factory = factory
        self._shared_state = SharedStateDetector(factory())
        self._verified_commands: list[Ask] | None = None  # the last commands that passed

    def wrap(self, run: Callable[[Scenario], Run]) -> Callable[[Scenario], Run]:
        """Wrap the function ``run``: check determinism first, and again after any violation.

        The first check may miss intermittent nondeterminism, which can then show up as a violation
        of any other property.
        """

        def run_with_check(scenario: Scenario) -> Run:
            if command_steps(scenario) != self._verified_commands:
                first = self.run(scenario)
                if first.promise:
                    return first
                self._verified_commands = command_steps(scenario)
            found = run(scenario)
            repeated_snapshot = self.run(scenario, REPETITIONS_MAX) if found.promise else found
            return repeated_snapshot if repeated_snapshot.promise else found

        return run_with_check

    def run(self, scenario: Scenario, rounds: int = 1) -> Run:
        """Apply the commands of a scenario until one violates a property.

        Args:
            scenario: The scenario. Only its commands are used.
            rounds: The maximum number of repetitions. Commands that use ``random`` are always
                repeated up to ``REPETITIONS_MAX`` times.
        """
        for number in range(REPETITIONS_MAX):
            run, uses_random = self._run_once(scenario, number)
            if run.promise or (number + 1 >= rounds and not uses_random):
                break
        return run

    def _run_once(self, scenario: Scenario, round_: int) -> tuple[Run, bool]:
        """Return the run, and whether the state machine used ``random``."""
        commands = command_steps(scenario)
        run = Run(scenario, [Line(0, 0.0, "machine", "two state machines are created")])
        seeder = _RandomSeeder(round_)
        with seeder:
            try:
                pair = _MachinePair(self._factory, self._shared_state, seeder)
                for number, (step, at) in enumerate(zip(commands, stamps(), strict=False), 1):
                    command = pair.values.fill(step.command, step.reuse_seed)
                    text = f"two machines in the same state apply {RequestText(command)}"
                    run.lines.append(Line(number, 0.0, "machine", text))
                    answer = pair.run(command, at, run.lines[-1].results)
                    if answer is not None and not answer.failed:
                        pair.values.record(command, step.reuse_seed, answer.data)
            except PropertyViolation as violation:
                run.promise, run.text = violation.property_name, violation.text
                run.scenario = Scenario(1, 1, tuple(commands[: len(run.lines) - 1]))
                run.lines[-1].wrong = True
        return run, seeder.was_used


def command_steps(scenario: Scenario) -> list[Ask]:
    """Return the commands of a scenario, all assigned to client 1."""
    commands = (step for step in scenario.steps if isinstance(step, Ask))
    return [Ask(1, step.command, reuse_seed=step.reuse_seed) for step in commands]


class _RandomSeeder:
    """Seeds the ``random`` module differently for each state machine, but reproducibly.

    A state machine that uses ``random`` therefore diverges, and does so again on replay.

    Args:
        round_: Selects the sequence of seeds.
    """

    def __init__(self, round_: int) -> None:
        self.was_used = False
        self._next_seed = round_ << 32
        self._seeded_state: object = None

    def __enter__(self) -> None:
        self._saved_state = random.getstate()

    def __exit__(self, *_: object) -> None:
        random.setstate(self._saved_state)

    def reseed(self) -> None:
        """Reseed ``random`` with a new seed."""
        self.detect_random_use()
        self._next_seed += 1
        random.seed(self._next_seed)
        self._seeded_state = random.getstate()

    def detect_random_use(self) -> None:
        """Record whether ``random`` was used since it was last seeded."""
        self.was_used |= self._seeded_state is not None and random.getstate() != self._seeded_state


class _MachinePair:
    """Two state machines in the same state."""

    def __init__(
        self, factory: Factory, shared_state: SharedStateDetector, seeder: _RandomSeeder
    ) -> None:
        self._seeder = seeder
        seeder.reseed()
        self._first_machine = factory()
        seeder.reseed()
        self._second_machine = factory()
        self.values = ValuePool([self._first_machine])
        self._shared_state = shared_state
        self._state = snapshot_bytes(self._second_machine)
        self._compare_states("two fresh state machines have")

    def run(self, command: bytes, at: Stamp, results: list[str]) -> Answer | None:
        """Apply a command to both state machines, and return its result.

        Raises:
            PropertyViolation: They share state, or their results or snapshots differ.
        """
        self._seeder.reseed()
        first = _apply(self._first_machine, command, at, results)
        self._check_isolation(command)
        self._seeder.reseed()
        second = _apply(self._second_machine, command, at, results)
        self._seeder.detect_random_use()
        self._state = snapshot_bytes(self._second_machine)
        what = f"apply is not deterministic: on the same state {RequestText(command)}"
        if first != second:
            text = f"{what} returned {first or None} and then {second or None}"
            changed = self._shared_state.find_change()
            if changed:
                text = f"{text}. It changed {changed}, which all machines share{_FIX_HINT}"
                raise PropertyViolation(properties.NO_SHARED_STATE, text)
            raise PropertyViolation(properties.DETERMINISTIC, text)
        self._compare_states(f"{what} led to")
        return first

    def _check_isolation(self, command: bytes) -> None:
        before, after = self._state, snapshot_bytes(self._second_machine)
        if before == after:
            return
        self._check_snapshot_stable(after)
        shared = self._shared_state.find_change() or find_shared_attribute(
            self._first_machine, self._second_machine
        )
        first_diff, second_diff = diff_snapshots(before, after)
        text = (
            f"{RequestText(command)} changed a machine that did not run it: its snapshot went"
            f" from {first_diff}"
            f" to {second_diff}. They share {shared or 'some external state'}{_FIX_HINT}"
        )
        raise PropertyViolation(properties.NO_SHARED_STATE, text)

    def _compare_states(self, what: str) -> None:
        state = snapshot_bytes(self._first_machine)
        if state != self._state:
            self._check_snapshot_stable(self._state)
            first_diff, second_diff = diff_snapshots(state, self._state)
            text = f"{what} different snapshots, {first_diff} and {second_diff}"
            raise PropertyViolation(properties.DETERMINISTIC, text)

    def _check_snapshot_stable(self, state: bytes) -> None:
        """Check that a second snapshot of the unchanged state machine still equals ``state``."""
        repeated_snapshot = snapshot_bytes(self._second_machine)
        if repeated_snapshot != state:
            first_diff, second_diff = diff_snapshots(state, repeated_snapshot)
            text = (
                "snapshot is not deterministic: for the same state it returned"
                f" {first_diff}, then {second_diff}"
            )
            raise PropertyViolation(properties.DETERMINISTIC, text)


def _apply(machine: StateMachine, command: bytes, at: Stamp, results: list[str]) -> Answer | None:
    response = call(machine.apply, command, stamp_for(machine, at))
    results.append(str(response))
    return response
