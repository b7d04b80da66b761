"""The ``tasks`` workload: a few worker nodes and many small tasks on the task log.

The history has no keys; its format is described in ``jepsen_like.checkers.task_records``. Each
process acts as client, worker and administrator. Any process may complete a task that another one
claimed, sometimes with a stale token. Leases are short and reports are rare, so nodes often expire
and register again. At the end, the workload claims, completes and lists tasks until none is left.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple

from jepsen_like.history import Entry
from jepsen_like.workload import task_operations as task_operations
from jepsen_like.workload.base import GeneratedOperation, View, Workload
from jepsen_like.workload.task_operations import NODES
from statemachines.task_log.format import MICRO

MACHINE_CLASS_PATH = "statemachines.task_log:TaskLog"

DRAINING_NODE = "n3"
"""The only node that is drained or leaves. Claim order is checked for the other nodes."""

CLAIM_TTLS_US = (MICRO // 5, MICRO, 3 * MICRO)
NODE_TTLS_US = (MICRO // 2, 2 * MICRO, 6 * MICRO)
BACKOFFS_US = (MICRO // 100, MICRO // 5)
"""Durations short enough that many of them expire in a run of a few seconds."""

OPEN_TASKS_MAX = 80
"""No new tasks are submitted while this many are known to be unfinished."""

TRACKED_CLAIMS_MAX = 40
TRACKED_STALE_CLAIMS_MAX = 30
TRACKED_SUBMISSIONS_MAX = 10
"""The numbers of current claims, stale claims and submissions that are remembered."""

PAGE_SIZE = 40
"""The page size of list queries during the run. The final lists use the task log's default."""

FINAL_STATES = frozenset({"done", "dead", "cancelled"})


class TaskLogView(NamedTuple):
    """The workload's knowledge of the task log.

    Attributes:
        registrations: The last known registration of each node.
        open: The creation revision of each task that is not known to be finished.
        claims: The (token, node) of each current claim, by task ID.
        stale_claims: The (task ID, token, node) of recent claims that have ended.
        now: The last observed time on the replicated clock.
        submissions: The recently acknowledged submissions.
        watch_revision: The revision up to which watches have delivered all events.
        list_cursor: The position from which the final listing continues.
        ops_since_list: The number of operations since the last list query.
        drain_rounds: The number of final list queries so far.
        last_completion: The last accepted completion.
    """

    registrations: Mapping[str, int] = {}
    open: Mapping[str, int] = {}
    claims: Mapping[str, tuple[int, str]] = {}
    stale_claims: tuple[tuple[str, int, str], ...] = ()
    now: int = 0
    submissions: tuple[Any, ...] = ()
    watch_revision: int = 0
    list_cursor: int = 0
    ops_since_list: int = 0
    drain_rounds: int = 0
    last_completion: Mapping[str, Any] | None = None


EMPTY_VIEW = TaskLogView()


# --- operation generator -------------------------------------------------------------------------

OPERATION_WEIGHTS = {
    "submit": 5,
    "claim": 6,
    "complete": 8,
    "fail": 2,
    "extend": 3,
    "report": 3,
    "show": 3,
    "list": 1,
    "watch": 2,
    "cancel": 0.5,
    "retry": 1,
    "tick": 0.5,
    "drain": 0.2,
    "leave": 0.1,
    "register": 0.1,
}
REGISTER_PROBABILITY = 0.3
"""The probability of registering a missing node. Below 1, so that nodes stay away for a while."""

DUPLICATE_REQUEST_RATE = 0.1
"""The fraction of submissions and completions that repeat an accepted one."""

STALE_TOKEN_RATE = 0.15
"""The fraction of completions, failures and extensions that use a stale token."""


def _generate_operation(rng: Random, view: View) -> GeneratedOperation:
    log: TaskLogView = view.known or EMPTY_VIEW
    process = rng.choice(view.free)
    missing = [node for node in NODES if node not in log.registrations]
    if missing and (len(missing) == len(NODES) or rng.random() < REGISTER_PROBABILITY):
        return GeneratedOperation(
            process, "register", _random_registration(rng, rng.choice(missing))
        )
    f = rng.choices(tuple(OPERATION_WEIGHTS), tuple(OPERATION_WEIGHTS.values()))[0]
    return GeneratedOperation(process, *_build_operation(rng, f, view.number, log))


