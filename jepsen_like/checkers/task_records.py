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
        completed: The position of the response, or infinity if the outcome is unknown.
    """

    invoked: int
    completed: float


Violation = tuple[str, Interval]
"""A violation: its description, and the interval of the offending operation."""


class Submission(NamedTuple):
    """One task of a submission.

    Attributes:
        interval: The interval of the submission.
        position: The zero-based index of the task in the submission.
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
    position: int
    priority: int
    after: tuple[str, ...]
    node: str | None
    attempts: int | None
    not_before: int
    deadline: int
    created: int | None
    not_before_in: int = 0
    deadline_in: int = 0


class Claim(NamedTuple):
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


class TaskOutcome(NamedTuple):
    """The outcome of an extension, completion, failure, cancellation or retry of a task.

    Attributes:
        interval: The interval of the operation.
        token: The fencing token that the operation presented, or 0 if it needs none.
        accepted: Whether the operation was accepted, or None if the outcome is unknown.
        result: For a completion, the task's result.
        until: For an extension, the new expiry time, if it was recorded.
        revision: The revision of the change, if it was recorded.
        node: For an extension, the requesting node.
    """

    interval: Interval
    token: int
    accepted: bool | None
    result: Any = None
    until: int | None = None
    revision: int | None = None
    node: str | None = None


RESULT_OMITTED: Final = ("untold",)
"""A placeholder for the result of a task in a list query, which does not return results."""


class TaskRead(NamedTuple):
    """A task as returned by a query. ``state`` is None if the task did not exist."""

    interval: Interval
    state: str | None
    token: int = 0
    attempt: int = 0
    result: Any = None
    revision: int | None = None  # the revision of the read, if recorded


class TaskListPage(NamedTuple):
    """One page of a list query, in submission order.

    The page contains every task created at a revision r with ``after`` < r <= ``through``. A
    ``through`` of None means no upper limit. ``revision`` is the revision of the read. The tasks
    also appear in ``Task.reads``.
    """

    interval: Interval
    after: int
    through: int | None
    ids: dict[str, int]  # creation revision by task ID
    revision: int | None


class Registration(NamedTuple):
    """A node's registration, or a report that renews one.

    Attributes:
        interval: The interval of the operation.
        node: The node name.
        registration: The registration token, or None if the outcome is unknown.
        until: The expiry time, if it was recorded.
        is_renewal: Whether the operation renews an existing registration.
    """

    interval: Interval
    node: str
    registration: int | None
    until: int | None
    is_renewal: bool


class WatchResponse(NamedTuple):
    """One response of an unfiltered watch: all changes with ``after`` < revision <= ``through``.

    Each event is (revision, ID, state, token). The ID and state are None for a change to a node.
    """

    interval: Interval
    after: int
    through: int
    events: list[tuple[int, str | None, str | None, int]]


class Task:
    """All records of one task. Each list is in completion order."""

    __slots__ = (
        "cancels",
        "claims",
        "completions",
        "extensions",
        "failures",
        "reads",
        "retries",
        "submissions",
    )

    def __init__(self) -> None:
        self.submissions: list[Submission] = []
        self.claims: list[Claim] = []
        self.extensions: list[TaskOutcome] = []  # extensions
        self.completions: list[TaskOutcome] = []
        self.failures: list[TaskOutcome] = []
        self.cancels: list[TaskOutcome] = []
        self.retries: list[TaskOutcome] = []
        self.reads: list[TaskRead] = []


class TaskHistory:
    """The parsed operations of a task log history.

    Attributes:
        tasks: The tasks by ID, in order of first appearance.
        registrations: The node registrations and reports.
        draining_nodes: The nodes for which ``drain`` or ``leave`` was invoked, even if it was
            rejected.
        pages: The responses to list queries.
        deliveries: The responses to watches.
        indeterminate_claims: The claims with an unknown outcome.
        completed: The number of operations that ended with ``ok``.

    Args:
        history: The entries, in real-time order.

    Raises:
        HistoryError: The history is malformed, or is not a task log history.
    """

    def __init__(self, history: Sequence[Entry]) -> None:
        self.tasks: dict[str, Task] = {}
        self.registrations: list[Registration] = []
        self.draining_nodes: set[str] = set()
        self.pages: list[TaskListPage] = []
        self.deliveries: list[WatchResponse] = []
        self.indeterminate_claims: list[Interval] = []
        self.completed = 0
        pending: dict[int | str, tuple[int, Entry]] = {}
        for position, entry in enumerate(history):
            if entry.process == NEMESIS:
                continue
            if entry.type == "invoke":
                if entry.process in pending:
                    raise HistoryError(f"process {entry.process} invokes twice", position)
                pending[entry.process] = (position, entry)
                continue
            invocation = pending.pop(entry.process, None)
            if invocation is None:
                raise HistoryError(
                    f"{entry.type} of process {entry.process} without invoke", position
                )
            if entry.type == "ok":
                self.completed += 1
                self._parse_operation(Interval(invocation[0], position), invocation[1], entry.value)
            elif entry.type == "info":
                self._parse_operation(Interval(invocation[0], inf), invocation[1], None)
        for invocation in pending.values():
            self._parse_operation(Interval(invocation[0], inf), invocation[1], None)

    def task(self, id_: str) -> Task:
        """Return the records of a task, creating them if necessary."""
        if type(id_) is not str:
            raise TypeError(f"{id_!r} is not a task ID")
        found = self.tasks.get(id_)
        if found is None:
            found = self.tasks[id_] = Task()
        return found

    def _parse_operation(
        self, interval: Interval, request: Entry, response: Mapping[str, Any] | None
    ) -> None:
        read = _OPERATION_PARSERS.get(request.f)
        try:
            if read is None:
                raise ValueError(f"unknown operation {request.f!r}")
            read(self, interval, request.value, response)
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            text = (
                f"invalid {request.f} with argument {request.value!r} and result"
                f" {response!r}: {error!r}"
            )
            raise HistoryError(text, interval.invoked) from None


