"""The model of a single task, and the projection of a task log history onto each task.

One claim can return several tasks. However, a linearization of the whole history is also one for
each task, so each task is checked as a separate key by the general linearizability checker. The
rules that involve several tasks are in ``tasks``.

Two transitions happen without a request: a lease can expire, and a task can die (it runs out of
attempts, its deadline passes, or a dependency dies). The model allows both at any time, so it never
rejects a correct history. A claim with an unknown outcome may have claimed any task. It becomes
visible only when a task is observed with a token that no known claim returned.

The model rejects a history in which a finished task later disappears. When you record a history,
configure the task log to retain all its tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from math import inf
from typing import Any, NamedTuple

from jepsen_like.checkers.models import IMPOSSIBLE, Action, BadOperation, Kind
from jepsen_like.checkers.task_records import (
    RESULT_OMITTED,
    Interval,
    Task,
    TaskHistory,
    TaskOutcome,
)
from jepsen_like.checkers.values import hashable_key
from jepsen_like.history import Entry

ABSENT, OPEN, CLAIMED, EXPIRED = "absent", "open", "held", "over"
DONE, DEAD, CANCELLED = "done", "dead", "cancelled"

PHASE_BY_STATE = {
    "blocked": OPEN,
    "waiting": OPEN,
    "ready": OPEN,
    "claimed": CLAIMED,
    "done": DONE,
    "dead": DEAD,
    "cancelled": CANCELLED,
}
"""Maps each task state that a query returns to a phase of the model."""

ACTIVE_PHASES = (OPEN, CLAIMED, EXPIRED)


class TaskState(NamedTuple):
    """The model state of one task.

    Attributes:
        name: The phase. ``open`` covers all states in which the task is neither claimed nor
            finished. ``over`` means that the claim's lease has expired but the task is not yet
            released.
        token: The token of the last claim, or 0 before the first. Tokens strictly increase.
        attempt: The number of known claims since the task was submitted or retried.
        result: The result, if the task is done.
        was_retried: Whether the task was retried after its token was last observed. A claim with an
            unknown outcome may have raised the token before the retry reset the attempts.
    """

    name: str = ABSENT
    token: int = 0
    attempt: int = 0
    result: Hashable = None
    was_retried: bool = False


class TaskModel:
    """The model of one task, initially absent. ``project_tasks`` generates its operations."""

    name = "task"
    initial = TaskState()
    split_by_key = True
    functions = frozenset(
        {"submit", "claim", "hold", "lose", "complete", "refuse", "fail", "cancel", "retry", "show"}
    )
    told: frozenset[str] = frozenset()

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation. Its argument also contains the observed result."""
        factory = _ACTION_FACTORIES.get(f)
        if factory is None or not isinstance(argument, list):
            raise BadOperation(f"{f} of a task takes a list, not {argument!r}")
        return factory(*argument)


def _submit_action() -> Action:
    def step(task: TaskState) -> Any:
        return TaskState(OPEN) if task.name == ABSENT else task

    return Action(step, Kind.BLIND)


def _claim_action(token: int, attempt: int) -> Action:
    def step(task: TaskState) -> Any:
        if task.name not in ACTIVE_PHASES or token <= task.token or attempt <= task.attempt:
            return IMPOSSIBLE
        return TaskState(CLAIMED, token, attempt)

    return Action(step)


def _extend_action(token: int) -> Action:
    return Action(lambda task: task if _is_held_by(task, token) else IMPOSSIBLE, Kind.READ)


def _rejected_token_action(token: int) -> Action:
    """Return the action for a rejected token, which can never become valid again."""

    def step(task: TaskState) -> Any:
        return task._replace(name=EXPIRED) if _is_held_by(task, token) else task

    return Action(step)


def _complete_action(token: int, result: Any) -> Action:
    value = hashable_key(result)

    def step(task: TaskState) -> Any:
        if _is_held_by(task, token):
            return TaskState(DONE, token, task.attempt, value)
        return task if task.name == DONE and task[1::2] == (token, value) else IMPOSSIBLE

    return Action(step)


def _rejected_completion_action(token: int, result: Any) -> Action:
    """Return the action for a rejected completion. Repeats of an accepted one are not rejected."""
    value = hashable_key(result)
    rejected_token_step = _rejected_token_action(token).step

    def step(task: TaskState) -> Any:
        if task.name == DONE and task[1::2] == (token, value):
            return IMPOSSIBLE
        return rejected_token_step(task)

    return Action(step)


def _fail_action(token: int) -> Action:
    def step(task: TaskState) -> Any:
        return task._replace(name=OPEN) if _is_held_by(task, token) else IMPOSSIBLE

    return Action(step)