def _build_operation(rng: Random, f: str, number: int, log: TaskLogView) -> tuple[str, Any]:
    """Return an operation named ``f``, or a claim if ``f`` has nothing to act on."""
    node = rng.choice(sorted(log.registrations))
    worker: dict[str, Any] = {"node": node, "registration": log.registrations[node]}
    if f == "submit" and log.submissions and rng.random() < DUPLICATE_REQUEST_RATE:
        return f, rng.choice(log.submissions)
    if f == "submit" and len(log.open) < OPEN_TASKS_MAX:
        return f, {"tasks": _generate_tasks(rng, number, log)}
    if f == "complete" and log.last_completion and rng.random() < DUPLICATE_REQUEST_RATE:
        return f, log.last_completion
    if f in ("complete", "fail", "extend") and (log.claims or log.stale_claims):
        return f, _claim_arguments(rng, f, number, log, worker)
    if f in ("show", "cancel", "retry") and (log.open or log.stale_claims):
        stale_ids = [id_ for id_, _, _ in log.stale_claims]
        ids = stale_ids if f == "retry" and stale_ids else [*log.open, *stale_ids]
        return f, {"id": rng.choice(ids)}
    if f == "list":
        after = rng.choice([0, *log.open.values()])
        return f, {"after": after, "limit": PAGE_SIZE}
    if f == "watch":
        return f, {"from": 0 if rng.random() < STALE_TOKEN_RATE else log.watch_revision}
    if f == "drain":
        return f, {"node": DRAINING_NODE, "drained": rng.random() < 0.5}
    if f == "leave" and DRAINING_NODE in log.registrations:
        return f, {"node": DRAINING_NODE, "registration": log.registrations[DRAINING_NODE]}
    if f in ("tick", "report"):
        return f, {} if f == "tick" else worker
    if f == "register":
        return f, _random_registration(rng, node)
    return "claim", worker | {"count": rng.randint(1, 4), "lease": rng.choice(CLAIM_TTLS_US)}


def _random_registration(rng: Random, node: str) -> dict[str, Any]:
    return {"node": node, "lease": rng.choice(NODE_TTLS_US)}


def _generate_tasks(rng: Random, number: int, log: TaskLogView) -> list[dict[str, Any]]:
    """Generate one to three tasks, most pinned to a node and some delayed or dependent."""
    tasks = []
    for index in range(rng.randint(1, 3)):
        task: dict[str, Any] = {
            "id": f"t{number}-{index}",
            "priority": rng.randint(0, 2),
            "node": rng.choice((*NODES, *NODES, None)),
            "attempts": rng.choice((1, 3, 100)),
            "backoff": rng.choice(BACKOFFS_US),
        }
        sample = rng.random()
        if sample < 0.15 and log.open:
            task["after"] = [rng.choice(sorted(log.open))]
        elif sample < 0.25:
            task["not_before_in"] = MICRO // 2
        elif sample < 0.3:
            task["deadline_in"] = 2 * MICRO
        tasks.append(task)
    return tasks


def _claim_arguments(
    rng: Random, f: str, number: int, log: TaskLogView, worker: dict[str, Any]
) -> dict[str, Any]:
    """Build the argument for an operation on a claim, which is usually current but may be stale."""
    if log.stale_claims and (not log.claims or rng.random() < STALE_TOKEN_RATE):
        id_, token, node = rng.choice(log.stale_claims)
    else:
        id_ = rng.choice(sorted(log.claims))
        token, node = log.claims[id_]
    if f == "extend":
        registration = log.registrations.get(node, worker["registration"])
        claims = [[id_, token]]
        return {
            "node": node,
            "registration": registration,
            "claims": claims,
            "lease": rng.choice(CLAIM_TTLS_US),
        }
    claim = {"id": id_, "token": token}
    return claim | ({"result": number} if f == "complete" else {"retry": rng.random() < 0.8})


# --- final drain ---------------------------------------------------------------------------------

OPS_PER_DRAIN_ROUND = 30
"""The number of operations between two list queries during the final drain."""


CANCEL_AFTER_ROUNDS = 200
"""After this many final list queries, all unfinished tasks are canceled.

If a node's clock was hours ahead, the replicated clock may later stall for hours.
Delayed tasks would not become due during the run.
"""


