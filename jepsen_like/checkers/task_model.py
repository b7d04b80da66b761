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
from jepsen_like.checkers.task_records import UNTOLD, Interval, Records, Task, Told
from jepsen_like.checkers.values import key_of
from jepsen_like.history import Entry

ABSENT, OPEN, HELD, OVER = "absent", "open", "held", "over"
DONE, DEAD, CANCELLED = "done", "dead", "cancelled"

PHASE_OF = {
    "blocked": OPEN,
    "waiting": OPEN,
    "ready": OPEN,
    "claimed": HELD,
    "done": DONE,
    "dead": DEAD,
    "cancelled": CANCELLED,
}
"""Maps each task state that a query returns to a phase of the model."""

ALIVE = (OPEN, HELD, OVER)


class Phase(NamedTuple):
    """The model state of one task.

    Attributes:
        name: The phase. ``open`` covers all states in which the task is neither claimed nor
            finished. ``over`` means that the claim's lease has expired but the task is not yet
            released.
        token: The token of the last claim, or 0 before the first. Tokens strictly increase.
        attempt: The number of known claims since the task was submitted or retried.
        result: The result, if the task is done.
        retried: Whether the task was retried after its token was last observed. A claim with an
            unknown outcome may have raised the token before the retry reset the attempts.
    """

    name: str = ABSENT
    token: int = 0
    attempt: int = 0
    result: Hashable = None
    retried: bool = False


