"""Coverage thresholds of a live run, and the operation counts that they are based on."""

from __future__ import annotations

from dataclasses import replace

import pytest

from jepsen_like.history import NEMESIS, Entry, EntryType
from jepsen_like.live.coverage import (
    DEFAULT_REQUIREMENTS,
    MEMBERSHIP_CHANGE_KINDS,
    SECONDARY_LOAD_REQUIREMENTS,
    Coverage,
    OperationCounts,
    count_in_intervals,
    count_operations,
    coverage_gaps,
    keys_with_final_read,
)
from jepsen_like.workload.catalog import WORKLOADS

REGISTER = WORKLOADS["register"]
MUTEX = WORKLOADS["mutex"]

FAULT_FREE_COUNTS = OperationCounts(operations=200, ok=195, fail=2, info=3, completed=196)
ENOUGH = Coverage(
    seconds=60.0,
    total=OperationCounts(
        operations=5000, ok=4000, fail=900, info=100, completed=4500, observed_writes=1000
    ),
    fault_free_counts=FAULT_FREE_COUNTS,
    keys=20,
    keys_read=20,
    effects={"kill": 10, "pause": 5},
    in_flight={"kill": 9, "pause": 1},
)


def test_run_that_meets_every_threshold_has_no_shortfalls() -> None:
    assert coverage_gaps(ENOUGH) == []


def test_secondary_load_has_lower_but_nonzero_thresholds() -> None:
    few = replace(ENOUGH, total=replace(ENOUGH.total, completed=30, observed_writes=6))
    assert coverage_gaps(few, SECONDARY_LOAD_REQUIREMENTS) == []
    assert len(coverage_gaps(few)) == 2
    assert (
        len(coverage_gaps(replace(few, total=OperationCounts()), SECONDARY_LOAD_REQUIREMENTS)) == 2
    )


def test_run_without_faults_requires_no_fault_coverage() -> None:
    assert coverage_gaps(replace(ENOUGH, effects={}, in_flight={})) == []


@pytest.mark.parametrize(
    ("evidence", "text"),
    [
        (replace(ENOUGH, total=OperationCounts()), "only 0 operations completed"),
        (replace(ENOUGH, total=replace(ENOUGH.total, completed=299)), "300 required"),
        (
            replace(
                ENOUGH,
                seconds=1.0,
                total=replace(ENOUGH.total, completed=DEFAULT_REQUIREMENTS.completed_ops_min - 1),
            ),
            "100 required",
        ),
        (
            replace(
                ENOUGH,
                total=replace(
                    ENOUGH.total, observed_writes=DEFAULT_REQUIREMENTS.observed_writes_min - 1
                ),
            ),
            "only 19 operations observed a write",
        ),
        (replace(ENOUGH, effects={"kill": 3, "pause": 0}), "the fault pause had no effect"),
        (
            replace(ENOUGH, in_flight={"kill": 3}),
            "the fault pause had no effect while operations were in flight",
        ),
        (replace(ENOUGH, fault_free_counts=None), "no operation began in a calm phase"),
        (
            replace(ENOUGH, fault_free_counts=OperationCounts()),
            "no operation began in a calm phase",
        ),
        (
            replace(ENOUGH, fault_free_counts=replace(FAULT_FREE_COUNTS, completed=180)),
            "only 180 of 200 operations in calm",
        ),
        (replace(ENOUGH, keys_read=19), "19 of 20 keys were read at the end"),
        (replace(ENOUGH, keys=0, keys_read=0), "0 of 0 keys were read at the end"),
    ],
)
def test_each_missed_threshold_is_reported(evidence: Coverage, text: str) -> None:
    missing = coverage_gaps(evidence)
    assert any(text in each for each in missing), missing


CHURNED = dict.fromkeys(MEMBERSHIP_CHANGE_KINDS, 1)
CORRUPTION_COUNTS = {
    "damages": 20,
    "inside decided records": 10,
    "mended": 18,
    "lost with a node": 2,
    "replaced": 1,
}
CHURN_AND_CORRUPTION = replace(
    ENOUGH,
    effects={"churn": 5, "damage": 20},
    in_flight={"churn": 5, "damage": 20},
    details={"churn": CHURNED, "damage": CORRUPTION_COUNTS},
)


def _with_corruption_counts(**told: int) -> Coverage:
    named = {name.replace("_", " "): count for name, count in told.items()}
    return replace(
        CHURN_AND_CORRUPTION, details={"churn": CHURNED, "damage": CORRUPTION_COUNTS | named}
    )


def test_run_with_enough_churn_and_corruption_has_no_shortfalls() -> None:
    assert coverage_gaps(CHURN_AND_CORRUPTION) == []
    short = replace(
        CHURN_AND_CORRUPTION, seconds=9.0, details={"damage": {"damages": 3, "mended": 3}}
    )
    assert coverage_gaps(short) == ["only 0 of 3 corruptions were inside decided records"]


@pytest.mark.parametrize("name", MEMBERSHIP_CHANGE_KINDS)
def test_long_run_reports_a_missing_type_of_membership_change(name: str) -> None:
    told = {sort: count for sort, count in CHURNED.items() if sort != name}
    lacking = replace(CHURN_AND_CORRUPTION, details={"churn": told, "damage": CORRUPTION_COUNTS})
    assert coverage_gaps(lacking) == [f"no membership change of type {name!r}"]


