"""Each rule of the task history checker, on small valid and invalid histories."""

from __future__ import annotations

from typing import Any

import pytest

from jepsen_like.checkers.linearizability import Budget
from jepsen_like.checkers.tasks import check_tasks
from jepsen_like.history import Entry, HistoryError
from tests.jepsen_like.checkers.history_builder import HistoryBuilder
from tests.jepsen_like.checkers.unfinished_tasks import unfinished

SECOND = 1_000_000


class TaskHistoryBuilder(HistoryBuilder):
    """Builds a task history. Operations are sequential by default."""

    def registered(
        self, token: int = 1, node: str = "n1", until: int | None = None
    ) -> TaskHistoryBuilder:
        answer = {"registration": token} | ({} if until is None else {"until": until})
        self.done(0, "register", {"node": node, "lease": 9 * SECOND}, answer)
        return self

    def submitted(self, id_: str, created: int | None = None, **more: Any) -> TaskHistoryBuilder:
        answer = {} if created is None else {"created": {id_: created}}
        self.done(0, "submit", {"tasks": [{"id": id_, **more}]}, answer)
        return self

    def claimed(self, *claims: list[Any], registration: int = 1) -> TaskHistoryBuilder:
        self.done(1, "claim", claim_request(registration), {"claims": list(claims)})
        return self

    def completed(
        self, id_: str, token: int, result: Any = 7, answer: Any = None
    ) -> TaskHistoryBuilder:
        self.done(1, "complete", {"id": id_, "token": token, "result": result}, answer or {})
        return self

    def shown(self, id_: str, *task: Any, revision: int | None = None) -> TaskHistoryBuilder:
        self.done(2, "show", {"id": id_}, {"task": list(task) or None, "revision": revision})
        return self

    def listed(
        self, *tasks: list[Any], after: int = 0, next_: int | None = None
    ) -> TaskHistoryBuilder:
        self.done(2, "list", {"after": after}, {"tasks": list(tasks), "next": next_})
        return self

    def watched(
        self, after: int, *events: list[Any], through: int | None = None
    ) -> TaskHistoryBuilder:
        end = after + len(events) if through is None else through
        self.done(3, "watch", {"from": after}, {"events": list(events), "through": end})
        return self


def claim_request(registration: int = 1) -> dict[str, Any]:
    return {"node": "n1", "registration": registration, "count": 4, "lease": SECOND}


REFUSED = {"refused": "token 2 is no longer valid: ..."}


def violation_reason(history: list[Entry]) -> str:
    """Assert a violation at a valid entry and return its reason."""
    found = check_tasks(history)
    assert found.verdict == "no", found
    assert found.entry is not None
    assert 0 <= found.entry < len(history)
    return found.reason


# --- valid histories ------------------------------------------------------------------------------


def test_full_task_lifecycle_is_valid() -> None:
    log = (
        TaskHistoryBuilder()
        .registered(1)
        .submitted("a", 2, priority=5)
        .submitted("b", 3, after=["a"])
    )
    log.claimed(["a", 4, 1]).shown("a", "claimed", 4, 1, None, revision=4)
    log.done(1, "extend", {"node": "n1", "claims": [["a", 4]]}, {"kept": ["a"], "lost": []})
    log.completed("a", 4, answer={"revision": 5}).completed("a", 4, answer={"revision": 5})
    log.claimed(["b", 6, 1])
    log.done(1, "fail", {"id": "b", "token": 6}, {"revision": 7})
    log.claimed(["b", 8, 2]).completed("b", 6, answer=REFUSED).completed("b", 8, "late")
    log.shown("b", "done", 8, 2, "late").shown("c").listed(
        ["a", 2, "done", 4, 1], ["b", 3, "done", 8, 2]
    )
    assert check_tasks(log.history).verdict == "yes"
    assert unfinished(log.history) == []


