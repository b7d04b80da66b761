"""The task log by example: listings, statistics and watches."""

from __future__ import annotations

import pytest

from statemachines.common.reader_history import PIN_PERIOD_US
from statemachines.task_log.format import (
    MICRO,
    NodeChange,
    TaskChange,
    TaskLogLimits,
)
from statemachines.task_log.requests import task_spec
from statemachines.task_log.responses import (
    ChangesCompacted,
)
from tests.statemachines.task_log.driver import Driver

HOUR = 3600 * MICRO


# --- queries and watches --------------------------------------------------------------------------


def test_list_filters_by_state_kind_and_node_in_submission_order() -> None:
    log = Driver(TaskLogLimits(answer_items_max=3, scan_max=4))
    registration = log.node("n1", labels={"n": "1"})
    log.node("n2", labels={"n": "2"})
    for number in range(20):
        log.task(f"t{number:02}", f"k{number % 3}", labels={"n": str(1 + number % 2)})
    log.claim("n1", registration, 4)
    assert log.ids() == [f"t{number:02}" for number in range(20)]
    assert log.ids(state="claimed") == ["t00", "t02", "t04", "t06"]
    assert log.ids(kind="k0", node="n2") == ["t03", "t09", "t15"]
    assert log.ids(state="claimed", kind="k0", node="n1") == ["t00", "t06"]
    assert log.ids(kind="none") == log.ids(state="done") == []
    summary = log.page(limit=1).tasks[0]
    assert summary.spec.payload == 0  # type: ignore[comparison-overlap]


def test_list_and_watch_respect_the_response_size_limit() -> None:
    log = Driver(TaskLogLimits(answer_bytes_max=100))
    registration = log.node("n1")
    for name in "abc":
        log.task(name)
    for claim in log.claim("n1", registration, 3):
        log.fail(claim.task.id, claim.token, "x" * 60, retry=False)
    assert [len(log.page(after=after).tasks) for after in (0, 2, 3)] == [1, 1, 1]
    assert log.ids() == ["a", "b", "c"]
    after = log.stats().revision - 3
    batch = log.watch(after)
    assert batch is not None
    assert len(batch.changes) == 1
    assert len(log.changes(after)) == 3


def test_stats_count_states_and_nodes() -> None:
    log = Driver()
    registration = log.node("n1")
    log.submit(*(task_spec(name, "k") for name in "abc"))
    log.task("d", depends_on=["a"])
    log.task("e", not_before=log.time + 1)
    log.complete("a", log.token("n1", registration))
    log.cancel("b")
    log.token("n1", registration)
    assert log.stats().states == (0, 1, 1, 1, 1, 0, 1)
    assert (log.stats().live_nodes, log.stats().lapsed_nodes) == (1, 0)


def test_unfiltered_watch_returns_each_revision_once() -> None:
    log = Driver()
    registration = log.node("n1", lease=HOUR)
    log.task("a")
    log.complete("a", log.token("n1", registration))
    log.drain("n1")
    changes = log.changes()
    assert [change.revision for change in changes] == [1, 2, 3, 4, 5]
    assert [type(change) for change in changes] == [NodeChange, *[TaskChange] * 3, NodeChange]
    assert log.watch(5) is None
    log.task("b")
    batch = log.watch(5)
    assert batch is not None
    assert [change.revision for change in batch.changes] == [6]


def test_watch_of_one_task_or_node_ignores_the_others() -> None:
    log = Driver()
    registration = log.node("n1")
    after = log.stats().revision
    assert log.watch(after, "task", "a") is None
    assert log.watch(after, "node", "n1") is None
    log.task("b", not_before=log.time + HOUR)
    assert log.watch(after, "task", "a") is None
    assert log.watch(after, "node", "n1") is None
    log.task("a")
    for scope, name in (("task", "a"), ("node", "n1")):
        batch = log.watch(after, scope, name)  # type: ignore[arg-type]
        assert batch is not None
        assert [getattr(change, "id", None) for change in batch.changes] == ["a"]
    assert log.claimed("n1", registration) == ["a"]