@pytest.mark.parametrize(
    ("evidence", "text"),
    [
        (
            _with_corruption_counts(damages=19, mended=17),
            "only 19 corruptions were injected; 20 required",
        ),
        (
            _with_corruption_counts(inside_decided_records=9),
            "only 9 of 20 corruptions were inside decided records",
        ),
        (
            _with_corruption_counts(mended=17),
            "only 19 of 20 corruptions were repaired or on a replaced node",
        ),
        (
            replace(CHURN_AND_CORRUPTION, seconds=30.0, details={}),
            "only 0 corruptions were injected; 10 required",
        ),
    ],
)
def test_insufficient_corruption_coverage_is_reported(evidence: Coverage, text: str) -> None:
    assert coverage_gaps(evidence) == [text]


def test_fault_free_phase_with_just_over_90_percent_completed_passes() -> None:
    assert (
        coverage_gaps(replace(ENOUGH, fault_free_counts=replace(FAULT_FREE_COUNTS, completed=181)))
        == []
    )


# --- counting ------------------------------------------------------------------------------------


def entry(
    process: int | str,
    kind: EntryType,
    f: str,
    value: object = None,
    at: float = 0.0,
    key: str = "k",
    error: str | None = None,
) -> Entry:
    return Entry(process, kind, f, key, value, int(at * 1e9), error)


HISTORY = [
    entry(0, "invoke", "read", at=0.1),
    entry(1, "invoke", "write", 1, at=0.2),
    entry(NEMESIS, "info", "kill", "n1", at=0.3),
    entry(0, "ok", "read", at=0.4),
    entry(1, "info", "write", 1, at=1.5, error="no answer"),
    entry(0, "invoke", "cas", [1, 2], at=2.1),
    entry(2, "invoke", "read", at=2.2),
    entry(0, "fail", "cas", [1, 2], at=2.3),
    entry(2, "fail", "read", at=2.4, error="no leader"),
    entry(0, "invoke", "read", at=3.0, key="j"),
    entry(2, "invoke", "read", at=3.1),
    entry(2, "ok", "read", 1, at=3.2),
]


def test_count_operations_counts_each_operation_once() -> None:
    assert count_operations(HISTORY, REGISTER) == OperationCounts(
        operations=6, ok=2, fail=2, info=2, completed=3, observed_writes=1
    )


def test_count_in_intervals_selects_operations_by_start_time() -> None:
    found = count_in_intervals(HISTORY, REGISTER, [(0.0, 1.0), (2.15, 2.5)])
    assert found == OperationCounts(
        operations=3, ok=1, fail=1, info=1, completed=1, observed_writes=0
    )


@pytest.mark.parametrize(
    ("result", "written_at", "is_counted"),
    [
        pytest.param({"revision": 8}, 0.5, True, id="missed write"),
        pytest.param({"revision": 7}, 0.5, False, id="write that it has seen"),
        pytest.param({"revision": 8, "done": False}, 0.5, False, id="failed guard"),
        pytest.param({"revision": 8}, 1.5, False, id="write after its deadline"),
    ],
)
def test_watch_timeout_counts_only_if_there_was_a_write_to_report(result, written_at, is_counted):
    watch = {"from": 7, "keys": None}
    history = [
        entry(0, "invoke", "watch", watch, at=0.1),
        entry(0, "fail", "watch", watch, at=1.1, error="no event arrived before the deadline"),
        entry(1, "invoke", "transact", {"if": {}, "put": {"a": 1}}, at=0.2),
        entry(1, "ok", "transact", result, at=written_at),
    ]
    history.sort(key=lambda each: each.time)
    counts = count_in_intervals(history, WORKLOADS["config"].beside, [(0.0, 1.0)])
    assert (counts.completed, counts.operations) == (1, 1 + is_counted)


def test_refused_watch_counts_even_if_there_was_nothing_to_report():
    watch = {"from": 7, "keys": None}
    history = [
        entry(0, "invoke", "watch", watch, at=0.1),
        entry(0, "fail", "watch", watch, at=0.2, error="the replica is overloaded"),
    ]
    counts = count_in_intervals(history, WORKLOADS["config"].beside, [(0.0, 1.0)])
    assert (counts.completed, counts.operations) == (0, 1)


def test_read_before_the_final_phase_does_not_count_as_a_final_read() -> None:
    assert keys_with_final_read(HISTORY, REGISTER, 0.0) == {"k"}
    assert keys_with_final_read(HISTORY, REGISTER, 3.0) == {"k"}
    assert keys_with_final_read(HISTORY, REGISTER, 3.15) == set()


def test_acquire_rejected_by_the_mutex_counts_as_a_final_read() -> None:
    ends = {"answered: the mutex is held": {"k"}, "no leader": set()}
    for error, keys in ends.items():
        history = [entry(0, "invoke", "acquire"), entry(0, "fail", "acquire", error=error)]
        assert keys_with_final_read(history, MUTEX, 0.0) == keys
