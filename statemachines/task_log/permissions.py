"""The ACL permissions that each command and query of the task log requires.

A task's ACL path is its kind. The ``submit`` and ``claim`` permissions include ``read``. A worker
needs ``claim`` on all paths, because tasks are assigned to it by label, not by kind. The kinds of
those tasks are unknown until the worker claims them. Changing a kind's limits needs ``administer``,
because they protect its submitters from each other.
"""

from __future__ import annotations

from collections.abc import Iterator

from paxos.core.state_machine import (
    EXACT_REQUESTS_GATE,
    FeatureGate,
    Ownership,
    RequiredPermission,
    StoredPathPermission,
    WorkerPermission,
)
from statemachines.common.fields import Fields, fail_malformed, unpack_fields
from statemachines.common.quota import QUOTA, SET_QUOTA_PERMISSION
from statemachines.task_log import format as fmt
from statemachines.task_log import validation
from statemachines.task_log.format import TaskChange, TaskLogLimits
from statemachines.task_log.schedules import ScheduleTable
from statemachines.task_log.store import TaskStore

_WORKER_COMMANDS = (
    fmt.REGISTER,
    fmt.DECLARE_WORKER,
    fmt.HEARTBEAT,
    fmt.LEAVE,
    fmt.CLAIM,
    fmt.EXTEND,
    fmt.PROGRESS,
    fmt.COMPLETE,
    fmt.FAIL,
    fmt.RELEASE,
    fmt.DECLINE,
    fmt.EXCHANGE,
    fmt.DEFER,
    fmt.APPEND_LOG,
)
_ADMIN_COMMANDS = (fmt.DRAIN, fmt.REPLAN, fmt.RETAIN, fmt.LIMIT)


class _IsolationGate(FeatureGate):
    __slots__ = ()
    feature = 9


class _LifecycleGate(FeatureGate):
    __slots__ = ()
    feature = 13


def is_administration(command: bytes) -> bool:
    """Return whether a command requires ``administer``."""
    return unpack_fields(command, fmt.FORMAT)[1] in (*_ADMIN_COMMANDS, QUOTA)


def command_permissions(
    command: bytes, store: TaskStore, schedules: ScheduleTable, limits: TaskLogLimits
) -> Iterator[RequiredPermission | Ownership]:
    """Yield the permissions that a command requires, given the current tasks in ``store``."""
    fields = unpack_fields(command, fmt.FORMAT)
    kind = fields[1]
    if kind in fmt.SCHEDULER_COMMANDS:
        yield EXACT_REQUESTS_GATE
    if is_new := kind in fmt.ISOLATION_COMMANDS:
        yield _IsolationGate("", "")
    if kind in fmt.LIFECYCLE_COMMANDS:
        yield _LifecycleGate("", "")
    if kind in (fmt.SUBMIT, fmt.ENQUEUE, fmt.SUBMIT_DETAILED):
        tasks = fields[2] if len(fields) == (4 if is_new else 3) else None
        yield from _gate_new_fields(tasks)
        specs = validation.check_submission(tasks, limits, allow_details=is_new)
        for spec in specs:
            yield RequiredPermission("submit", spec.kind)
            if spec.on_failure:
                yield RequiredPermission("submit", spec.on_failure)
            for other in (spec.id, *spec.depends_on):
                yield from (
                    StoredPathPermission("read", stored_kind)
                    for stored_kind in _iter_stored_kind(store, other)
                )
    elif kind == fmt.RELAY:
        yield RequiredPermission("claim")
        yield from _gate_new_fields(fields[-1])
        specs = validation.check_relay(fields[2:], limits)
        for each in dict.fromkeys([specs[0].kind, *(s.on_failure for s in specs if s.on_failure)]):
            yield RequiredPermission("submit", each)
    elif kind in (fmt.CANCEL, fmt.RETRY):
        yield _task_permission("submit", store, _parse_task_id(fields))
    elif kind in (fmt.SCHEDULE, fmt.SCHEDULE_DETAILED):
        schedule = fields[2] if len(fields) == 3 else None
        yield from _gate_new_fields(schedule[:1] if type(schedule) is tuple else None)
        task = validation.check_schedule(schedule, limits, is_new).task
        yield RequiredPermission("submit", task.kind)
        if task.on_failure:
            yield RequiredPermission("submit", task.on_failure)
        yield _schedule_permission(schedules, task.id)
    elif kind == fmt.UNSCHEDULE:
        yield _schedule_permission(schedules, _parse_task_id(fields))
    elif kind in _WORKER_COMMANDS:
        yield RequiredPermission("claim")
    elif kind == fmt.TICK:
        yield RequiredPermission("read", None)
    elif kind in _ADMIN_COMMANDS:
        yield RequiredPermission("administer")
    elif kind == QUOTA:
        yield SET_QUOTA_PERMISSION
    else:
        fail_malformed("unknown command")