def test_watch_at_a_compacted_revision_fails_with_the_oldest_revision() -> None:
    log = Driver(TaskLogLimits(keep_changes=4))
    for number in range(10):
        log.task(f"t{number}")
    with pytest.raises(ChangesCompacted) as gone:
        log.watch(5)
    assert (gone.value.revision, gone.value.oldest) == (5, 6)
    assert [change.revision for change in log.changes(6)] == [7, 8, 9, 10]


def test_idle_watch_gets_progress_before_its_revision_is_compacted() -> None:
    log = Driver(TaskLogLimits(keep_changes=6))
    log.task("a")
    assert log.watch(1, "task", "x") is None
    after = 1
    for number in range(30):
        log.task(f"t{number}")
        batch = log.watch(after, "task", "x")
        if batch is not None:
            assert batch.changes == ()
            after = batch.revision
    assert after > 25


def test_pending_watch_survives_compaction_but_not_a_restore() -> None:
    log = Driver(TaskLogLimits(keep_changes=6))
    log.submit(task_spec("quiet", "k"), task_spec("busy", "k"))
    for name in ("quiet", "busy"):
        assert log.watch(2, "task", name) is None
    log.cancel("busy")
    for number in range(30):
        log.task(f"t{number}")
    batch = log.watch(2, "task", "quiet")
    assert batch is not None
    assert (batch.revision, batch.changes) == (33, ())
    assert [change.revision for change in log.watch(2, "task", "busy").changes] == [3]
    with pytest.raises(ChangesCompacted):
        log.restored().watch(2, "task", "busy")


def test_work_watch_fires_when_the_registration_ends() -> None:
    log = Driver()
    registration = log.node("n1")
    assert not log.has_work("n1", registration)
    assert not log.has_work("n1", registration + 1)  # of the future, on a replica that lags behind
    newer = log.node("n1")
    assert log.has_work("n1", registration)
    log.leave("n1", newer)
    assert log.has_work("n1", newer)


def submit_tasks(log: Driver, prefix: str, count: int) -> list[str]:
    ids = [f"{prefix}{number}" for number in range(count)]
    for task_id in ids:
        log.task(task_id)
    return ids


def test_active_watch_loses_no_events_in_a_burst() -> None:
    limits = TaskLogLimits(keep_changes=8, answer_items_max=3)
    log, unwatched = Driver(limits), Driver(limits)
    assert log.watch(0) is None
    ids = submit_tasks(log, "t", 60)
    seen, after = [], 0
    while (batch := log.watch(after)) is not None:
        seen += [change.id for change in batch.changes]
        after = batch.revision
    assert seen == ids
    submit_tasks(unwatched, "t", 60)
    assert list(log.log.snapshot()) == list(unwatched.log.snapshot())


def test_watch_that_lags_too_far_fails_and_does_not_affect_another() -> None:
    log = Driver(TaskLogLimits(keep_changes=8))
    assert log.watch(0) is log.watch(0, "task", "t1") is None
    submit_tasks(log, "t", 100)
    with pytest.raises(ChangesCompacted):
        log.watch(0)
    assert [change.id for change in log.watch(0, "task", "t1").changes] == ["t1"]


def test_history_retained_for_an_abandoned_watch_is_freed() -> None:
    log = Driver(TaskLogLimits(keep_changes=8))
    assert log.watch(0) is None
    for prefix in "ab":
        submit_tasks(log, prefix, 10)
        log.wait(PIN_PERIOD_US)
    with pytest.raises(ChangesCompacted):
        log.watch(0)


def test_watch_of_an_unchanged_task_resumes_at_another_replica_without_a_scan() -> None:
    log = Driver(TaskLogLimits(keep_changes=8, scan_max=2))
    submit_tasks(log, "t", 30)
    other = log.restored()
    batch = other.watch(1, "task", "t0")
    assert (batch.revision, batch.changes) == (30, ())
    with pytest.raises(ChangesCompacted):
        other.watch(0, "task", "t0")
