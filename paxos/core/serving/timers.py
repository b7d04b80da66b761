"""The timers of the state machines, and the backoff of a timer that fails.

Every replica calls ``pass_time`` before each batch whose time has reached ``due``, whether or not
the previous call failed. That rule is replicated. The backoff is not: it only delays the empty
batches that a leader proposes for a timer, so replicas need not agree on it.

A state machine that derives ``due`` from a date sets ``has_calendar_timers``. While it has a timer,
``pass_time`` is also called whenever the calendar jumps, for example after an outage.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from paxos.core.machine_hooks import read_hook
from paxos.core.serving.hooks import raise_if_fatal, validate_due_time
from paxos.core.state_machine import Stamp, StateMachine, Timed

BACKOFF_MAX_US = 10_000_000
"""The longest wait between two batches that are proposed for a failing timer."""

TIMER_ADVANCE_MIN_US = 100_000
"""A timer that is still due has not failed if it advanced this far, a default heartbeat interval.

For example, a periodic timer may advance by one period per call after an outage.
"""


class _TimerFailure(NamedTuple):
    """The replicated times of the first and last consecutive failure, and the last one's cause."""

    first: int
    last: int
    reason: str


class TimerScheduler:
    """Calls ``due`` and ``pass_time``, and contains their failures.

    Args:
        machines: State machines by name.
        on_error: Called with the name of a state machine and its exception.

    Attributes:
        machines: The state machines that have timers.
    """

    def __init__(
        self, machines: Mapping[str, StateMachine], on_error: Callable[[str, BaseException], None]
    ) -> None:
        self.machines = {n: m for n, m in machines.items() if isinstance(m, Timed)}
        self._on_error = on_error
        self._failures: dict[str, _TimerFailure] = {}
        self._due_hook_errors: dict[str, str] = {}  # why the last call of ``due`` failed

    def fire(
        self, time: int, stamp: Callable[[int, str], Stamp], calendar_jumped: bool = False
    ) -> None:
        """Fire the timers that are due at ``time``. ``stamp`` takes a position and a machine."""
        for name, machine in self.machines.items():
            hook = "due"
            try:
                if (due := machine.due()) is not None:
                    due = validate_due_time(due)
                is_due_time_stale = calendar_jumped and read_hook(machine, "has_calendar_timers")
                if due is None or (due > time and not is_due_time_stale):
                    if self._failures:
                        self._failures.pop(name, None)
                    continue
                hook = "pass_time"
                machine.pass_time(stamp(0, name)._for_purpose(f"timer of {name}"))
            except BaseException as error:  # noqa: BLE001 - it fails identically on every replica
                raise_if_fatal(error)
                self._on_error(name, error)
                self._record_failure(name, time, f"{hook}() raised {type(error).__name__}")
                continue
            next_due = self._get_due_time(name)
            if next_due is not None and next_due <= time and next_due < due + TIMER_ADVANCE_MIN_US:
                self._record_failure(name, time, "pass_time() left due() in the past")
            else:
                self._failures.pop(name, None)

    def _record_failure(self, name: str, time: int, reason: str) -> None:
        previous = self._failures.get(name)
        self._failures[name] = _TimerFailure(
            time if previous is None else previous.first, time, reason
        )

    def _get_due_time(self, name: str) -> int | None:
        try:
            due = validate_due_time(self.machines[name].due())
        except BaseException as error:  # noqa: BLE001 - logged, and shown in the status
            raise_if_fatal(error)
            if name not in self._due_hook_errors:
                self._on_error(name, error)
            self._due_hook_errors[name] = f"due() failed with {type(error).__name__}"
            return None
        self._due_hook_errors.pop(name, None)
        return due

    def next_batch_at(self) -> int | None:
        """Return the replicated time at which a timer needs a batch, or None.

        A failing timer waits as long as it has been failing, so the interval doubles.
        """
        times = []
        for name in self.machines:
            due, failure = self._get_due_time(name), self._failures.get(name)
            if failure is not None and due is not None and due <= failure.last:
                times.append(failure.last + min(failure.last - failure.first, BACKOFF_MAX_US))
                continue
            self._failures.pop(name, None)  # a command has replaced the timer
            if due is not None:
                times.append(due)
        return min(times, default=None)

    def errors(self) -> dict[str, str]:
        """Return why each failing timer fails. The texts contain no stored data."""
        self.next_batch_at()  # a command may have broken or repaired a timer since it last fired
        return {
            name: failure.reason for name, failure in self._failures.items()
        } | self._due_hook_errors
