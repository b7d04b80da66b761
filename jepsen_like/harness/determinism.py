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
from jepsen_like.harness.machine_calls import Answer, Factory, call, state_of
from jepsen_like.harness.properties import Asked, Broken, beside
from jepsen_like.harness.run import Line, Run
from jepsen_like.harness.scenario import Ask, Scenario
from jepsen_like.harness.shared_state import SharedState, kept_by_both
from paxos.core.state_machine import Stamp, StateMachine
from paxos.testing.state_machine_suite import stamp_for, stamps

_FIX_HINT = "; create it per instance in __init__"


ROUNDS = 30
"""The number of repetitions used to catch intermittent nondeterminism."""


class DeterminismCheck:
    """Checks a state machine for nondeterminism and shared state, without a cluster.

    Args:
        factory: Creates the state machine.
    """

    def __init__(self, factory: Factory) -> None:
        self._factory = factory
        self._outside = SharedState(factory())
        self._sound: list[Ask] | None = None  # the last commands that passed

    def before(self, run: Callable[[Scenario], Run]) -> Callable[[Scenario], Run]:
        """Wrap the function ``run``: check determinism first, and again after any violation.

        The first check may miss intermittent nondeterminism, which can then show up as a violation
        of any other property.
        """

        def run_both(scenario: Scenario) -> Run:
            if asks_of(scenario) != self._sound:
                first = self.run(scenario)
                if first.promise:
                    return first
                self._sound = asks_of(scenario)
            found = run(scenario)
            again = self.run(scenario, ROUNDS) if found.promise else found
            return again if again.promise else found

        return run_both

    def run(self, scenario: Scenario, rounds: int = 1) -> Run:
        """Apply the commands of a scenario until one violates a property.

        Args:
            scenario: The scenario. Only its commands are used.
            rounds: The maximum number of repetitions. Commands that use ``random`` are always
                repeated up to ``ROUNDS`` times.
        """
        for number in range(ROUNDS):
            run, draws = self._run_once(scenario, number)
            if run.promise or (number + 1 >= rounds and not draws):
                break
        return run

    def _run_once(self, scenario: Scenario, round_: int) -> tuple[Run, bool]:
        """Return the run, and whether the state machine used ``random``."""
        asks = asks_of(scenario)
        run = Run(scenario, [Line(0, 0.0, "machine", "two state machines are created")])
        seeder = _Seeder(round_)
        with seeder:
            try:
                pair = _Pair(self._factory, self._outside, seeder)
                for number, (ask, at) in enumerate(zip(asks, stamps(), strict=False), 1):
                    text = f"two machines in the same state apply {Asked(ask.command)}"
                    run.lines.append(Line(number, 0.0, "machine", text))
                    pair.run(ask.command, at, run.lines[-1].results)
            except Broken as broken:
                run.promise, run.text = broken.promise, broken.text
                run.scenario = Scenario(1, 1, tuple(asks[: len(run.lines) - 1]))
                run.lines[-1].wrong = True
        return run, seeder.drawn


def asks_of(scenario: Scenario) -> list[Ask]:
    """Return the commands of a scenario, all assigned to client 1."""
    return [Ask(1, step.command) for step in scenario.steps if isinstance(step, Ask)]


class _Seeder:
    """Seeds the ``random`` module differently for each state machine, but reproducibly.

    A state machine that uses ``random`` therefore diverges, and does so again on replay.

    Args:
        round_: Selects the sequence of seeds.
    """

    def __init__(self, round_: int) -> None:
        self.drawn = False
        self._next = round_ << 32
        self._dealt: object = None

    def __enter__(self) -> None:
        self._before = random.getstate()

    def __exit__(self, *_: object) -> None:
        random.setstate(self._before)

    def reseed(self) -> None:
        """Reseed ``random`` with a new seed."""
        self.look()
        self._next += 1
        random.seed(self._next)
        self._dealt = random.getstate()

    def look(self) -> None:
        """Record whether ``random`` was used since it was last seeded."""
        self.drawn |= self._dealt is not None and random.getstate() != self._dealt


class _Pair:
    """Two state machines in the same state."""

    def __init__(self, factory: Factory, outside: SharedState, seeder: _Seeder) -> None:
        self._seeder = seeder
        seeder.reseed()
        self._one = factory()
        seeder.reseed()
        self._other = factory()
        self._outside = outside
        self._state = state_of(self._other)
        self._compare_states("two fresh state machines have")

    def run(self, command: bytes, at: Stamp, results: list[str]) -> None:
        """Apply a command to both state machines.

        Raises:
            Broken: They share state, or their results or snapshots differ.
        """
        self._seeder.reseed()
        first = _apply(self._one, command, at, results)
        self._see_other_unchanged(command)
        self._seeder.reseed()
        second = _apply(self._other, command, at, results)
        self._seeder.look()
        self._state = state_of(self._other)
        what = f"apply is not deterministic: on the same state {Asked(command)}"
        if first != second:
            text = f"{what} returned {first or None} and then {second or None}"
            changed = self._outside.changed()
            if changed:
                text = f"{text}. It changed {changed}, which all machines share{_FIX_HINT}"
                raise Broken(properties.STATE_OF_ITS_OWN, text)
            raise Broken(properties.DETERMINISTIC, text)
        self._compare_states(f"{what} led to")

    def _see_other_unchanged(self, command: bytes) -> None:
        before, after = self._state, state_of(self._other)
        if before == after:
            return
        self._compare_readings(after)
        shared = self._outside.changed() or kept_by_both(self._one, self._other)
        one, two = beside(before, after)
        text = (
            f"{Asked(command)} changed a machine that did not run it: its snapshot went from {one}"
            f" to {two}. They share {shared or 'some external state'}{_FIX_HINT}"
        )
        raise Broken(properties.STATE_OF_ITS_OWN, text)

    def _compare_states(self, what: str) -> None:
        state = state_of(self._one)
        if state != self._state:
            self._compare_readings(self._state)
            one, two = beside(state, self._state)
            text = f"{what} different snapshots, {one} and {two}"
            raise Broken(properties.DETERMINISTIC, text)

    def _compare_readings(self, state: bytes) -> None:
        """Check that a second snapshot of the unchanged state machine still equals ``state``."""
        again = state_of(self._other)
        if again != state:
            one, two = beside(state, again)
            text = (
                f"snapshot is not deterministic: for the same state it returned {one}, then {two}"
            )
            raise Broken(properties.DETERMINISTIC, text)


def _apply(machine: StateMachine, command: bytes, at: Stamp, results: list[str]) -> Answer | None:
    answer = call(machine.apply, command, stamp_for(machine, at))
    results.append(str(answer))
    return answer