def _cancel_action() -> Action:
    def step(task: TaskState) -> Any:
        return IMPOSSIBLE if task.name in (ABSENT, DONE) else task._replace(name=CANCELLED)

    return Action(step)


def _retry_action() -> Action:
    """Return the action for a retry. The task may have died without any client observing it."""

    def step(task: TaskState) -> Any:
        return (
            IMPOSSIBLE
            if task.name in (ABSENT, DONE)
            else TaskState(OPEN, task.token, was_retried=True)
        )

    return Action(step)


def _show_action(state: str | None, token: int, attempt: int, *result: Any) -> Action:
    name = ABSENT if state is None else PHASE_BY_STATE.get(state, "")
    values = tuple(map(hashable_key, result))  # empty for a list query, which omits results

    def step(task: TaskState) -> Any:
        if token > task.token and attempt > task.attempt and task.name not in (ABSENT, DONE):
            # Assume that a claim with an unknown outcome took the task before it finished.
            phase = CLAIMED if task.name in ACTIVE_PHASES else task.name
            task = TaskState(phase, token, attempt)
        elif task.was_retried:
            task = TaskState(task.name, max(token, task.token))
        if (token, attempt) != (task.token, task.attempt):
            return IMPOSSIBLE
        if name == task.name or (name == CLAIMED and task.name == EXPIRED):
            return task if name != DONE or values in ((), (task.result,)) else IMPOSSIBLE
        may_reopen = name == OPEN and task.name in (CLAIMED, EXPIRED)
        may_become_dead = name == DEAD and task.name in ACTIVE_PHASES
        return task._replace(name=name) if may_reopen or may_become_dead else IMPOSSIBLE

    return Action(step)


def _is_held_by(task: TaskState, token: int) -> bool:
    return task.name == CLAIMED and task.token == token


_ACTION_FACTORIES: dict[str, Callable[..., Action]] = {
    "submit": _submit_action,
    "claim": _claim_action,
    "hold": _extend_action,
    "lose": _rejected_token_action,
    "complete": _complete_action,
    "refuse": _rejected_completion_action,
    "fail": _fail_action,
    "cancel": _cancel_action,
    "retry": _retry_action,
    "show": _show_action,
}


# --- per-task histories ---------------------------------------------------------------------------


class TaskProjection(NamedTuple):
    """A history projected onto individual tasks.

    Attributes:
        entries: The entries in real-time order, with the task ID as the key.
        source_positions: The position of each entry in the original history.
    """

    entries: list[Entry]
    source_positions: list[int]


def project_tasks(records: TaskHistory) -> TaskProjection:
    """Project a history onto each task, omitting operations irrelevant to its state."""
    found = [
        (interval, id_, f, argument)
        for id_, task in records.tasks.items()
        for interval, f, argument in _iter_operations(task)
    ]
    events: list[tuple[float, int, Entry]] = []
    for process, (interval, id_, f, argument) in enumerate(found):
        events.append((interval.invoked, process, Entry(process, "invoke", f, id_, argument, 0)))
        if interval.completed != inf:
            events.append((interval.completed, process, Entry(process, "ok", f, id_, None, 0)))
    events.sort(key=lambda end: end[0])
    return TaskProjection([end[2] for end in events], [int(end[0]) for end in events])


def _iter_operations(task: Task) -> Iterator[tuple[Interval, str, list[Any]]]:
    for submission in task.submissions:
        yield submission.interval, "submit", []
    for claim in task.claims:
        yield claim.interval, "claim", [claim.token, claim.attempt]
    nodes = {claim.token: claim.node for claim in task.claims}
    for outcome in task.extensions:
        # A rejected extension from a different node implies nothing about the holder.
        if outcome.accepted or (
            outcome.accepted is False and nodes.get(outcome.token) == outcome.node
        ):
            yield outcome.interval, "hold" if outcome.accepted else "lose", [outcome.token]
    for outcome in task.completions:
        yield (
            outcome.interval,
            "refuse" if outcome.accepted is False else "complete",
            [outcome.token, outcome.result],
        )
    for outcome in task.failures:
        yield outcome.interval, "lose" if outcome.accepted is False else "fail", [outcome.token]
    yield from _iter_change_operations(task.cancels, "cancel")
    yield from _iter_change_operations(task.retries, "retry")
    for read in task.reads:
        result = () if read.result is RESULT_OMITTED else (read.result,)
        yield read.interval, "show", [read.state, read.token, read.attempt, *result]


def _iter_change_operations(
    changes: list[TaskOutcome], f: str
) -> Iterator[tuple[Interval, str, list[Any]]]:
    for outcome in changes:
        if outcome.accepted is not False:
            yield outcome.interval, f, []