def query_permissions(query: bytes, store: TaskStore) -> Iterator[RequiredPermission]:
    """Yield the permissions that a query or watch requires."""
    fields = unpack_fields(query, fmt.FORMAT)
    kind = fields[1]
    if kind in (fmt.LIST_NODES, fmt.EXPLAIN):  # an explanation lists every worker
        yield WorkerPermission("read")
    elif kind == fmt.NEXT_CLAIMS:
        yield RequiredPermission("claim")
    elif kind in (fmt.GET, fmt.GET_DETAILED, fmt.GET_FULL, fmt.READ_LOG, fmt.WATCH_LOG):
        yield _task_permission("read", store, _parse_task_id(fields))
    elif kind in (fmt.LIST, fmt.LIST_FULL):
        yield RequiredPermission(
            "read", fields[3] if len(fields) > 3 and type(fields[3]) is str else ""
        )
    elif kind in (fmt.STATS, QUOTA):
        yield RequiredPermission("read", None)
    elif kind in (fmt.BACKLOG, fmt.LIST_SCHEDULES, fmt.LIST_LIMITS):
        yield RequiredPermission("read")
    elif kind == fmt.WATCH:
        scope, name = fields[2:4] if len(fields) > 3 else (None, None)
        if scope == fmt.SCOPE_TASK and type(name) is str:
            yield _task_permission("read", store, name)
            if len(fields) > 4 and type(fields[4]) is int:
                yield from (
                    StoredPathPermission("read", k)
                    for k in _discarded_task_kinds(store, name, fields[4])
                )
        else:
            yield (
                RequiredPermission("claim")
                if scope == fmt.SCOPE_WORK
                else RequiredPermission("read")
            )
    else:
        fail_malformed("unknown query")


def _gate_new_fields(tasks: object) -> Iterator[FeatureGate]:
    """Yield a gate if an unvalidated task has the fields of feature level 13.

    A node at level 12 rejects such a command as malformed, whoever has sent it.
    """
    if type(tasks) is tuple and any(
        type(each) is tuple and len(each) == len(fmt.TaskSpec._fields) for each in tasks
    ):
        yield _LifecycleGate("", "")


def _parse_task_id(fields: Fields) -> str:
    task_id = fields[2] if len(fields) > 2 else None
    validation.check_id(task_id)
    assert isinstance(task_id, str)
    return task_id


def _task_permission(permission: str, store: TaskStore, task_id: str) -> RequiredPermission:
    """Return the need for a permission on a task's kind, or on any kind if it does not exist."""
    task = store.find(task_id)
    return (
        RequiredPermission(permission, None)
        if task is None
        else StoredPathPermission(permission, task.spec.kind)
    )


def _schedule_permission(schedules: ScheduleTable, name: str) -> RequiredPermission:
    """Return the need to submit a schedule's kind, or any kind if it does not exist."""
    schedule = schedules.by_name.get(name)
    return (
        RequiredPermission("submit", None)
        if schedule is None
        else StoredPathPermission("submit", schedule.spec.task.kind)
    )


def _discarded_task_kinds(store: TaskStore, task_id: str, after: int) -> list[str]:
    """Return the kinds of discarded tasks with this ID, whose changes a watch would still get."""
    task = store.find(task_id)
    end = store.revision + 1 if task is None else task.created
    changes = (store.changes[revision] for revision in range(max(after, store.oldest) + 1, end))
    return sorted({c.kind for c in changes if isinstance(c, TaskChange) and c.id == task_id})


def _iter_stored_kind(store: TaskStore, task_id: str) -> Iterator[str]:
    """Yield the kind of a task, if the task exists."""
    task = store.find(task_id)
    if task is not None:
        yield task.spec.kind