def test_history_with_retried_and_canceled_tasks_is_valid() -> None:
    log = TaskHistoryBuilder().registered().submitted("a").claimed(["a", 3, 1])
    log.done(0, "cancel", {"id": "a"}, {})
    log.completed("a", 3, answer=REFUSED)
    log.shown("a", "cancelled", 3, 1, None).done(0, "retry", {"id": "a"}, {})
    log.claimed(["a", 9, 1]).completed("a", 9)
    assert check_tasks(log.history).verdict == "yes"


def test_indeterminate_claim_accounts_for_only_one_token_of_a_retried_task() -> None:
    log = (
        TaskHistoryBuilder()
        .registered()
        .submitted("a", attempts=1)
        .invoke(5, "claim", claim_request())
    )
    log.done(0, "retry", {"id": "a"}, {})
    assert check_tasks(log.shown("a", "ready", 3, 0, None).history).verdict == "yes"
    assert "cannot be linearized" in violation_reason(log.shown("a", "ready", 4, 0, None).history)


def test_verdict_is_unknown_without_responses() -> None:
    log = TaskHistoryBuilder().invoke(0, "submit", {"tasks": [{"id": "a"}]})
    assert check_tasks(log.history).verdict == "unknown"
    assert check_tasks([]).verdict == "unknown"


def test_verdict_is_unknown_when_the_budget_is_exceeded() -> None:
    log = TaskHistoryBuilder().submitted("a").submitted("b")
    assert check_tasks(log.history, Budget(seconds=-1.0, memory_bytes=0)).verdict == "unknown"


@pytest.mark.parametrize(
    ("f", "asked", "answer"),
    [
        ("steal", {}, {}),
        ("claim", {"node": "n1"}, {"claims": [["a", 1, 1]]}),
        ("show", {"id": 7}, {"task": None}),
        ("extend", {"node": "n1", "claims": [["a", 4]]}, {"kept": [], "lost": []}),
        ("list", {"after": 0}, {"tasks": [["a", "ready"]], "next": None}),
    ],
)
def test_malformed_operation_raises_history_error(f: str, asked: Any, answer: Any) -> None:
    with pytest.raises(HistoryError):
        check_tasks(TaskHistoryBuilder().done(0, f, asked, answer).history)


# --- tokens and revisions -------------------------------------------------------------------------


def test_token_issued_twice_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder().submitted("a").submitted("b").claimed(["a", 5, 1]).claimed(["b", 5, 1])
    )
    assert "issued twice" in violation_reason(log.history)


def test_decreasing_token_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder().submitted("a").submitted("b").claimed(["a", 6, 1]).claimed(["b", 5, 1])
    )
    assert "before a lower one" in violation_reason(log.history)


def test_token_below_that_of_a_concurrent_claim_is_valid() -> None:
    log = TaskHistoryBuilder().submitted("a").submitted("b").invoke(5, "claim", claim_request())
    log.claimed(["a", 6, 1])  # type: ignore[attr-defined]
    log.ok(5, {"claims": [["b", 5, 1]]})
    assert check_tasks(log.history).verdict == "yes"


def test_stale_read_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a", 2).claimed(["a", 5, 1]).shown("b", revision=4)
    assert "before a lower one" in violation_reason(log.history)


def test_token_that_no_claim_returned_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a").shown("a", "claimed", 5, 1, None)
    assert "no claim returned" in violation_reason(log.history)


def test_task_held_by_an_indeterminate_claim_is_valid() -> None:
    log = TaskHistoryBuilder().submitted("a")
    log.invoke(7, "claim", claim_request()).info(7)
    log.shown("a", "claimed", 5, 1, None)
    assert check_tasks(log.history).verdict == "yes"


def test_task_canceled_after_an_indeterminate_claim_is_valid() -> None:
    log = TaskHistoryBuilder().submitted("a")
    log.invoke(7, "claim", claim_request()).info(7)
    log.invoke(8, "cancel", {"id": "a"}).info(8)
    log.shown("a", "cancelled", 5, 1, None)
    assert check_tasks(log.history).verdict == "yes"


