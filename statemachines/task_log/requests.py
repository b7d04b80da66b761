"""Requests to the task log: what a client asks for, made into bytes.

It is pure and does no I/O: builders make tasks, nodes, commands and queries. It guards that what
the state machine would refuse without looking at its state is refused here, before it is sent.

All amounts are integers in micro-units and all durations integers in microseconds; ``micro`` makes
them from decimals, exactly.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal, InvalidOperation
from typing import Literal

from paxos.core.state_machine import CommandFailed
from statemachines.common.requests import RequestInvalid as RequestInvalid
from statemachines.common.requests import check, names, request
from statemachines.task_log import format as form
from statemachines.task_log import validation
from statemachines.task_log.format import (
    DEFAULT_LIMITS,
    FORMAT,
    MICRO,
    NodeSpec,
    TaskLogLimits,
    TaskSpec,
)

NodeKind = Literal["any", "cloud", "edge"]
Policy = Literal["balanced", "cost", "latency", "energy"]
Scope = Literal["everything", "task", "node"]


# --- what requests are made of --------------------------------------------------------------------


def micro(amount: Decimal | int | str) -> int:
    """Return an amount in micro-units, or seconds in microseconds: exactly, or not at all.

    Raises:
        RequestInvalid: It is no number, or finer than a millionth. Floats are refused: 0.1 is none.
    """
    if isinstance(amount, bool) or not isinstance(amount, Decimal | int | str):
        raise RequestInvalid(f"not a decimal number: {amount!r}")
    try:
        exact = Decimal(amount)
    except InvalidOperation:
        raise RequestInvalid(f"not a decimal number: {amount!r}") from None
    if not exact.is_finite() or exact.copy_abs() > form.NUMBER_MAX:
        raise RequestInvalid(f"out of range: {amount}")
    # By its first digit before anything else: 1E-1000000 as a fraction would take a million digits.
    too_fine = bool(exact) and exact.adjusted() < -6
    numerator, denominator = (0, 1) if too_fine or not exact else exact.as_integer_ratio()
    if too_fine or numerator * MICRO % denominator:
        raise RequestInvalid(f"finer than a millionth: {amount}")
    return numerator * MICRO // denominator


def task_spec(
    task_id: str,
    kind: str,
    payload: bytes = b"",
    *,
    priority: int = 0,
    not_before: int = 0,
    deadline: int = 0,
    attempts: int = 3,
    backoff: int = MICRO,
    depends_on: Sequence[str] = (),
    node_kind: NodeKind = "any",
    labels: Mapping[str, str] | None = None,
    demand: int = MICRO,
    size: int = MICRO,
    data_node: str = "",
    data_bytes: int = 0,
    policy: Policy = "balanced",
    not_before_in: int | None = None,
    deadline_in: int | None = None,
    limits: TaskLogLimits = DEFAULT_LIMITS,
) -> TaskSpec:
    """Return a task to submit; ``TaskSpec`` says what each field means and its unit.

    ``not_before_in`` and ``deadline_in`` are durations from the submission, in place of the dates
    ``not_before`` and ``deadline``: nobody's clock matters then, and the same task can be submitted
    again.

    Raises:
        RequestInvalid: A field is not allowed.
    """
    spec = TaskSpec(
        task_id,
        kind,
        payload,
        priority,
        _moment(not_before, not_before_in, "not_before"),
        _moment(deadline, deadline_in, "the deadline"),
        attempts,
        backoff,
        names(depends_on),
        _number_of(form.NODE_KINDS, node_kind, "kind of node"),
        tuple(sorted((labels or {}).items())),
        demand,
        size,
        data_node,
        data_bytes,
        _number_of(form.POLICIES, policy, "policy"),
    )
    check(validation.check_task, tuple(spec), limits)
    return spec


def node_spec(
    name: str,
    kind: Literal["cloud", "edge"],
    *,
    lease: int,
    capacity: int = MICRO,
    labels: Mapping[str, str] | None = None,
    price: int = 0,
    speed: int = MICRO,
    energy: tuple[int, int, int] = (0, 0, 0),
    delay: int = 0,
    bandwidth: int = 125_000_000,
    limits: TaskLogLimits = DEFAULT_LIMITS,
) -> NodeSpec:
    """Return a node to register; ``NodeSpec`` says what each field means and its unit.

    Raises:
        RequestInvalid: A field is not allowed.
    """
    spec = NodeSpec(
        name,
        _number_of(form.NODE_KINDS, kind, "kind of node"),
        capacity,
        tuple(sorted((labels or {}).items())),
        price,
        speed,
        energy,
        delay,
        bandwidth,
        lease,
    )
    check(validation.check_node, tuple(spec), limits)
    return spec


# --- commands -------------------------------------------------------------------------------------


def submit_command(tasks: Iterable[TaskSpec], limits: TaskLogLimits = DEFAULT_LIMITS) -> bytes:
    """Submit tasks, all or none. To submit the same again gives the same answer.

    Raises:
        RequestInvalid: There are none or too many, one is not allowed or twice there, or one
            depends on a later one.
    """
    fields = tuple(tuple(task) for task in tasks)
    check(validation.check_submission, fields, limits)
    return _bytes(form.SUBMIT, fields)


def refusal_of_durations(
    tasks: Iterable[TaskSpec], limits: TaskLogLimits = DEFAULT_LIMITS
) -> str | None:
    """Return how a task log without a calendar refuses these tasks for their durations, if so."""
    try:
        validation.check_submission(tuple(map(tuple, tasks)), limits, durations=False)
    except CommandFailed as failure:
        return str(failure)
    return None


def with_dates(tasks: Iterable[TaskSpec], now: int) -> tuple[TaskSpec, ...]:
    """Return tasks with dates in place of durations, as if submitted at ``now``."""
    return tuple(
        task._replace(
            not_before=task.not_before if task.not_before >= 0 else now - task.not_before,
            deadline=task.deadline if task.deadline >= 0 else now - task.deadline,
        )
        for task in tasks
    )


def register_command(
    node: NodeSpec, registration: int = 0, limits: TaskLogLimits = DEFAULT_LIMITS
) -> bytes:
    """Register a node, or with its present registration change what it said of itself."""
    check(validation.check_node, tuple(node), limits)
    check(validation.check_count, registration, "the registration")
    return _bytes(form.REGISTER, node, registration)


def report_command(node: str, registration: int, load: int) -> bytes:
    """Tell that a node is there, and its load (micro-units of its capacity)."""
    _check_registration(node, registration)
    check(validation.check_count, load, "the load", 0, form.NUMBER_MAX)
    return _bytes(form.REPORT, node, registration, load)


def leave_command(node: str, registration: int) -> bytes:
    """End a registration: what the node claimed, and what waits for it, goes to others."""
    _check_registration(node, registration)
    return _bytes(form.LEAVE, node, registration)


def drain_command(node: str, drained: bool = True) -> bytes:
    """Keep new work from a node, or let it in again; what it has claimed it may finish."""
    check(validation.check_name, node, "the name of the node")
    return _bytes(form.DRAIN, node, drained)


def claim_command(
    node: str,
    registration: int,
    count: int,
    lease: int,
    limits: TaskLogLimits = DEFAULT_LIMITS,
) -> bytes:
    """Claim at most ``count`` tasks that are placed on a node, for ``lease`` microseconds."""
    _check_registration(node, registration)
    check(validation.check_count, count, "the number of tasks", 1, limits.claim_tasks_max)
    check(validation.check_lease, lease, limits)
    return _bytes(form.CLAIM, node, registration, count, lease)


def extend_command(
    node: str,
    registration: int,
    claims: Sequence[tuple[str, int]],
    lease: int,
    limits: TaskLogLimits = DEFAULT_LIMITS,
) -> bytes:
    """Let claims, given as (id, token), end ``lease`` microseconds from now."""
    _check_registration(node, registration)
    fields = tuple(map(tuple, claims))
    check(validation.check_claims, fields, limits)
    check(validation.check_lease, lease, limits)
    return _bytes(form.EXTEND, node, registration, fields, lease)


def progress_command(
    task_id: str, token: int, progress: bytes, limits: TaskLogLimits = DEFAULT_LIMITS
) -> bytes:
    """Tell whoever watches how far a claimed task is."""
    _check_claim(task_id, token)
    check(validation.check_bytes, progress, "the progress", limits.progress_bytes_max)
    return _bytes(form.PROGRESS, task_id, token, progress)


def complete_command(
    task_id: str, token: int, result: bytes, limits: TaskLogLimits = DEFAULT_LIMITS
) -> bytes:
    """Complete a claimed task. To say it again with the same result gives the same answer."""
    _check_claim(task_id, token)
    check(validation.check_bytes, result, "the result", limits.payload_bytes_max)
    return _bytes(form.COMPLETE, task_id, token, result)


def fail_command(
    task_id: str,
    token: int,
    reason: str,
    retry: bool = True,
    limits: TaskLogLimits = DEFAULT_LIMITS,
) -> bytes:
    """End an attempt without a result; without ``retry`` the task is dead, whatever is left."""
    _check_claim(task_id, token)
    check(validation.check_reason, reason, limits)
    return _bytes(form.FAIL, task_id, token, reason, retry)


def give_back_command(
    task_id: str, token: int, reason: str, limits: TaskLogLimits = DEFAULT_LIMITS
) -> bytes:
    """Give a claimed task back, because this node cannot run it: no attempt is used up."""
    _check_claim(task_id, token)
    check(validation.check_reason, reason, limits)
    return _bytes(form.GIVE_BACK, task_id, token, reason)


def cancel_command(task_id: str) -> bytes:
    """Cancel a task that is not finished. A claim of it is lost."""
    check(validation.check_id, task_id)
    return _bytes(form.CANCEL, task_id)


def retry_command(task_id: str) -> bytes:
    """Begin anew with a task that is dead or cancelled, all its attempts before it."""
    check(validation.check_id, task_id)
    return _bytes(form.RETRY, task_id)


def replan_command(after: int, limit: int, limits: TaskLogLimits = DEFAULT_LIMITS) -> bytes:
    """Place anew at most ``limit`` placed and unclaimed tasks that were created after ``after``."""
    check(validation.check_count, after, "the revision")
    check(validation.check_count, limit, "the limit", 1, limits.replan_tasks_max)
    return _bytes(form.REPLAN, after, limit)


def tick_command() -> bytes:
    """Let happen what is due by replicated time, a bounded number of things."""
    return _bytes(form.TICK)


def retain_command(count: int, age: int = 0) -> bytes:
    """Keep at most ``count`` finished tasks, for at most ``age`` microseconds unless that is 0."""
    check(validation.check_count, count, "the number of finished tasks")
    check(validation.check_count, age, "the age")
    return _bytes(form.RETAIN, count, age)


# --- queries --------------------------------------------------------------------------------------


def get_query(task_id: str) -> bytes:
    """Read one task, with its payload and result."""
    check(validation.check_id, task_id)
    return _bytes(form.GET, task_id)


def list_query(
    state: str = "",
    kind: str = "",
    node: str = "",
    after: int = 0,
    limit: int | None = None,
    limits: TaskLogLimits = DEFAULT_LIMITS,
) -> bytes:
    """Read tasks in the order of submission, of one state, kind and node, each unless empty."""
    number = _number_of(form.STATES, state, "state") if state else 0
    for name, what in ((kind, "the kind"), (node, "the node")):
        if name:
            check(validation.check_name, name, what)
    check(validation.check_count, after, "the revision")
    if limit is None:
        limit = limits.answer_items_max
    check(validation.check_count, limit, "the limit", 1)
    return _bytes(form.LIST, number, kind, node, after, limit)


def nodes_query() -> bytes:
    """Read all known nodes."""
    return _bytes(form.NODES)


def stats_query() -> bytes:
    """Ask for the task log in numbers."""
    return _bytes(form.STATS)


def explain_query(task_id: str) -> bytes:
    """Ask why a task is where it is, and where it would go now."""
    check(validation.check_id, task_id)
    return _bytes(form.EXPLAIN, task_id)


def watch_query(scope: Scope, name: str, after: int) -> bytes:
    """Wait for changes after a revision: of everything (no name), of one task, or of one node."""
    check(validation.check_count, after, "the revision")
    if scope == "everything":
        return _bytes(form.WATCH, form.EVERYTHING, "", after)
    if scope == "task":
        check(validation.check_id, name)
        return _bytes(form.WATCH, form.ONE_TASK, name, after)
    check(validation.check_name, name, "the name of the node")
    return _bytes(form.WATCH, form.ONE_NODE, name, after)


def work_query(node: str, registration: int) -> bytes:
    """Wait until a claim by a node would return a task, or be refused; read it as a watch."""
    _check_registration(node, registration)
    return _bytes(form.WATCH, form.WORK, node, registration)


# --- how the above is written and checked ---------------------------------------------------------


def _bytes(kind: int, *fields: object) -> bytes:
    return request(FORMAT, kind, *fields)


def _check_registration(node: str, registration: int) -> None:
    check(validation.check_name, node, "the name of the node")
    check(validation.check_count, registration, "the registration", 1)


def _check_claim(task_id: str, token: int) -> None:
    check(validation.check_id, task_id)
    check(validation.check_count, token, "the token", 1)


def _moment(date: int, duration: int | None, what: str) -> int:
    """Return what a ``TaskSpec`` holds for a date, or for a duration from the submission."""
    check(validation.check_count, date, what)
    if duration is None:
        return date
    if date:
        raise RequestInvalid(f"{what} is given twice, as a date and as a duration")
    check(validation.check_count, duration, what)
    return -max(validation.DURATION_MIN, duration)


def _number_of(names: Mapping[int, str], name: str, what: str) -> int:
    for number, known in names.items():
        if known == name:
            return number
    raise RequestInvalid(f"unknown {what} {name!r}: one of {', '.join(names.values())}")