def make_drain_generator(cancel_after_rounds: int) -> Callable[[Random, View], GeneratedOperation]:
    """Return the generator of the final operations; see ``CANCEL_AFTER_ROUNDS``."""
    return partial(_generate_drain_operation, cancel_after_rounds)


def _generate_drain_operation(
    cancel_after_rounds: int, rng: Random, view: View
) -> GeneratedOperation:
    """Register all nodes, complete held tasks, claim waiting ones, then list page by page."""
    log: TaskLogView = view.known or EMPTY_VIEW
    process = view.free[0]
    missing = [node for node in NODES if node not in log.registrations]
    if missing:
        return GeneratedOperation(
            process, "register", {"node": missing[0], "lease": NODE_TTLS_US[-1]}
        )
    if log.ops_since_list == 0:
        return GeneratedOperation(process, "drain", {"node": DRAINING_NODE, "drained": False})
    if log.claims:
        id_, (token, _) = next(iter(sorted(log.claims.items())))
        return GeneratedOperation(
            process, "complete", {"id": id_, "token": token, "result": view.number}
        )
    if log.drain_rounds >= cancel_after_rounds and log.open and not log.list_cursor:
        return GeneratedOperation(process, "cancel", {"id": next(iter(log.open))})
    if log.list_cursor or log.ops_since_list >= OPS_PER_DRAIN_ROUND:
        return GeneratedOperation(process, "list", {"after": log.list_cursor, "limit": None})
    node = rng.choice(sorted(log.registrations))
    worker = {"node": node, "registration": log.registrations[node]}
    if log.ops_since_list % 5 == 1:
        return GeneratedOperation(process, "report", worker)
    return GeneratedOperation(process, "claim", worker | {"count": 64, "lease": CLAIM_TTLS_US[-1]})


def _is_drained(entry: Any) -> bool:
    """Return whether a listing reached its last page and found no unfinished task there.

    Earlier pages need no check, because a listing stops at the first page that has an unfinished
    task.
    """
    return (
        entry.type == "ok"
        and entry.f == "list"
        and entry.value["next"] is None
        and not _has_unfinished_tasks(entry.value)
    )


def _has_unfinished_tasks(page: Mapping[str, Any]) -> bool:
    return any(state not in FINAL_STATES for _, _, state, _, _ in page["tasks"])


# --- knowledge updates ---------------------------------------------------------------------------


def _update_view(log: Any, f: str, argument: Any, value: Any) -> TaskLogView:
    updated_view: TaskLogView = log or EMPTY_VIEW
    updated_view = updated_view._replace(
        ops_since_list=0 if f == "list" else updated_view.ops_since_list + 1
    )
    if "refused" in value:
        return _record_rejection(updated_view, f, argument)
    if f == "submit":
        submissions = (*updated_view.submissions, argument)[-TRACKED_SUBMISSIONS_MAX:]
        return updated_view._replace(
            open={**updated_view.open, **value["created"]}, submissions=submissions
        )
    if f == "register":
        now = value["until"] - argument["lease"]
        registrations = {**updated_view.registrations, argument["node"]: value["registration"]}
        return updated_view._replace(registrations=registrations, now=max(now, updated_view.now))
    if f == "leave":
        return _without_node(updated_view, argument["node"])
    if f == "claim":
        return _record_claims(updated_view, argument, value["claims"])
    if f == "extend":
        return _release_claims(updated_view, value["lost"])
    if f == "complete":
        updated_view = updated_view._replace(last_completion=argument)
    if f in ("complete", "fail", "cancel"):
        updated_view = _release_claims(updated_view, [argument["id"]])
        return updated_view if f == "fail" else _close_task(updated_view, argument["id"])
    if f == "watch":
        return updated_view._replace(
            watch_revision=max(updated_view.watch_revision, value["through"])
        )
    if f == "list":
        return _record_listing(updated_view, argument, value)
    return updated_view