class SingleTask:
    """The model of one task, initially absent. ``single_tasks`` generates its operations."""

    name = "task"
    initial = Phase()
    split_by_key = True
    functions = frozenset(
        {"submit", "claim", "hold", "lose", "complete", "refuse", "fail", "cancel", "retry", "show"}
    )
    told: frozenset[str] = frozenset()

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation. Its argument also contains the observed result."""
        make = _ACTIONS.get(f)
        if make is None or not isinstance(argument, list):
            raise BadOperation(f"{f} of a task takes a list, not {argument!r}")
        return make(*argument)


def _submit() -> Action:
    def step(task: Phase) -> Any:
        return Phase(OPEN) if task.name == ABSENT else task

    return Action(step, Kind.BLIND)


def _claim(token: int, attempt: int) -> Action:
    def step(task: Phase) -> Any:
        if task.name not in ALIVE or token <= task.token or attempt <= task.attempt:
            return IMPOSSIBLE
        return Phase(HELD, token, attempt)

    return Action(step)


def _hold(token: int) -> Action:
    return Action(lambda task: task if _holds(task, token) else IMPOSSIBLE, Kind.READ)


def _lose(token: int) -> Action:
    """Return the action for a rejected token, which can never become valid again."""

    def step(task: Phase) -> Any:
        return task._replace(name=OVER) if _holds(task, token) else task

    return Action(step)


def _complete(token: int, result: Any) -> Action:
    value = key_of(result)

    def step(task: Phase) -> Any:
        if _holds(task, token):
            return Phase(DONE, token, task.attempt, value)
        return task if task.name == DONE and task[1::2] == (token, value) else IMPOSSIBLE

    return Action(step)


def _refuse(token: int, result: Any) -> Action:
    """Return the action for a rejected completion. Repeats of an accepted one are not rejected."""
    value = key_of(result)
    lose = _lose(token).step

    def step(task: Phase) -> Any:
        if task.name == DONE and task[1::2] == (token, value):
            return IMPOSSIBLE
        return lose(task)

    return Action(step)


def _fail(token: int) -> Action:
    def step(task: Phase) -> Any:
        return task._replace(name=OPEN) if _holds(task, token) else IMPOSSIBLE

    return Action(step)


def _cancel() -> Action:
    def step(task: Phase) -> Any:
        return IMPOSSIBLE if task.name in (ABSENT, DONE) else task._replace(name=CANCELLED)

    return Action(step)


def _retry() -> Action:
    """Return the action for a retry. The task may have died without any client observing it."""

    def step(task: Phase) -> Any:
        return IMPOSSIBLE if task.name in (ABSENT, DONE) else Phase(OPEN, task.token, retried=True)

    return Action(step)


def _show(state: str | None, token: int, attempt: int, *result: Any) -> Action:
    name = ABSENT if state is None else PHASE_OF.get(state, "")
    values = tuple(map(key_of, result))  # empty for a list query, which omits results

    def step(task: Phase) -> Any:
        if token > task.token and attempt > task.attempt and task.name not in (ABSENT, DONE):
            # Assume that a claim with an unknown outcome took the task before it finished.
            held = HELD if task.name in ALIVE else task.name
            task = Phase(held, token, attempt)
        elif task.retried:
            task = Phase(task.name, max(token, task.token))
        if (token, attempt) != (task.token, task.attempt):
            return IMPOSSIBLE
        if name == task.name or (name == HELD and task.name == OVER):
            return task if name != DONE or values in ((), (task.result,)) else IMPOSSIBLE
        may_become = name == OPEN and task.name in (HELD, OVER)
        may_die = name == DEAD and task.name in ALIVE
        return task._replace(name=name) if may_become or may_die else IMPOSSIBLE

    return Action(step)


def _holds(task: Phase, token: int) -> bool:
    return task.name == HELD and task.token == token


_ACTIONS: dict[str, Callable[..., Action]] = {
    "submit": _submit,
    "claim": _claim,
    "hold": _hold,
    "lose": _lose,
    "complete": _complete,
    "refuse": _refuse,
    "fail": _fail,
    "cancel": _cancel,
    "retry": _retry,
    "show": _show,
}


# --- per-task histories ---------------------------------------------------------------------------


class SingleTasks(NamedTuple):
    """A history projected onto individual tasks.

    Attributes:
        entries: The entries in real-time order, with the task ID as the key.
        origins: The position of each entry in the original history.
    """

    entries: list[Entry]
    origins: list[int]


def single_tasks(records: Records) -> SingleTasks:
    """Project a history onto each task, omitting operations irrelevant to its state."""
    found = [
        (interval, id_, f, argument)
        for id_, task in records.tasks.items()
        for interval, f, argument in _operations(task)
    ]
    ends: list[tuple[float, int, Entry]] = []
    for process, (interval, id_, f, argument) in enumerate(found):
        ends.append((interval.invoked, process, Entry(process, "invoke", f, id_, argument, 0)))
        if interval.answered != inf:
            ends.append((interval.answered, process, Entry(process, "ok", f, id_, None, 0)))
    ends.sort(key=lambda end: end[0])
    return SingleTasks([end[2] for end in ends], [int(end[0]) for end in ends])


def _operations(task: Task) -> Iterator[tuple[Interval, str, list[Any]]]:
    for submitted in task.submits:
        yield submitted.interval, "submit", []
    for claimed in task.claims:
        yield claimed.interval, "claim", [claimed.token, claimed.attempt]
    nodes = {claimed.token: claimed.node for claimed in task.claims}
    for told in task.holds:
        # A rejected extension from a different node implies nothing about the holder.
        if told.taken or (told.taken is False and nodes.get(told.token) == told.node):
            yield told.interval, "hold" if told.taken else "lose", [told.token]
    for told in task.completes:
        yield (
            told.interval,
            "refuse" if told.taken is False else "complete",
            [told.token, told.result],
        )
    for told in task.fails:
        yield told.interval, "lose" if told.taken is False else "fail", [told.token]
    yield from _changes(task.cancels, "cancel")
    yield from _changes(task.retries, "retry")
    for shown in task.shows:
        result = () if shown.result is UNTOLD else (shown.result,)
        yield shown.interval, "show", [shown.state, shown.token, shown.attempt, *result]


def _changes(changes: list[Told], f: str) -> Iterator[tuple[Interval, str, list[Any]]]:
    for told in changes:
        if told.taken is not False:
            yield told.interval, f, []
