"""The subject of a cluster test: the user's state machine, and what is required of it."""

from __future__ import annotations

from dataclasses import dataclass

from jepsen_like.harness.invariant import Invariant
from jepsen_like.harness.machine_calls import Factory
from jepsen_like.harness.step_check import StepCheck


@dataclass(frozen=True, slots=True)
class MachineUnderTest:
    """A state machine under test.

    Attributes:
        factory: Creates the state machine.
        invariant: The user's invariant, checked on every node after every change of the state.
        fail_on_exception: Whether an exception other than ``CommandFailed`` is a violation.
        upgrade_from: Creates the previous release, which nodes run until their ``Upgrade`` step.
        step_checks: The user's checks of the state before and after each change.
    """

    factory: Factory
    invariant: Invariant | None = None
    fail_on_exception: bool = False
    upgrade_from: Factory | None = None
    step_checks: tuple[StepCheck, ...] = ()
