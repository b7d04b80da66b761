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
from jepsen_like.workload import task_operations as task_words
from jepsen_like.workload.base import Draw, View, Workload
from jepsen_like.workload.task_operations import NODES
from statemachines.task_log.format import MICRO

MACHINE = "statemachines.task_log:TaskLog"

UNSTEADY = "n3"
"""The only node that is drained or leaves. Claim order is checked for the other nodes."""

LEASES = (MICRO // 5, MICRO, 3 * MICRO)
NODE_LEASES = (MICRO // 2, 2 * MICRO, 6 * MICRO)
BACKOFFS = (MICRO // 100, MICRO // 5)
"""Durations short enough that many of them expire in a run of a few seconds."""

OPEN_MAX = 80
"""No new tasks are submitted while this many are known to be unfinished."""

HELD_MAX = 40
STALE_MAX = 30
ASKED_MAX = 10
"""The numbers of current claims, stale claims and submissions that are remembered."""

PAGE_TASKS = 40
"""The page size of list queries during the run. The final lists use the task log's default."""

ENDED = frozenset({"done", "dead", "cancelled"})


class Known(NamedTuple):
    """The workload's knowledge of the task log.

    Attributes:
        registrations: The last known registration of each node.
        open: The creation revision of each task that is not known to be finished.
        held: The (token, node) of each current claim, by task ID.
        stale: The (task ID, token, node) of recent claims that have ended.
        now: The last observed time on the replicated clock.
        asked: The recently acknowledged submissions.
        watched: The revision up to which watches have delivered all events.
        listed: The position from which the final listing continues.
        idle: The number of operations since the last list query.
        rounds: The number of final list queries so far.
        completed: The last accepted completion.
    """

    registrations: Mapping[str, int] = {}
    open: Mapping[str, int] = {}
    held: Mapping[str, tuple[int, str]] = {}
    stale: tuple[tuple[str, int, str], ...] = ()
    now: int = 0
    asked: tuple[Any, ...] = ()
    watched: int = 0
    listed: int = 0
    idle: int = 0
    rounds: int = 0
    completed: Mapping[str, Any] | None = None


NOTHING = Known()


# --- operation generator -------------------------------------------------------------------------

WEIGHTS = {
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
REGISTER_SHARE = 0.3
"""The probability of registering a missing node. Below 1, so that nodes stay away for a while."""

REPEAT_SHARE = 0.1
"""The fraction of submissions and completions that repeat an accepted one."""

STALE_SHARE = 0.15
"""The fraction of completions, failures and extensions that use a stale token."""


def _draw(rng: Random, view: View) -> Draw:
    known: Known = view.known or NOTHING
    process = rng.choice(view.free)
    missing = [node for node in NODES if node not in known.registrations]
    if missing and (len(missing) == len(NODES) or rng.random() < REGISTER_SHARE):
        return Draw(process, "register", _registration(rng, rng.choice(missing)))
    f = rng.choices(tuple(WEIGHTS), tuple(WEIGHTS.values()))[0]
    return Draw(process, *_made(rng, f, view.number, known))


def _made(rng: Random, f: str, number: int, known: Known) -> tuple[str, Any]:
    """Return an operation named ``f``, or a claim if ``f`` has nothing to act on."""
    node = rng.choice(sorted(known.registrations))
    asked: dict[str, Any] = {"node": node, "registration": known.registrations[node]}
    if f == "submit" and known.asked and rng.random() < REPEAT_SHARE:
        return f, rng.choice(known.asked)
    if f == "submit" and len(known.open) < OPEN_MAX:
        return f, {"tasks": _tasks(rng, number, known)}
    if f == "complete" and known.completed and rng.random() < REPEAT_SHARE:
        return f, known.completed
    if f in ("complete", "fail", "extend") and (known.held or known.stale):
        return f, _with_token(rng, f, number, known, asked)
    if f in ("show", "cancel", "retry") and (known.open or known.stale):
        ended = [id_ for id_, _, _ in known.stale]
        ids = ended if f == "retry" and ended else [*known.open, *ended]
        return f, {"id": rng.choice(ids)}
    if f == "list":
        after = rng.choice([0, *known.open.values()])
        return f, {"after": after, "limit": PAGE_TASKS}
    if f == "watch":
        return f, {"from": 0 if rng.random() < STALE_SHARE else known.watched}
    if f == "drain":
        return f, {"node": UNSTEADY, "drained": rng.random() < 0.5}
    if f == "leave" and UNSTEADY in known.registrations:
        return f, {"node": UNSTEADY, "registration": known.registrations[UNSTEADY]}
    if f in ("tick", "report"):
        return f, {} if f == "tick" else asked
    if f == "register":
        return f, _registration(rng, node)
    return "claim", asked | {"count": rng.randint(1, 4), "lease": rng.choice(LEASES)}


def _registration(rng: Random, node: str) -> dict[str, Any]:
    return {"node": node, "lease": rng.choice(NODE_LEASES)}


def _tasks(rng: Random, number: int, known: Known) -> list[dict[str, Any]]:
    """Generate one to three tasks, most pinned to a node and some delayed or dependent."""
    tasks = []
    for place in range(rng.randint(1, 3)):
        task: dict[str, Any] = {
            "id": f"t{number}-{place}",
            "priority": rng.randint(0, 2),
            "node": rng.choice((*NODES, *NODES, None)),
            "attempts": rng.choice((1, 3, 100)),
            "backoff": rng.choice(BACKOFFS),
        }
        chance = rng.random()
        if chance < 0.15 and known.open:
            task["after"] = [rng.choice(sorted(known.open))]
        elif chance < 0.25:
            task["not_before_in"] = MICRO // 2
        elif chance < 0.3:
            task["deadline_in"] = 2 * MICRO
        tasks.append(task)
    return tasks


def _with_token(
    rng: Random, f: str, number: int, known: Known, asked: dict[str, Any]
) -> dict[str, Any]:
    """Build the argument for an operation on a claim, which is usually current but may be stale."""
    if known.stale and (not known.held or rng.random() < STALE_SHARE):
        id_, token, node = rng.choice(known.stale)
    else:
        id_ = rng.choice(sorted(known.held))
        token, node = known.held[id_]
    if f == "extend":
        registration = known.registrations.get(node, asked["registration"])
        claims = [[id_, token]]
        return {
            "node": node,
            "registration": registration,
            "claims": claims,
            "lease": rng.choice(LEASES),
        }
    told = {"id": id_, "token": token}
    return told | ({"result": number} if f == "complete" else {"retry": rng.random() < 0.8})


# --- final drain ---------------------------------------------------------------------------------

DRAIN_OPERATIONS = 30
"""The number of operations between two list queries during the final drain."""


IMPATIENT_ROUNDS = 200
"""After this many final list queries, all unfinished tasks are canceled.

If a node's clock was hours ahead, the replicated clock may later stall for hours.
Delayed tasks would not become due during the run.
"""


def closing(impatient_rounds: int) -> Callable[[Random, View], Draw]:
    """Return the generator of the final operations; see ``IMPATIENT_ROUNDS``."""
    return partial(_close, impatient_rounds)


def _close(impatient_rounds: int, rng: Random, view: View) -> Draw:
    """Register all nodes, complete held tasks, claim waiting ones, then list page by page."""
    known: Known = view.known or NOTHING
    process = view.free[0]
    missing = [node for node in NODES if node not in known.registrations]
    if missing:
        return Draw(process, "register", {"node": missing[0], "lease": NODE_LEASES[-1]})
    if known.idle == 0:
        return Draw(process, "drain", {"node": UNSTEADY, "drained": False})
    if known.held:
        id_, (token, _) = next(iter(sorted(known.held.items())))
        return Draw(process, "complete", {"id": id_, "token": token, "result": view.number})
    if known.rounds >= impatient_rounds and known.open and not known.listed:
        return Draw(process, "cancel", {"id": next(iter(known.open))})
    if known.listed or known.idle >= DRAIN_OPERATIONS:
        return Draw(process, "list", {"after": known.listed, "limit": None})
    node = rng.choice(sorted(known.registrations))
    asked = {"node": node, "registration": known.registrations[node]}
    if known.idle % 5 == 1:
        return Draw(process, "report", asked)
    return Draw(process, "claim", asked | {"count": 64, "lease": LEASES[-1]})


def _settled(entry: Any) -> bool:
    """Return whether a listing reached its last page and found no unfinished task there.

    Earlier pages need no check, because a listing stops at the first page that has an unfinished
    task.
    """
    return (
        entry.type == "ok"
        and entry.f == "list"
        and entry.value["next"] is None
        and not _unfinished(entry.value)
    )


def _unfinished(page: Mapping[str, Any]) -> bool:
    return any(state not in ENDED for _, _, state, _, _ in page["tasks"])


# --- knowledge updates ---------------------------------------------------------------------------


def _learn(known: Any, f: str, argument: Any, value: Any) -> Known:
    learnt: Known = known or NOTHING
    learnt = learnt._replace(idle=0 if f == "list" else learnt.idle + 1)
    if "refused" in value:
        return _learn_refused(learnt, f, argument)
    if f == "submit":
        asked = (*learnt.asked, argument)[-ASKED_MAX:]
        return learnt._replace(open={**learnt.open, **value["created"]}, asked=asked)
    if f == "register":
        now = value["until"] - argument["lease"]
        registrations = {**learnt.registrations, argument["node"]: value["registration"]}
        return learnt._replace(registrations=registrations, now=max(now, learnt.now))
    if f == "leave":
        return _without_node(learnt, argument["node"])
    if f == "claim":
        return _learn_claims(learnt, argument, value["claims"])
    if f == "extend":
        return _let_go(learnt, value["lost"])
    if f == "complete":
        learnt = learnt._replace(completed=argument)
    if f in ("complete", "fail", "cancel"):
        learnt = _let_go(learnt, [argument["id"]])
        return learnt if f == "fail" else _close_task(learnt, argument["id"])
    if f == "watch":
        return learnt._replace(watched=max(learnt.watched, value["through"]))
    if f == "list":
        return _learn_list(learnt, argument, value)
    return learnt


def _learn_list(known: Known, argument: Any, value: Any) -> Known:
    still = {id_: created for id_, created, state, _, _ in value["tasks"] if state not in ENDED}
    listed = {id_ for id_, *_ in value["tasks"]}
    rest = {id_: created for id_, created in known.open.items() if id_ not in listed}
    sound = not still and value["next"] is not None
    return known._replace(
        open={**rest, **still},
        listed=value["next"] if sound else 0,
        rounds=known.rounds + (argument["limit"] is None),
    )


def _learn_refused(known: Known, f: str, argument: Any) -> Known:
    if f in ("report", "claim", "extend", "leave"):
        node = argument["node"]
        same = known.registrations.get(node) == argument["registration"]
        return _without_node(known, node) if same else known
    if f in ("complete", "fail"):
        return _let_go(known, [argument["id"]], argument["token"])
    if f == "cancel":  # the task has presumably finished; if not, a later list re-adds it
        return _close_task(known, argument["id"])
    return known


def _without_node(known: Known, node: str) -> Known:
    registrations = {name: each for name, each in known.registrations.items() if name != node}
    return known._replace(registrations=registrations)


def _learn_claims(known: Known, argument: Any, claims: Any) -> Known:
    held = dict(known.held)
    now = known.now
    for id_, token, _, until in claims:
        held[id_] = (token, argument["node"])
        now = max(now, until - argument["lease"])
    over = list(held)[: max(0, len(held) - HELD_MAX)]
    return _let_go(known._replace(held=held, now=now), over)


def _let_go(known: Known, ids: Any, token: int | None = None) -> Known:
    """Move ended claims to ``stale``, so that their tokens can be tried again."""
    over = [
        (id_, *known.held[id_])
        for id_ in ids
        if id_ in known.held and token in (None, known.held[id_][0])
    ]
    gone = {id_ for id_, _, _ in over}
    held = {id_: each for id_, each in known.held.items() if id_ not in gone}
    return known._replace(held=held, stale=(*known.stale, *over)[-STALE_MAX:])


def _close_task(known: Known, ended: str) -> Known:
    if ended not in known.open:
        return known
    return known._replace(open={id_: at for id_, at in known.open.items() if id_ != ended})


def _observed(f: str, value: Any) -> bool:
    return bool(
        (f == "claim" and value.get("claims"))
        or (f == "show" and value.get("task"))
        or (f == "watch" and value.get("events"))
    )


def _lacking(history: Sequence[Entry]) -> list[str]:
    """Return the important rare events that did not occur in this history."""
    seen = dict.fromkeys(
        (
            "no completion was refused",
            "no task was claimed a second time",
            "no node registered a second time",
        ),
        True,
    )
    nodes: set[str] = set()
    for asked, entry in _answered(history):
        if asked.f == "complete" and "refused" in entry.value:
            seen["no completion was refused"] = False
        elif asked.f == "claim" and any(each[2] > 1 for each in entry.value.get("claims", ())):
            seen["no task was claimed a second time"] = False
        elif asked.f == "register" and "registration" in entry.value:
            if asked.value["node"] in nodes:
                seen["no node registered a second time"] = False
            nodes.add(asked.value["node"])
    return [text for text, missing in seen.items() if missing]


def _answered(history: Sequence[Entry]) -> Iterator[tuple[Entry, Entry]]:
    asked: dict[int | str, Entry] = {}
    for entry in history:
        if entry.type == "invoke":
            asked[entry.process] = entry
        elif entry.type == "ok":
            yield asked[entry.process], entry


TASKS = Workload(
    name="tasks",
    summary="the task log: leases, fencing tokens, lost workers",
    model="tasks",
    machine=MACHINE,
    draw=_draw,
    request=task_words.request,
    reply=task_words.reply,
    refusal=task_words.refusal,
    observed=_observed,
    learn=_learn,
    final=("list", {"after": 0, "limit": None}),
    settled=_settled,
    keyed=False,
    closing=closing(IMPATIENT_ROUNDS),
    lacking=_lacking,
)
