"""The task log's two replicated clocks: elapsed time and calendar (wall-clock) time.

Leases and backoffs are measured in elapsed time, so changing a wall clock cannot make them expire
early or late. The same holds for a start time or deadline that is given relative to the task's
submission. A start time or deadline that is given as a date is measured in calendar time. It takes
effect with the first command whose calendar time is at or after that date.

A task's past timestamps are stored as elapsed time too. ``TaskClock.with_calendar_times`` converts
them to calendar time for clients, using a short history of calendar jumps. A jump is a change in
the offset between the two clocks, for example after the wall clocks are corrected.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import NamedTuple

from paxos.core.state_machine import Stamp
from statemachines.task_log.format import (
    COUNT_MAX,
    DONE,
    READY,
    WAITING,
    Task,
    TaskSpec,
    clamp_estimate,
)

CLOCK_JUMPS_MAX = 1000
"""The number of calendar jumps to retain. Older times are converted with the oldest offset."""


class ClockReading(NamedTuple):
    """The time during one command, in microseconds.

    Attributes:
        now: The elapsed time.
        offset: Calendar time minus elapsed time.
        has_calendar: Whether the log has a separate calendar time. If not, the two clocks are
            equal.
    """

    now: int
    offset: int
    has_calendar: bool


class TaskClock:
    """The clocks of one task log. This is replicated state.

    Attributes:
        now: The elapsed time of the current command.
        calendar_now: The calendar time of the current command.
        has_calendar: Whether the log has a separate calendar time. If not, the two clocks are
            equal.
        offset_history: The history of the offset ``offset`` (calendar time minus elapsed time), as
            sorted (elapsed time, offset) pairs. The first pair has elapsed time 0.
    """

    def __init__(self) -> None:
        self.now = 0
        self.calendar_now = 0
        self.has_calendar = False
        self.offset_history: list[tuple[int, int]] = [(0, 0)]

    # --- setting the time -------------------------------------------------------------------------

    @property
    def offset(self) -> int:
        """Calendar time minus elapsed time."""
        return self.calendar_now - self.now

    def advance(self, at: Stamp) -> ClockReading:
        """Set the clocks to a command's timestamp, and return the previous reading."""
        previous = ClockReading(self.now, self.offset, self.has_calendar)
        self.set_time(
            ClockReading(at.time, at.calendar - at.time, self.has_calendar or at.has_calendar)
        )
        return previous

    def set_time(self, reading: ClockReading) -> None:
        """Set the clocks to a reading. This also rolls them back after a failed command."""
        self.now, offset, self.has_calendar = reading
        self.calendar_now = self.now + offset

    def record_jump(self) -> None:
        """Record any calendar jump, once the current command has succeeded."""
        since, offset = self.offset_history[-1]
        if offset == self.offset:
            return
        if since == self.now:
            del self.offset_history[-1]
        self.offset_history.append((self.now, self.offset))
        if len(self.offset_history) > CLOCK_JUMPS_MAX:
            del self.offset_history[0]
        self.offset_history[0] = (0, self.offset_history[0][1])

    # --- deadlines and start times ----------------------------------------------------------------

    def is_past_deadline(self, task: Task) -> bool:
        """Return whether a task's deadline has passed, regardless of its state."""
        deadline = task.spec.deadline
        if deadline < 0:
            return task.submitted - deadline <= self.now
        return 0 < deadline <= self.calendar_now

    def start_time(self, task: Task) -> int:
        """Return the earliest time at which a task may become ready, or 0 if that has passed."""
        start = task.spec.not_before
        if start < 0:
            start = task.submitted - start
            return start if start > self.now else 0
        return start if start > self.calendar_now else 0

    def is_wait_over(self, task: Task) -> bool:
        """Return whether a WAITING task's wait is over."""
        return task.until <= (self.calendar_now if waits_for_date(task) else self.now)

    # --- conversion to calendar time --------------------------------------------------------------

    def to_calendar_time(self, time: int) -> int:
        """Convert an elapsed time to calendar time. Future times use the current offset."""
        if time >= self.now:
            return time + self.offset
        return (
            time + self.offset_history[bisect_right(self.offset_history, (time, COUNT_MAX)) - 1][1]
        )

    def resolve_date(self, timestamp: int, submitted_at: int) -> int:
        """Convert a ``not_before`` or ``deadline`` to a date. 0 stays 0."""
        return (
            timestamp
            if timestamp >= 0
            else clamp_estimate(self.to_calendar_time(submitted_at) - timestamp)
        )

    def spec(self, task: Task) -> TaskSpec:
        """Return a task's spec with its durations converted to dates."""
        spec, submitted_at = task.spec, task.submitted
        if spec.not_before >= 0 and spec.deadline >= 0:
            return spec
        return spec._replace(
            not_before=self.resolve_date(spec.not_before, submitted_at),
            deadline=self.resolve_date(spec.deadline, submitted_at),
        )

    def with_calendar_times(self, task: Task) -> Task:
        """Return a task as clients see it, with all times converted to calendar time."""
        if not self.has_calendar:
            return task
        until = 0 if task.state == READY else task.until
        return task._replace(
            spec=self.spec(task),
            submitted=self.to_calendar_time(task.submitted),
            changed=self.to_calendar_time(task.changed),
            until=until if not until or waits_for_date(task) else until + self.offset,
        )


def waits_for_date(task: Task) -> bool:
    """Return whether a task is waiting for a date, as opposed to a backoff or other duration.

    A deferred first attempt also has ``attempt`` 0, but it waits for another time.
    """
    return task.state == WAITING and task.attempt == 0 and task.until == task.spec.not_before


def next_timer_time(task: Task) -> int:
    """Return the elapsed time at which a task's next timer fires, or 0 if it has none."""
    until = 0 if waits_for_date(task) else task.until
    if task.state < DONE and task.spec.deadline < 0:
        deadline = task.submitted - task.spec.deadline
        return min(until, deadline) if until else deadline
    return until


def next_timer_date(task: Task) -> int:
    """Return the next date at which a task changes state, or 0 if there is none."""
    until = task.until if waits_for_date(task) else 0
    deadline = max(0, task.spec.deadline) if task.state < DONE else 0
    return min(until, deadline) if until and deadline else until or deadline
