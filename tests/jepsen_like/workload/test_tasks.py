"""The task log workload: generated operations, tracked state and the final phase."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any

import pytest

from jepsen_like.history import Entry
from jepsen_like.workload.base import InvalidResponse, View
from jepsen_like.workload.catalog import find
from jepsen_like.workload.task_operations import NODES
from jepsen_like.workload.tasks import TASK_WORKLOAD, TaskLogView, make_drain_generator
from paxos.core.state_machine import Stamp
from statemachines.task_log.machine import TaskLog
from tests.jepsen_like.checkers.history_builder import HistoryBuilder

POPULATED_VIEW = TaskLogView(
    registrations={node: at for at, node in enumerate(NODES, 1)},
    open={"t1": 7, "t2": 8},
    claims={"t1": (9, "n1")},
    stale_claims=(("t0", 5, "n2"),),
    now=1_000_000,
    watch_revision=3,
)


def generate_operations(known: TaskLogView | None, count: int = 400) -> list[tuple[str, Any]]:
    rng = Random(1)
    views = [View(None, number, (0, 1), known, {}) for number in range(1, count)]
    return [TASK_WORKLOAD.draw(rng, view)[1:] for view in views]


def list_entry(*tasks: list[Any], next_: int | None = None) -> Entry:
    value = {"revision": 9, "tasks": list(tasks), "next": next_}
    return Entry(0, "ok", "list", None, value, 0)


def final_operation(known: TaskLogView | None) -> tuple[str, Any]:
    assert TASK_WORKLOAD.closing is not None
    return TASK_WORKLOAD.closing(Random(1), View(None, 1, (4, 5), known, {}))[1:]


def test_task_workload_is_found_by_name() -> None:
    assert find("tasks") is TASK_WORKLOAD


def test_workload_registers_nodes_first() -> None:
    assert {f for f, _ in generate_operations(None)} == {"register"}


def test_workload_generates_and_encodes_every_kind_of_operation() -> None:
    asked = generate_operations(POPULATED_VIEW)
    kinds = Counter(f for f, _ in asked)
    assert kinds.keys() >= {"submit", "claim", "complete", "fail", "extend", "report", "show"}
    assert kinds.keys() >= {"list", "watch", "cancel", "retry", "tick", "drain", "leave"}
    for f, value in asked:
        assert TASK_WORKLOAD.request(f, None, value).data
    stale = [value for f, value in asked if f == "complete" and value["token"] == 5]
    assert 0 < len(stale) < kinds["complete"] / 2
    drained = {value["node"] for f, value in asked if f in ("drain", "leave")}
    assert drained == {"n3"}


def test_workload_stops_submitting_when_many_tasks_are_open() -> None:
    known = POPULATED_VIEW._replace(open={f"t{number}": number for number in range(200)})
    assert "submit" not in {f for f, _ in generate_operations(known)}


def test_workload_decodes_responses_through_a_task_lifecycle() -> None:
    machine = TaskLog()
    known: Any = None

    def ask(f: str, value: Any) -> Any:
        nonlocal known
        request = TASK_WORKLOAD.request(f, None, value)
        run = machine.query if request.kind == "query" else apply
        reply = TASK_WORKLOAD.reply(f, value, run(request.data))
        known = TASK_WORKLOAD.learn(known, f, value, reply.value)
        return reply.value

    def apply(command: bytes) -> bytes:
        return machine.apply(command, Stamp(1, 0, 1_000_000))

    assert ask("register", {"node": "n1", "lease": 5_000_000})["until"] == 6_000_000
    task = {"id": "t1", "priority": 0, "node": "n1", "attempts": 2, "backoff": 1}
    created = ask("submit", {"tasks": [task]})["created"]["t1"]
    registration = known.registrations["n1"]
    claim = {"node": "n1", "registration": registration, "count": 1, "lease": 10}
    ((id_, token, attempt, until),) = ask("claim", claim)["claims"]
    assert (id_, attempt, until) == ("t1", 1, 1_000_010)
    held = {"node": "n1", "registration": registration, "claims": [["t1", token]], "lease": 20}
    assert ask("extend", held) == {"kept": ["t1"], "lost": [], "until": 1_000_020}
    ask("complete", {"id": "t1", "token": token, "result": 5})
    assert ask("show", {"id": "t1"})["task"] == ["done", token, 1, 5]
    page = ask("list", {"after": 0, "limit": 3})
    assert page["tasks"] == [["t1", created, "done", token, 1]]
    assert (known.claims, known.open) == ({}, {})


def test_malformed_response_is_rejected() -> None:
    with pytest.raises(InvalidResponse):
        TASK_WORKLOAD.reply("show", {"id": "a"}, b"\x93\x01\x02\x03")


def test_expired_registration_is_dropped_so_the_node_registers_again() -> None:
    refused = TASK_WORKLOAD.refusal("report", "registration 1 of node n1 is no longer valid")
    assert refused.happened
    known = TASK_WORKLOAD.learn(
        POPULATED_VIEW, "report", {"node": "n1", "registration": 1}, refused.value
    )
    assert "n1" not in known.registrations
    assert (
        "n1"
        in TASK_WORKLOAD.learn(
            POPULATED_VIEW, "report", {"node": "n1", "registration": 0}, refused.value
        )[0]
    )


def test_coverage_requires_a_stale_token_a_reclaim_and_a_reregistration() -> None:
    log = HistoryBuilder().done(0, "register", {"node": "n1", "lease": 1}, {"registration": 1})
    log.done(0, "claim", {"node": "n1"}, {"claims": [["a", 3, 1, 9]]})
    log.done(0, "complete", {"id": "a", "token": 3, "result": 1}, {"revision": 4})
    assert len(TASK_WORKLOAD.lacking(log.history)) == 3
    log.done(0, "complete", {"id": "a", "token": 2, "result": 1}, {"refused": "old"})
    assert TASK_WORKLOAD.lacking(log.history) == [
        "no task was claimed a second time",
        "no node registered a second time",
    ]
    log.done(0, "register", {"node": "n1", "lease": 1}, {"registration": 5})
    log.done(0, "claim", {"node": "n1"}, {"claims": [["b", 6, 2, 9]]})
    assert TASK_WORKLOAD.lacking(log.history) == []


def test_final_phase_completes_claimed_tasks_and_then_lists_all_tasks() -> None:
    busy = POPULATED_VIEW._replace(ops_since_list=5)
    assert final_operation(busy) == ("complete", {"id": "t1", "token": 9, "result": 1})
    assert final_operation(busy._replace(claims={}))[0] == "claim"
    assert final_operation(busy._replace(claims={}, ops_since_list=99)) == (
        "list",
        {"after": 0, "limit": None},
    )
    assert final_operation(busy._replace(registrations={}))[0] == "register"


def test_final_phase_cancels_remaining_tasks_after_too_many_rounds() -> None:
    known = POPULATED_VIEW._replace(claims={}, ops_since_list=5, drain_rounds=3)
    view = View(None, 1, (0,), known, {})
    assert make_drain_generator(3)(Random(1), view).f == "cancel"
    assert make_drain_generator(4)(Random(1), view).f != "cancel"


def test_listing_counts_as_a_final_read_only_when_every_task_has_finished() -> None:
    done, ready = ["a", 1, "done", 3, 1], ["b", 2, "ready", 0, 0]
    assert TASK_WORKLOAD.settled(list_entry(done))
    assert not TASK_WORKLOAD.settled(list_entry(done, ready))
    assert not TASK_WORKLOAD.settled(list_entry(done, next_=1))


def test_listing_continues_past_a_page_of_finished_tasks() -> None:
    asked = {"after": 0, "limit": None}
    sound, more = list_entry(["a", 1, "done", 3, 1], next_=1).value, list_entry(next_=1).value
    assert TASK_WORKLOAD.learn(POPULATED_VIEW, "list", asked, sound).list_cursor == 1
    unsound = list_entry(["a", 1, "ready", 3, 1], next_=1).value
    known = TASK_WORKLOAD.learn(POPULATED_VIEW, "list", asked, unsound)
    assert known.list_cursor == 0
    assert known.open["a"] == 1
    assert TASK_WORKLOAD.learn(POPULATED_VIEW, "list", asked, more).drain_rounds == 1