# --- exactly one result ---------------------------------------------------------------------------


def test_task_with_two_results_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder()
        .submitted("a")
        .claimed(["a", 3, 1])
        .completed("a", 3, 1)
        .completed("a", 3, 2)
    )
    assert "two results" in violation_reason(log.history)


def test_completion_accepted_with_a_stale_token_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder()
        .submitted("a")
        .claimed(["a", 3, 1])
        .claimed(["a", 4, 2])
        .completed("a", 3)
    )
    assert "claimed again" in violation_reason(log.history)


def test_extension_accepted_with_a_stale_token_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a").claimed(["a", 3, 1]).claimed(["a", 4, 2])
    log.done(1, "extend", {"node": "n1", "claims": [["a", 3]]}, {"kept": ["a"], "lost": []})
    assert "a newer token" in violation_reason(log.history)


def test_failure_accepted_with_a_stale_token_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a").claimed(["a", 3, 1]).claimed(["a", 4, 2])
    log.done(1, "fail", {"id": "a", "token": 3}, {})
    assert "a newer token" in violation_reason(log.history)


def test_claim_of_a_completed_task_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder()
        .submitted("a")
        .claimed(["a", 3, 1])
        .completed("a", 3)
        .claimed(["a", 4, 2])
    )
    assert "claimed again" in violation_reason(log.history)


@pytest.mark.parametrize(("node", "verdict"), [("n1", "no"), ("n2", "yes")])
def test_completion_after_the_holder_lost_its_claim_is_a_violation(node: str, verdict: str) -> None:
    log = TaskHistoryBuilder().submitted("a").claimed(["a", 3, 1])
    log.done(1, "extend", {"node": node, "claims": [["a", 3]]}, {"kept": [], "lost": ["a"]})
    log.completed("a", 3)
    assert check_tasks(log.history).verdict == verdict


def test_completion_rejected_and_then_accepted_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a").claimed(["a", 3, 1])
    log.completed("a", 3, answer=REFUSED).completed("a", 3)
    assert "cannot be linearized" in violation_reason(log.history)


def test_completion_accepted_and_then_rejected_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a").claimed(["a", 3, 1]).completed("a", 3)
    log.completed("a", 3, answer=REFUSED)
    assert "cannot be linearized" in violation_reason(log.history)


def test_indeterminate_completion_may_take_effect_later() -> None:
    log = TaskHistoryBuilder().submitted("a").claimed(["a", 3, 1])
    log.invoke(7, "complete", {"id": "a", "token": 3, "result": 1}).info(7)
    log.shown("a", "claimed", 3, 1, None).shown("a", "done", 3, 1, 1)
    assert check_tasks(log.history).verdict == "yes"


def test_result_that_no_worker_reported_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a").claimed(["a", 3, 1]).completed("a", 3, 1)
    log.shown("a", "done", 3, 1, 2)
    assert "cannot be linearized" in violation_reason(log.history)


def test_lost_result_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a").claimed(["a", 3, 1]).completed("a", 3, 1)
    log.shown("a", "ready", 3, 1, None)
    assert "cannot be linearized" in violation_reason(log.history)


# --- nothing lost ---------------------------------------------------------------------------------


def test_listing_that_omits_an_acknowledged_task_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a", 1).submitted("b", 2).listed(["a", 1, "ready", 0, 0])
    assert "omits 'b'" in violation_reason(log.history)


def test_listing_that_omits_a_task_present_at_its_revision_is_a_violation() -> None:
    log = TaskHistoryBuilder().invoke(5, "submit", {"tasks": [{"id": "a"}]})
    log.done(2, "list", {"after": 0}, {"tasks": [], "next": None, "revision": 1})
    log.ok(5, {"created": {"a": 1}})
    assert "omits 'a'" in violation_reason(log.history)


