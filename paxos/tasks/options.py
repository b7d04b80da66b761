"""The options of a task, and their conversion to the task log's integer units."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, TypedDict

from statemachines.task_log.format import MICRO, TaskSpec
from statemachines.task_log.requests import NodeKind, Policy, RequestInvalid, task_spec

Duration = float | timedelta
"""A number of seconds, or a ``timedelta``."""


class TaskOptions(TypedDict, total=False):
    """The options of ``@task`` and ``TaskFunction.options``.

    Attributes:
        id: The task ID, which is an idempotency key: 1 to 128 printable ASCII characters, without
            spaces. The default is random.
        priority: From -100 to 100. Higher priorities run first.
        not_before: The earliest start, as a duration after submission or an aware ``datetime``.
        deadline: When an unfinished task becomes dead, in the same form.
        attempts: The maximum number of attempts, up to 100; 3 by default.
        timeout: How long one attempt may run. There is no limit by default.
        backoff: The wait after the first failure, which then doubles up to 1 hour; 1 s by default.
        after: The IDs of the tasks that must be done first. If one of them dies or is cancelled,
            this task is dead.
        labels: The labels that the worker must have.
        node_kind: Whether the task needs a "cloud" or an "edge" worker.
        wait_for_node: Whether to accept the task although no known worker satisfies its ``labels``,
            ``node_kind`` and ``demand``, so that workers can scale up from zero. A task whose kind
            has no worker is always accepted.
        demand: How much of a worker's ``concurrency`` the task uses; 1 by default.
        estimate: The expected run time on a worker of speed 1; 1 s by default.
        data_node: The worker that holds the input.
        data_bytes: The size of that input.
        policy: What to minimize when choosing a worker. "balanced", the default, adds the queuing,
            run and transfer times and the price, where one second equals one unit of money. "cost"
            and "energy" prefer workers with free capacity. "latency" chooses the earliest finish;
            it prefers the edge worker with the data for a task with a deadline, and cloud workers
            for other tasks. A worker that would miss the deadline is only the last resort.
        group: The key, such as a tenant, whose tasks of this kind run one at a time by default; see
            ``TaskQueue.limit``. It has up to 128 characters. A subtask does not inherit it.
        on_failure: A task of the same module and parameters, which runs if this one dies or is
            cancelled. Each failure creates exactly one call, with the same arguments, ``priority``,
            ``attempts`` and ``backoff``, and no other option. The failure of that call creates
            none. After a cancellation, it can start before the cancelled function has stopped.
        detached: Whether the task continues if the task that submits it is cancelled.
    """

    id: str
    priority: int
    not_before: Duration | datetime
    deadline: Duration | datetime
    attempts: int
    timeout: Duration
    backoff: Duration
    after: Sequence[str]
    labels: Mapping[str, str]
    node_kind: NodeKind
    wait_for_node: bool
    demand: float
    estimate: Duration
    data_node: str
    data_bytes: int
    policy: Policy
    group: str
    on_failure: Callable[..., object] | None
    detached: bool


def to_micro_units(value: object, name: str) -> int:
    """Convert a duration to microseconds, or an amount to micro-units."""
    number = value.total_seconds() if isinstance(value, timedelta) else value
    if isinstance(number, bool) or not isinstance(number, int | float):
        raise TypeError(f"{name} must be a number, or a timedelta for a duration, not {value!r}")
    if not 0 <= number < math.inf:
        raise RequestInvalid(f"{name} must be finite and not negative, not {value!r}")
    return round(number * MICRO)


def check_options(options: Mapping[str, object], allowed: Collection[str]) -> None:
    """Raise ``TypeError`` for an unknown option, or for labels that are not a mapping."""
    for name in options:
        if name not in allowed:
            raise TypeError(f"unknown option {name!r}; the options are {', '.join(allowed)}")
    if not isinstance(labels := options.get("labels", {}), Mapping):
        raise TypeError(f"labels must be a dict such as {{'gpu': 'yes'}}, not {labels!r}")


def build_spec(task_id: str, kind: str, payload: bytes, options: TaskOptions) -> TaskSpec:
    """Build and validate a task, whose ``on_failure`` is a task function or its kind.

    The caller handles ``id``, ``wait_for_node``, ``timeout`` and ``detached``.
    """
    check_options(options, TaskOptions.__annotations__)
    fields: dict[str, Any] = {}
    for name, value in options.items():
        match name:
            case "not_before" | "deadline" if isinstance(value, datetime):
                if value.utcoffset() is None:
                    raise RequestInvalid(f"{name} has no time zone: {value}; use .astimezone()")
                fields[name] = to_micro_units(value.timestamp(), name)
            case "not_before" | "deadline":
                fields[f"{name}_in"] = to_micro_units(value, name)
            case "backoff" | "demand":
                fields[name] = to_micro_units(value, name)
            case "timeout":
                if not to_micro_units(value, name):
                    raise RequestInvalid("timeout must be above 0; leave it out for no limit")
            case "estimate":
                fields["size"] = to_micro_units(value, name)
            case "after":
                if not isinstance(value, Sequence) or not all(type(v) is str for v in value):
                    raise TypeError(f"after takes task IDs, such as [handle.id], not {value!r}")
                fields["depends_on"] = value
            case "group" if not isinstance(value, str):
                raise TypeError(f"group must be a string, such as str(tenant_id), not {value!r}")
            case "group":
                fields[name] = str.__str__(value)  # the value of a StrEnum, for example
            case "on_failure":
                fields[name] = getattr(value, "kind", value or "")
            case "detached":
                if type(value) is not bool:
                    raise TypeError(f"detached must be True or False, not {value!r}")
            case _ if name not in ("id", "wait_for_node"):
                fields[name] = value
    return task_spec(task_id, kind, payload, **fields)