# --- one parser per operation; the answer is None if the outcome is unknown -----------------------

RequestArguments = Mapping[str, Any]
Response = Mapping[str, Any] | None


def _was_accepted(response: Response) -> bool | None:
    return None if response is None else "refused" not in response


def _parse_register(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    accepted = _was_accepted(response)
    if accepted is False:
        return
    token, until = (
        (None, None) if response is None else (response["registration"], response.get("until"))
    )
    is_renewal = bool(request.get("registration"))
    records.registrations.append(Registration(interval, request["node"], token, until, is_renewal))


def _parse_report(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    if response is not None and "refused" not in response:
        fields = (request["node"], request["registration"], response.get("until"))
        records.registrations.append(Registration(interval, *fields, is_renewal=True))


def _parse_drain(
    records: TaskHistory, _interval: Interval, request: RequestArguments, _response: Response
) -> None:
    records.draining_nodes.add(request["node"])


def _parse_submit(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    if _was_accepted(response) is False:
        return
    created = {} if response is None else response.get("created", {})
    for position, each in enumerate(request["tasks"]):
        task = Submission(
            interval=interval,
            position=position,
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
        records.task(each["id"]).submissions.append(task)


def _parse_claim(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    if response is None:
        records.indeterminate_claims.append(interval)
    elif "refused" not in response:
        common_fields = (request["node"], request["registration"], request["lease"])
        for id_, token, attempt, *until in response["claims"]:
            claim = Claim(interval, token, attempt, *common_fields, *(until or [None]))
            records.task(id_).claims.append(claim)


def _parse_extend(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    if response is None:
        for id_, token in request["claims"]:
            records.task(id_).extensions.append(
                TaskOutcome(interval, token, None, node=request["node"])
            )
    if response is None or "refused" in response:
        return
    kept, lost, until = response["kept"], response["lost"], response.get("until")
    for id_, token in request["claims"]:
        if id_ not in kept and id_ not in lost:
            raise ValueError(f"{id_!r} is in neither kept nor lost")
        extension = TaskOutcome(interval, token, id_ in kept, until=until, node=request["node"])
        records.task(id_).extensions.append(extension)


def _parse_complete(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    outcome = TaskOutcome(interval, request["token"], _was_accepted(response), request["result"])
    records.task(request["id"]).completions.append(_with_revision(outcome, response))


def _parse_fail(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    outcome = TaskOutcome(interval, request["token"], _was_accepted(response))
    records.task(request["id"]).failures.append(_with_revision(outcome, response))


def _with_revision(outcome: TaskOutcome, response: Response) -> TaskOutcome:
    return outcome if response is None else outcome._replace(revision=response.get("revision"))


def _parse_cancel(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    records.task(request["id"]).cancels.append(TaskOutcome(interval, 0, _was_accepted(response)))


def _parse_retry(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    records.task(request["id"]).retries.append(TaskOutcome(interval, 0, _was_accepted(response)))


def _parse_show(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    if response is not None:
        state, token, attempt, result = response["task"] or (None, 0, 0, None)
        read = TaskRead(interval, state, token, attempt, result, response.get("revision"))
        records.task(request["id"]).reads.append(read)


def _parse_list(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    if response is None:
        return
    revision = response.get("revision")
    for id_, _, state, token, attempt in response["tasks"]:
        records.task(id_).reads.append(
            TaskRead(interval, state, token, attempt, RESULT_OMITTED, revision)
        )
    ids = {id_: created for id_, created, *_ in response["tasks"]}
    records.pages.append(TaskListPage(interval, request["after"], response["next"], ids, revision))


def _parse_watch(
    records: TaskHistory, interval: Interval, request: RequestArguments, response: Response
) -> None:
    if response is not None and "refused" not in response:
        events = [
            (revision, id_, state, token) for revision, id_, state, token in response["events"]
        ]
        records.deliveries.append(
            WatchResponse(interval, request["from"], response["through"], events)
        )


def _ignore_operation(
    _records: TaskHistory, _interval: Interval, _request: RequestArguments, _response: Response
) -> None:
    pass


_OPERATION_PARSERS = {
    "register": _parse_register,
    "report": _parse_report,
    "leave": _parse_drain,
    "drain": _parse_drain,
    "submit": _parse_submit,
    "claim": _parse_claim,
    "extend": _parse_extend,
    "complete": _parse_complete,
    "fail": _parse_fail,
    "cancel": _parse_cancel,
    "retry": _parse_retry,
    "show": _parse_show,
    "list": _parse_list,
    "watch": _parse_watch,
    "tick": _ignore_operation,
}