def test_complete_paginated_listing_is_valid() -> None:
    log = (
        TaskHistoryBuilder()
        .submitted("b", 1)
        .submitted("a", 2)
        .listed(["b", 1, "ready", 0, 0], next_=1)
    )
    log.listed(["a", 2, "ready", 0, 0], after=1)
    assert check_tasks(log.history).verdict == "yes"


def test_page_with_a_task_before_its_cursor_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a", 1).listed(["a", 1, "ready", 0, 0], after=1)
    assert "outside the page's range" in violation_reason(log.history)


def test_acknowledged_task_reported_as_absent_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a").shown("a")
    assert "cannot be linearized" in violation_reason(log.history)


def test_task_observed_before_submission_is_a_violation() -> None:
    log = TaskHistoryBuilder().shown("a", "ready", 0, 0, None).submitted("a")
    assert "before it was submitted" in violation_reason(log.history)


def test_tasks_never_observed_in_a_final_state_are_unfinished() -> None:
    log = TaskHistoryBuilder().submitted("a").submitted("b").submitted("c").claimed(["a", 3, 1])
    log.completed("a", 3).invoke(7, "submit", {"tasks": [{"id": "d"}]}).info(7)
    log.listed(["b", 2, "dead", 0, 0], ["c", 4, "ready", 0, 0])
    assert unfinished(log.history) == ["c"]


# --- what is claimed when -------------------------------------------------------------------------


def test_claim_before_the_dependency_is_done_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a").submitted("b", after=["a"]).claimed(["b", 5, 1])
    assert "before 'a' was done" in violation_reason(log.history)


def test_claim_at_a_revision_before_the_dependency_completed_is_a_violation() -> None:
    log = TaskHistoryBuilder().submitted("a", 2).submitted("b", 3, after=["a"]).claimed(["a", 4, 1])
    log.invoke(5, "claim", claim_request())
    log.done(1, "complete", {"id": "a", "token": 4, "result": 1}, {"revision": 6}).ok(
        5, {"claims": [["b", 5, 1]]}
    )
    assert "before 'a' was done" in violation_reason(log.history)


def test_reassignment_before_the_lease_expires_is_a_violation() -> None:
    log = TaskHistoryBuilder().registered(1, until=20 * SECOND).submitted("a")
    log.claimed(["a", 3, 1, 5 * SECOND]).claimed(["a", 4, 2, 5 * SECOND])
    assert "before the lease" in violation_reason(log.history)


def test_reassignment_after_the_lease_expires_is_valid() -> None:
    log = TaskHistoryBuilder().registered(1, until=20 * SECOND).submitted("a")
    log.claimed(["a", 3, 1, 5 * SECOND]).claimed(["a", 4, 2, 6 * SECOND])
    assert check_tasks(log.history).verdict == "yes"


def test_reassignment_after_the_node_registers_again_is_valid() -> None:
    log = (
        TaskHistoryBuilder()
        .registered(1, until=20 * SECOND)
        .submitted("a")
        .claimed(["a", 3, 1, 5 * SECOND])
    )
    log.registered(4, until=20 * SECOND).claimed(["a", 5, 2, 5 * SECOND], registration=4)
    assert check_tasks(log.history).verdict == "yes"


def test_reassignment_after_the_registration_expires_is_valid() -> None:
    log = (
        TaskHistoryBuilder()
        .registered(1, until=4 * SECOND)
        .submitted("a")
        .claimed(["a", 3, 1, 9 * SECOND])
    )
    log.claimed(["a", 5, 2, 5 * SECOND], registration=2)
    assert check_tasks(log.history).verdict == "yes"


@pytest.mark.parametrize(
    ("asked", "claim", "reason"),
    [
        ({"node": "n2"}, ["a", 3, 1], "for node n1, which cannot run it"),
        ({"attempts": 1}, ["a", 3, 2], "2 times, but the limit is 1"),
        ({"not_before": 9 * SECOND}, ["a", 3, 1, 9 * SECOND], "before its start time"),
        ({"deadline": 2 * SECOND}, ["a", 3, 1, 3 * SECOND], "after its deadline"),
    ],
)
def test_claim_that_breaks_a_task_constraint_is_a_violation(
    asked: Any, claim: Any, reason: str
) -> None:
    assert reason in violation_reason(
        TaskHistoryBuilder().submitted("a", **asked).claimed(claim).history
    )


