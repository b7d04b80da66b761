"""A parser that turns a task log history into typed records for the task checkers.

The history has no keys, because one operation may affect many tasks. Times are microseconds on the
replicated clock. The operations are::

    f         argument                                    result
    register  {node, lease, registration}                 {registration, until}
    report    {node, registration}                        {until}
    leave     {node, registration}                        {}
    drain     {node, drained}                             {}
    submit    {tasks: [{id, priority, after, node,        {created: {id: revision}}
               attempts, not_before, deadline,
               not_before_in, deadline_in}]}
    claim     {node, registration, count, lease}          {claims: [[id, token, attempt, until]]}
    extend    {node, registration, claims: [[id, token]]} {kept: [id], lost: [id], until}
    complete  {id, token, result}                         {revision}
    fail      {id, token}                                 {revision}
    cancel    {id}                                        {}
    retry     {id}                                        {}
    show      {id}                                        {revision, task: null or [state, token,
                                                          attempt, result]}
    list      {after}                                     {revision, tasks: [[id, created, state,
                                                          token, attempt]], next}
    watch     {from}                                      {events: [[revision, id, state, token]],
                                                          through}
    tick      {}                                          {}

In a submitted task, ``after`` lists its dependencies, and ``node`` is the only node that can run
it, or null. ``not_before_in`` and ``deadline_in`` are relative to the submission. ``until`` is the
expiry time of a lease.

All task fields except ``id`` are optional. So are the ``registration`` argument of ``register``,
and the revisions and times in results. In a watch event for a node, the ID and state are null. If
the task log rejects an operation, the result is ``{"refused": reason}``. The values of entries of
type ``fail`` and ``info`` (see ``history``) are ignored.

Every change increments one counter, the revision. A claim's token and a node's registration are the
revisions at which they were made. A task's creation revision gives its submission order.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, Final, NamedTuple

from jepsen_like.history import NEMESIS, Entry, HistoryError


class Interval(NamedTuple):
    """The interval of an operation, as positions in the history.

    Attributes:
        invoked: The position of the invocation.
        answered: The position of the response, or infinity if the outcome is unknown.
    """

    invoked: int
    answered: float


Wrong = tuple[str, Interval]
"""A violation: its description, and the interval of the offending operation."""


class Submitted(NamedTuple):
    """One task of a submission.

    Attributes:
        interval: The interval of the submission.
        place: The zero-based index of the task in the submission.
        priority: The priority. Higher values are claimed first.
        after: The IDs of the tasks that must be done first.
        node: The only node that can run the task, or None if several can.
        attempts: The maximum number of claims, or None if it was not recorded.
        not_before: The earliest time at which the task may be claimed.
        deadline: The time from which the task may no longer be claimed, or 0 for no deadline.
        created: The creation revision, if it is known.
        not_before_in: Like ``not_before``, but relative to the submission.
        deadline_in: Like ``deadline``, but relative to the submission.
    """

    interval: Interval
    place: int
    priority: int
    after: tuple[str, ...]
    node: str | None
    attempts: int | None
    not_before: int
    deadline: int
    created: int | None
    not_before_in: int = 0
    deadline_in: int = 0


class Claimed(NamedTuple):
    """One task returned by a claim.

    Attributes:
        interval: The interval of the claim.
        token: The fencing token.
        attempt: The attempt number, starting at 1.
        node: The node that claimed the task.
        registration: The node's registration.
        lease: The duration of the lease.
        until: The expiry time of the lease, or None if it was not recorded.
    """

    interval: Interval
    token: int
    attempt: int
    node: str
    registration: int
    lease: int
    until: int | None


class Told(NamedTuple):
    """The outcome of an extension, completion, failure, cancellation or retry of a task.

    Attributes:
        interval: The interval of the operation.
        token: The fencing token that the operation presented, or 0 if it needs none.
        taken: Whether the operation was accepted, or None if the outcome is unknown.
        result: For a completion, the task's result.
        until: For an extension, the new expiry time, if it was recorded.
        revision: The revision of the change, if it was recorded.
        node: For an extension, the requesting node.
    """

    interval: Interval
    token: int
    taken: bool | None
    result: Any = None
    until: int | None = None
    revision: int | None = None
    node: str | None = None


UNTOLD: Final = ("untold",)
"""A placeholder for the result of a task in a list query, which does not return results."""


class Shown(NamedTuple):
    """A task as returned by a query. ``state`` is None if the task did not exist."""

    interval: Interval
    state: str | None
    token: int = 0
    attempt: int = 0
    result: Any = None
    revision: int | None = None  # the revision of the read, if recorded


class Page(NamedTuple):
    """One page of a list query, in submission order.

    The page contains every task created at a revision r with ``after`` < r <= ``through``. A
    ``through`` of None means no upper limit. ``revision`` is the revision of the read. The tasks
    also appear in ``Task.shows``.
    """

    interval: Interval
    after: int
    through: int | None
    ids: dict[str, int]  # creation revision by task ID
    revision: int | None


class Registered(NamedTuple):
    """A node's registration, or a report that renews one.

    Attributes:
        interval: The interval of the operation.
        node: The node name.
        registration: The registration token, or None if the outcome is unknown.
        until: The expiry time, if it was recorded.
        renews: Whether the operation renews an existing registration.
    """

    interval: Interval
    node: str
    registration: int | None
    until: int | None
    renews: bool


class Delivery(NamedTuple):
    """One response of an unfiltered watch: all changes with ``after`` < revision <= ``through``.

    Each event is (revision, ID, state, token). The ID and state are None for a change to a node.
    """

    interval: Interval
    after: int
    through: int
    events: list[tuple[int, str | None, str | None, int]]


class Task:
    """All records of one task. Each list is in completion order."""

    __slots__ = ("cancels", "claims", "completes", "fails", "holds", "retries", "shows", "submits")

    def __init__(self) -> None:
        self.submits: list[Submitted] = []
        self.claims: list[Claimed] = []
        self.holds: list[Told] = []  # extensions
        self.completes: list[Told] = []
        self.fails: list[Told] = []
        self.cancels: list[Told] = []
        self.retries: list[Told] = []
        self.shows: list[Shown] = []


class Records:
    """The parsed operations of a task log history.

    Attributes:
        tasks: The tasks by ID, in order of first appearance.
        registrations: The node registrations and reports.
        unsteady: The nodes for which ``drain`` or ``leave`` was invoked, even if it was rejected.
        pages: The responses to list queries.
        deliveries: The responses to watches.
        lost_claims: The claims with an unknown outcome.
        answered: The number of operations that ended with ``ok``.

    Args:
        history: The entries, in real-time order.

    Raises:
        HistoryError: The history is malformed, or is not a task log history.
    """

    def __init__(self, history: Sequence[Entry]) -> None:
        self.tasks: dict[str, Task] = {}
        self.registrations: list[Registered] = []
        self.unsteady: set[str] = set()
        self.pages: list[Page] = []
        self.deliveries: list[Delivery] = []
        self.lost_claims: list[Interval] = []
        self.answered = 0
        opened: dict[int | str, tuple[int, Entry]] = {}
        for position, entry in enumerate(history):
            if entry.process == NEMESIS:
                continue
            if entry.type == "invoke":
                if entry.process in opened:
                    raise HistoryError(f"process {entry.process} invokes twice", position)
                opened[entry.process] = (position, entry)
                continue
            begin = opened.pop(entry.process, None)
            if begin is None:
                raise HistoryError(
                    f"{entry.type} of process {entry.process} without invoke", position
                )
            if entry.type == "ok":
                self.answered += 1
                self._read(Interval(begin[0], position), begin[1], entry.value)
            elif entry.type == "info":
                self._read(Interval(begin[0], inf), begin[1], None)
        for begin in opened.values():
            self._read(Interval(begin[0], inf), begin[1], None)

    def task(self, id_: str) -> Task:
        """Return the records of a task, creating them if necessary."""
        if type(id_) is not str:
            raise TypeError(f"{id_!r} is not a task ID")
        found = self.tasks.get(id_)
        if found is None:
            found = self.tasks[id_] = Task()
        return found

    def _read(self, interval: Interval, asked: Entry, answer: Mapping[str, Any] | None) -> None:
        read = _READERS.get(asked.f)
        try:
            if read is None:
                raise ValueError(f"unknown operation {asked.f!r}")
            read(self, interval, asked.value, answer)
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            text = (
                f"invalid {asked.f} with argument {asked.value!r} and result {answer!r}: {error!r}"
            )
            raise HistoryError(text, interval.invoked) from None


# --- one parser per operation; the answer is None if the outcome is unknown -----------------------

Argument = Mapping[str, Any]
Answer = Mapping[str, Any] | None


def _taken(answer: Answer) -> bool | None:
    return None if answer is None else "refused" not in answer


def _register(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    taken = _taken(answer)
    if taken is False:
        return
    token, until = (None, None) if answer is None else (answer["registration"], answer.get("until"))
    renews = bool(asked.get("registration"))
    records.registrations.append(Registered(interval, asked["node"], token, until, renews))


def _report(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    if answer is not None and "refused" not in answer:
        told = (asked["node"], asked["registration"], answer.get("until"))
        records.registrations.append(Registered(interval, *told, renews=True))


def _unsettle(records: Records, _interval: Interval, asked: Argument, _answer: Answer) -> None:
    records.unsteady.add(asked["node"])


def _submit(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    if _taken(answer) is False:
        return
    created = {} if answer is None else answer.get("created", {})
    for place, each in enumerate(asked["tasks"]):
        task = Submitted(
            interval=interval,
            place=place,
            priority=each.get("priority", 0),
            after=tuple(each.get("after", ())),
            node=each.get("node"),
            attempts=each.get("attempts"),
            not_before=each.get("not_before", 0),
            deadline=each.get("deadline", 0),
            created=created.get(each["id"]),
            not_before_in=each.get("not_before_in", 0),
            deadline_in=each.get("deadline_in", 0),
        )
        records.task(each["id"]).submits.append(task)


def _claim(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    if answer is None:
        records.lost_claims.append(interval)
    elif "refused" not in answer:
        common = (asked["node"], asked["registration"], asked["lease"])
        for id_, token, attempt, *until in answer["claims"]:
            claimed = Claimed(interval, token, attempt, *common, *(until or [None]))
            records.task(id_).claims.append(claimed)


def _extend(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    if answer is None:
        for id_, token in asked["claims"]:
            records.task(id_).holds.append(Told(interval, token, None, node=asked["node"]))
    if answer is None or "refused" in answer:
        return
    kept, lost, until = answer["kept"], answer["lost"], answer.get("until")
    for id_, token in asked["claims"]:
        if id_ not in kept and id_ not in lost:
            raise ValueError(f"{id_!r} is in neither kept nor lost")
        held = Told(interval, token, id_ in kept, until=until, node=asked["node"])
        records.task(id_).holds.append(held)


def _complete(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    told = Told(interval, asked["token"], _taken(answer), asked["result"])
    records.task(asked["id"]).completes.append(_dated(told, answer))


def _fail(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    told = Told(interval, asked["token"], _taken(answer))
    records.task(asked["id"]).fails.append(_dated(told, answer))


def _dated(told: Told, answer: Answer) -> Told:
    return told if answer is None else told._replace(revision=answer.get("revision"))


def _cancel(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    records.task(asked["id"]).cancels.append(Told(interval, 0, _taken(answer)))


def _retry(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    records.task(asked["id"]).retries.append(Told(interval, 0, _taken(answer)))


def _show(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    if answer is not None:
        state, token, attempt, result = answer["task"] or (None, 0, 0, None)
        shown = Shown(interval, state, token, attempt, result, answer.get("revision"))
        records.task(asked["id"]).shows.append(shown)


def _list(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    if answer is None:
        return
    revision = answer.get("revision")
    for id_, _, state, token, attempt in answer["tasks"]:
        records.task(id_).shows.append(Shown(interval, state, token, attempt, UNTOLD, revision))
    ids = {id_: created for id_, created, *_ in answer["tasks"]}
    records.pages.append(Page(interval, asked["after"], answer["next"], ids, revision))


def _watch(records: Records, interval: Interval, asked: Argument, answer: Answer) -> None:
    if answer is not None and "refused" not in answer:
        events = [(revision, id_, state, token) for revision, id_, state, token in answer["events"]]
        records.deliveries.append(Delivery(interval, asked["from"], answer["through"], events))


def _pass_over(_records: Records, _interval: Interval, _asked: Argument, _answer: Answer) -> None:
    pass


_READERS = {
    "register": _register,
    "report": _report,
    "leave": _unsettle,
    "drain": _unsettle,
    "submit": _submit,
    "claim": _claim,
    "extend": _extend,
    "complete": _complete,
    "fail": _fail,
    "cancel": _cancel,
    "retry": _retry,
    "show": _show,
    "list": _list,
    "watch": _watch,
    "tick": _pass_over,
}
