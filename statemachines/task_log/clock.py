"""The two clocks of the task log: elapsed time, and the calendar.

It owns which of a task's times runs on which clock. Leases, backoffs, and times that were given as
durations from the submission run on elapsed time: nothing that is done to anybody's clock ends one
early or late. Dates run on the calendar, and count from the first command that finds them reached.
What is kept of a task's past is elapsed time as well; whoever asks is told what the calendar showed
then (``tell``), for which the few moments are kept at which the calendar jumped.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import NamedTuple

from paxos.core.state_machine import Stamp
from statemachines.task_log.format import COUNT_MAX, DONE, WAITING, Task, TaskSpec, tellable

JUMPS_MAX = 1000
"""Jumps of the calendar that are kept; before the oldest, it is taken for what it was then."""


class Reading(NamedTuple):
    """What the clocks show during one command, microseconds.

    Attributes:
        now: Elapsed time.
        lead: What the calendar shows beyond that.
        dated: Whether the log has a calendar of its own; else both are one clock.
    """

    now: int
    lead: int
    dated: bool


class TaskClock:
    """The clocks of one task log. Replicated.

    Attributes:
        now: Elapsed time of the present command.
        today: What the calendar shows during it.
        dated: See ``Reading``.
        jumps: From which elapsed time on the calendar led by how much, in order; the first from 0.
    """

    def __init__(self) -> None:
        self.now = 0
        self.today = 0
        self.dated = False
        self.jumps: list[tuple[int, int]] = [(0, 0)]

    # --- reading and keeping ----------------------------------------------------------------------

    @property
    def lead(self) -> int:
        """What the calendar shows beyond elapsed time."""
        return self.today - self.now

    def read(self, at: Stamp) -> Reading:
        """Show the time of a command; return what was shown before."""
        before = Reading(self.now, self.lead, self.dated)
        self.show(Reading(at.time, at.calendar - at.time, self.dated or at.has_calendar))
        return before

    def show(self, reading: Reading) -> None:
        """Show a time: after a command that failed, the one before it."""
        self.now, lead, self.dated = reading
        self.today = self.now + lead

    def keep(self) -> None:
        """Remember the present command's time: it changes something."""
        since, lead = self.jumps[-1]
        if lead == self.lead:
            return
        if since == self.now:
            del self.jumps[-1]
        self.jumps.append((self.now, self.lead))
        if len(self.jumps) > JUMPS_MAX:
            del self.jumps[0]
        self.jumps[0] = (0, self.jumps[0][1])

    # --- when -------------------------------------------------------------------------------------

    def is_late(self, task: Task) -> bool:
        """Whether a task's deadline has passed, whatever became of it."""
        deadline = task.spec.deadline
        if deadline < 0:
            return task.submitted - deadline <= self.now
        return 0 < deadline <= self.today

    def begins(self, task: Task) -> int:
        """Return until when a task must wait before it is ready for the first time; 0: it is."""
        begin = task.spec.not_before
        if begin < 0:
            begin = task.submitted - begin
            return begin if begin > self.now else 0
        return begin if begin > self.today else 0

    def has_waited(self, task: Task) -> bool:
        """Whether what a WAITING task waits for has come."""
        return task.until <= (self.today if waits_for_date(task) else self.now)

    # --- what is told -----------------------------------------------------------------------------

    def shown(self, time: int) -> int:
        """Return what the calendar showed at an elapsed time, or will show as far as is known."""
        if time >= self.now:
            return time + self.lead
        return time + self.jumps[bisect_right(self.jumps, (time, COUNT_MAX)) - 1][1]

    def date(self, moment: int, submitted: int) -> int:
        """Return the date of a ``not_before`` or ``deadline``; 0 stays 0."""
        return moment if moment >= 0 else tellable(self.shown(submitted) - moment)

    def spec(self, task: Task) -> TaskSpec:
        """Return a task as submitted, with dates in place of durations."""
        spec, submitted = task.spec, task.submitted
        if spec.not_before >= 0 and spec.deadline >= 0:
            return spec
        return spec._replace(
            not_before=self.date(spec.not_before, submitted),
            deadline=self.date(spec.deadline, submitted),
        )

    def tell(self, task: Task) -> Task:
        """Return a task as clients are told of it: with all its times by the calendar."""
        if not self.dated:
            return task
        until = task.until
        return task._replace(
            spec=self.spec(task),
            submitted=self.shown(task.submitted),
            changed=self.shown(task.changed),
            until=until if not until or waits_for_date(task) else until + self.lead,
        )


def waits_for_date(task: Task) -> bool:
    """Whether a task waits for a date, and not for the end of a backoff or another duration."""
    return task.state == WAITING and task.attempt == 0 and task.spec.not_before > 0


def timer_of(task: Task) -> int:
    """Return the elapsed time at which time alone will change a task; 0: never."""
    until = 0 if waits_for_date(task) else task.until
    if task.state < DONE and task.spec.deadline < 0:
        deadline = task.submitted - task.spec.deadline
        return min(until, deadline) if until else deadline
    return until


def date_of(task: Task) -> int:
    """Return the date at which time alone will change a task; 0: never."""
    until = task.until if waits_for_date(task) else 0
    deadline = max(0, task.spec.deadline) if task.state < DONE else 0
    return min(until, deadline) if until and deadline else until or deadline