def test_claim_that_meets_all_task_constraints_is_valid() -> None:
    asked: Any = {"node": "n1", "attempts": 1, "not_before": 2 * SECOND, "deadline": 3 * SECOND}
    log = TaskHistoryBuilder().submitted("a", **asked).claimed(["a", 3, 1, 3 * SECOND])
    assert check_tasks(log.history).verdict == "yes"


def test_claim_outside_the_relative_time_window_is_a_violation() -> None:
    soon = TaskHistoryBuilder().submitted("x", 2).claimed(["x", 3, 1, 5 * SECOND])  # at 4 s
    soon.submitted("a", 4, not_before_in=2 * SECOND).claimed(["a", 5, 1, 7 * SECOND - 1])
    assert "before its start time" in violation_reason(soon.history)
    late = TaskHistoryBuilder().submitted("x", 2).submitted("a", 3, deadline_in=2 * SECOND)
    late.claimed(["x", 4, 1, 5 * SECOND]).claimed(["a", 5, 1, 7 * SECOND])
    assert "after its deadline" in violation_reason(late.history)


def test_claim_inside_the_relative_time_window_is_valid() -> None:
    log = TaskHistoryBuilder().submitted("x", 2).claimed(["x", 3, 1, 5 * SECOND])
    log.submitted("a", 4, not_before_in=2 * SECOND, deadline_in=3 * SECOND)
    log.claimed(["a", 5, 1, 7 * SECOND])
    assert check_tasks(log.history).verdict == "yes"


def test_claim_with_a_superseded_registration_is_a_violation() -> None:
    log = TaskHistoryBuilder().registered(1).submitted("a").registered(3).claimed(["a", 4, 1])
    assert "superseded registration" in violation_reason(log.history)


def test_completion_under_a_superseded_registration_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder()
        .registered(1)
        .submitted("a")
        .claimed(["a", 3, 1])
        .registered(4)
        .completed("a", 3)
    )
    assert "outlived its node's registration" in violation_reason(log.history)


def test_repeated_completion_after_the_node_registers_again_is_valid() -> None:
    log = TaskHistoryBuilder().registered(1).submitted("a").claimed(["a", 3, 1]).completed("a", 3)
    log.registered(5).completed("a", 3)
    assert check_tasks(log.history).verdict == "yes"


def extended(log: TaskHistoryBuilder, until: int) -> TaskHistoryBuilder:
    asked = {"node": "n1", "registration": 1, "claims": [["a", 3]], "lease": SECOND}
    log.done(1, "extend", asked, {"kept": ["a"], "lost": [], "until": until})
    return log


def test_reassignment_during_an_extended_lease_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder()
        .registered(1, until=20 * SECOND)
        .submitted("a")
        .claimed(["a", 3, 1, 5 * SECOND])
    )
    extended(log, 9 * SECOND).claimed(["a", 5, 2, 6 * SECOND])
    assert "before the lease" in violation_reason(log.history)


def test_reassignment_after_an_extension_shortened_the_lease_is_valid() -> None:
    log = (
        TaskHistoryBuilder()
        .registered(1, until=20 * SECOND)
        .submitted("a")
        .claimed(["a", 3, 1, 9 * SECOND])
    )
    extended(log, 5 * SECOND).claimed(["a", 5, 2, 6 * SECOND])
    assert check_tasks(log.history).verdict == "yes"


# --- order ----------------------------------------------------------------------------------------


