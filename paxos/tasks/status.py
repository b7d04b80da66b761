"""The status of a task, as ``client.tasks`` reports it."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from statemachines.task_log.format import CLAIMED, DONE, READY, STATE_NAMES, WAITING, Task

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_LATEST = datetime.max.replace(tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class TaskStatus:
    """The current state of a task.

    A *blocked* task waits for its dependencies, or for a place in its group. A *waiting* one waits
    for ``not_before``, a backoff or a deferral. A *ready* one waits for a worker, and a *claimed*
    one is held by a worker. A task is *dead* if it is out of attempts, has failed permanently, is
    past its deadline, or depends on a dead or cancelled task.

    A task may be what kills its workers, so one that has lost two never runs beside another such
    task.

    Attributes:
        state: "blocked", "waiting", "ready", "claimed", "done", "dead" or "cancelled".
        attempt: The number of attempts so far.
        progress: The latest progress message, or "".
        reason: Why the task is dead or its last attempt failed, or "".
        id: The task ID.
        kind: The task's kind.
        group: Its group, or "".
        waits_for: What keeps it from starting, such as "the rate limit of kind deploy", or "".
        submitted_at: When it was submitted.
        started_at: When the attempt began that is running or that has finished it, if any.
        finished_at: When it became done, dead or cancelled, if it has.
    """

    state: str
    attempt: int
    progress: str
    reason: str
    id: str = field(default="", compare=False)
    kind: str = field(default="", compare=False)
    group: str = field(default="", compare=False)
    waits_for: str = field(default="", compare=False)
    submitted_at: datetime = field(default=_EPOCH, compare=False)
    started_at: datetime | None = field(default=None, compare=False)
    finished_at: datetime | None = field(default=None, compare=False)


def to_status(task: Task) -> TaskStatus:
    """Return the status of a task that a query has returned."""
    return TaskStatus(
        STATE_NAMES[task.state],
        task.attempt,
        task.progress.decode(errors="replace"),
        task.reason,
        task.spec.id,
        task.spec.kind,
        task.spec.group,
        task.hold or _describe_wait(task),
        _to_datetime(task.submitted),
        _to_datetime(task.why[0]) if task.why and task.state >= CLAIMED else None,
        _to_datetime(task.changed) if task.state >= DONE else None,
    )


def _describe_wait(task: Task) -> str:
    if task.missing:
        return f"task {', '.join(task.missing)}"
    if task.state == WAITING:
        return f"the time {_to_datetime(task.until).isoformat(timespec='seconds')}"
    return "a worker" if task.state == READY else ""


def _to_datetime(time_us: int) -> datetime:
    return _EPOCH + min(timedelta(microseconds=time_us), _LATEST - _EPOCH)
