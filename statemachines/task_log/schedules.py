"""The table of schedules, which turns each due occurrence into one task.

A schedule advances in the same step that creates the task, and never moves back. No failover,
restart or clock correction can therefore repeat an occurrence.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final

from statemachines.common.key_index import KeyIndex
from statemachines.task_log.clock import TaskClock
from statemachines.task_log.format import DONE, MICRO, Schedule, ScheduleSpec, TaskSpec
from statemachines.task_log.recurrence import TIME_MAX_US, latest_occurrence, next_occurrence
from statemachines.task_log.store import TaskStore

MISFIRE_GRACE_US: Final = 10 * MICRO
"""How late an occurrence may be under ``missed="skip"``. A failover takes less time."""

RETRY_INTERVAL_US: Final = MICRO // 2
"""How often a postponed occurrence is tried again."""


class ScheduleTable:
    """All schedules.

    Attributes:
        by_name: The schedules. Read-only.
    """

    def __init__(self, store: TaskStore, clock: TaskClock) -> None:
        self._store = store
        self._clock = clock
        self.by_name: dict[str, Schedule] = {}
        self._due_index: KeyIndex[tuple[int, str]] = KeyIndex()

    def upsert(self, spec: ScheduleSpec) -> Schedule:
        """Create or update a schedule. If its times are unchanged, it keeps its position."""
        old = self.by_name.get(spec.task.id)
        if old is not None and old.spec.when == spec.when:
            return self.put(old._replace(spec=spec))
        last = 0 if old is None else old.last
        first = next_occurrence(spec.when, max(last, self._clock.calendar_now))
        return self.put(Schedule(spec, first, first, last))

    def put(self, schedule: Schedule) -> Schedule:
        """Store a schedule, and return it."""
        name = schedule.spec.task.id
        self.remove(name)
        self.by_name[name] = schedule
        self._due_index.add((schedule.due, name))
        return schedule

    def remove(self, name: str) -> bool:
        """Delete a schedule, and return whether it existed."""
        old = self.by_name.pop(name, None)
        if old is not None:
            self._due_index.remove((old.due, name))
        return old is not None

    def next_due(self) -> int | None:
        """Return the elapsed time at which to call ``advance``, or None."""
        first = self._due_index.first()
        return None if first is None or first[0] >= TIME_MAX_US else first[0] - self._clock.offset

    def advance(self, is_full: bool) -> TaskSpec | None:
        """Process the schedule that is due first, and return the task to create, if any."""
        name, now = next(self._due_index.scan())[1], self._clock.calendar_now
        schedule = self.by_name[name]
        spec, occurrence, _, last = schedule
        previous = self._store.find(occurrence_id(name, last))
        overlaps = previous is not None and previous.state < DONE
        if is_full or (overlaps and spec.overlap == "wait"):
            self.put(schedule._replace(due=now + RETRY_INTERVAL_US))
            return None
        if spec.missed != "all":
            occurrence = latest_occurrence(spec.when, occurrence, now)
        is_skipped = (overlaps and spec.overlap == "skip") or (
            spec.missed == "skip" and now - occurrence > MISFIRE_GRACE_US
        )
        next_time = next_occurrence(spec.when, occurrence)
        self.put(Schedule(spec, next_time, next_time, last if is_skipped else occurrence))
        task = spec.task._replace(id=occurrence_id(name, occurrence))
        return None if is_skipped or self._store.find(task.id) else task


def occurrence_id(name: str, occurrence: int) -> str:
    """Return the ID of an occurrence's task, such as ``report@2030-01-31T06:00:00Z``."""
    return f"{name}@{(datetime(1970, 1, 1) + timedelta(microseconds=occurrence)).isoformat()}Z"