def test_lower_priority_claimed_first_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder()
        .registered(1)
        .submitted("a", 2, node="n1")
        .submitted("b", 3, priority=1, node="n1")
    )
    log.claimed(["a", 4, 1]).claimed(["b", 5, 1])
    assert "'b', which was ahead of it" in violation_reason(log.history)


def test_newer_task_of_equal_priority_claimed_first_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder().registered(1).submitted("a", 2, node="n1").submitted("b", 3, node="n1")
    )
    log.claimed(["b", 4, 1], ["a", 5, 1])
    assert "'a', which was ahead of it" in violation_reason(log.history)


def test_skipping_a_task_that_is_never_claimed_is_a_violation() -> None:
    log = (
        TaskHistoryBuilder().registered(1).submitted("a", 2, node="n1").submitted("b", 3, node="n1")
    )
    log.claimed(["b", 4, 1])
    assert "'a', which was ahead of it" in violation_reason(log.history)


@pytest.mark.parametrize(
    "why",
    [
        *("any node", "before the registration", "later", "deadline"),
        *("lost claim", "drained", "second time"),
    ],
)
def test_out_of_order_claim_is_valid_where_order_is_not_guaranteed(why: str) -> None:
    log = TaskHistoryBuilder()
    if why != "before the registration":
        log.registered(1)
    node = None if why == "any node" else "n1"
    times = {"later": {"not_before": 5}, "deadline": {"deadline": 5}}.get(why, {})
    log.submitted("a", 2, node=node, **times)
    if why == "before the registration":
        log.registered(3)
    if why == "lost claim":
        log.invoke(7, "claim", claim_request()).info(7)
    if why == "drained":
        log.done(0, "drain", {"node": "n1", "drained": True}, {})
    log.submitted("b", 4, node="n1")
    registration = 3 if why == "before the registration" else 1
    log.claimed(["b", 5, 1], registration=registration)
    if why == "second time":
        log.claimed(["a", 6, 2])
    assert check_tasks(log.history).verdict == "yes"


# --- watches --------------------------------------------------------------------------------------


def claimed_task_history() -> TaskHistoryBuilder:
    return TaskHistoryBuilder().registered(1).submitted("a", 2).claimed(["a", 3, 1])


NODE = [1, None, None, 0]
NEW = [2, "a", "ready", 0]
TAKEN = [3, "a", "claimed", 3]
DONE = [4, "a", "done", 3]


def test_watches_that_deliver_every_change_once_are_valid() -> None:
    log = claimed_task_history().completed("a", 3, answer={"revision": 4})
    log.watched(0, NODE, NEW).watched(2, TAKEN, DONE).watched(1, NEW, TAKEN)
    assert check_tasks(log.history).verdict == "yes"


@pytest.mark.parametrize(
    ("events", "reason"),
    [
        ([NODE, TAKEN, DONE], "omits revision 2"),
        ([NODE, NEW, NEW, TAKEN, DONE], "repeats"),
        ([NODE, NEW, [3, "b", "claimed", 3], DONE], "which was 'a'"),
        ([NODE, NEW, [3, "a", "claimed", 2], DONE], "which was 'a'"),
        ([NODE, NEW, TAKEN, [4, "a", "claimed", 2]], "has token 2 after 3"),
        ([NODE, NEW, TAKEN, DONE, [5, "a", "ready", 3]], "is ready after it was done"),
        ([NODE, NEW, TAKEN, [4, "a", "dead", 3], [5, "a", "claimed", 5]], "after it was dead"),
        ([NODE, NEW, TAKEN, [4, "a", "ready", 9]], "without a claim"),
    ],
)
def test_watch_inconsistent_with_the_history_is_a_violation(events: list[Any], reason: str) -> None:
    log = claimed_task_history().watched(0, *events, through=max(event[0] for event in events))
    assert reason in violation_reason(log.history)


def test_contradictory_watches_are_a_violation() -> None:
    log = claimed_task_history().watched(3, DONE).watched(3, [4, "a", "ready", 3])
    assert "watches delivered both" in violation_reason(log.history)