def _record_listing(log: TaskLogView, argument: Any, value: Any) -> TaskLogView:
    unfinished_tasks = {
        id_: created for id_, created, state, _, _ in value["tasks"] if state not in FINAL_STATES
    }
    listed_ids = {id_ for id_, *_ in value["tasks"]}
    rest = {id_: created for id_, created in log.open.items() if id_ not in listed_ids}
    has_next = not unfinished_tasks and value["next"] is not None
    return log._replace(
        open={**rest, **unfinished_tasks},
        list_cursor=value["next"] if has_next else 0,
        drain_rounds=log.drain_rounds + (argument["limit"] is None),
    )


def _record_rejection(log: TaskLogView, f: str, argument: Any) -> TaskLogView:
    if f in ("report", "claim", "extend", "leave"):
        node = argument["node"]
        same = log.registrations.get(node) == argument["registration"]
        return _without_node(log, node) if same else log
    if f in ("complete", "fail"):
        return _release_claims(log, [argument["id"]], argument["token"])
    if f == "cancel":  # the task has presumably finished; if not, a later list re-adds it
        return _close_task(log, argument["id"])
    return log


def _without_node(log: TaskLogView, node: str) -> TaskLogView:
    registrations = {name: each for name, each in log.registrations.items() if name != node}
    return log._replace(registrations=registrations)


def _record_claims(log: TaskLogView, argument: Any, claims: Any) -> TaskLogView:
    active = dict(log.claims)
    now = log.now
    for id_, token, _, until in claims:
        active[id_] = (token, argument["node"])
        now = max(now, until - argument["lease"])
    released = list(active)[: max(0, len(active) - TRACKED_CLAIMS_MAX)]
    return _release_claims(log._replace(claims=active, now=now), released)


def _release_claims(log: TaskLogView, ids: Any, token: int | None = None) -> TaskLogView:
    """Move ended claims to ``stale_claims``, so that their tokens can be tried again."""
    released = [
        (id_, *log.claims[id_])
        for id_ in ids
        if id_ in log.claims and token in (None, log.claims[id_][0])
    ]
    released_ids = {id_ for id_, _, _ in released}
    active = {id_: each for id_, each in log.claims.items() if id_ not in released_ids}
    return log._replace(
        claims=active, stale_claims=(*log.stale_claims, *released)[-TRACKED_STALE_CLAIMS_MAX:]
    )


def _close_task(log: TaskLogView, task_id: str) -> TaskLogView:
    if task_id not in log.open:
        return log
    return log._replace(open={id_: at for id_, at in log.open.items() if id_ != task_id})


def _observes_write(f: str, value: Any) -> bool:
    return bool(
        (f == "claim" and value.get("claims"))
        or (f == "show" and value.get("task"))
        or (f == "watch" and value.get("events"))
    )


def _coverage_gaps(history: Sequence[Entry]) -> list[str]:
    """Return the important rare events that did not occur in this history."""
    gaps = dict.fromkeys(
        (
            "no completion was refused",
            "no task was claimed a second time",
            "no node registered a second time",
        ),
        True,
    )
    nodes: set[str] = set()
    for invocation, entry in _completed_pairs(history):
        if invocation.f == "complete" and "refused" in entry.value:
            gaps["no completion was refused"] = False
        elif invocation.f == "claim" and any(each[2] > 1 for each in entry.value.get("claims", ())):
            gaps["no task was claimed a second time"] = False
        elif invocation.f == "register" and "registration" in entry.value:
            if invocation.value["node"] in nodes:
                gaps["no node registered a second time"] = False
            nodes.add(invocation.value["node"])
    return [text for text, missing in gaps.items() if missing]


def _completed_pairs(history: Sequence[Entry]) -> Iterator[tuple[Entry, Entry]]:
    pending: dict[int | str, Entry] = {}
    for entry in history:
        if entry.type == "invoke":
            pending[entry.process] = entry
        elif entry.type == "ok":
            yield pending[entry.process], entry


TASK_WORKLOAD = Workload(
    name="tasks",
    summary="the task log: leases, fencing tokens, lost workers",
    model="tasks",
    machine=MACHINE_CLASS_PATH,
    draw=_generate_operation,
    request=task_operations.encode_request,
    reply=task_operations.decode_reply,
    refusal=task_operations.decode_rejection,
    observed=_observes_write,
    learn=_update_view,
    final=("list", {"after": 0, "limit": None}),
    settled=_is_drained,
    keyed=False,
    closing=make_drain_generator(CANCEL_AFTER_ROUNDS),
    lacking=_coverage_gaps,
)
