"""The verdict of a live run, computed from hand-written histories and counts."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from jepsen_like import report
from jepsen_like.live.analysis import analyze, build_result_json
from jepsen_like.live.plan import Plan
from jepsen_like.live.report_data import build_report_data
from jepsen_like.live.run import (
    FAULT_PHASE,
    FINAL_READS_PHASE,
    HEAL_PHASE,
    POST_FAULT_PHASE,
    PRE_FAULT_PHASE,
    Run,
)
from jepsen_like.report.facts import Band, Phase
from jepsen_like.workload.base import REJECTED_PREFIX
from jepsen_like.workload.catalog import WORKLOADS

RunModifier = Callable[[Run], None]


def good_run(directory: Path) -> Run:
    """Return a passing run with enough coverage: 200 alternating writes and reads, and faults."""
    directory.mkdir()
    workload = WORKLOADS["register"]
    plan = Plan(workload, workload.machine, ("kill",), 9.0, seed=1)
    run = Run(plan, directory, lambda _phase, _seconds: None)
    recorder = run.load_runners[0].recorder
    for number in range(200):
        recorder.end(recorder.invoke(0, "write", "k0", number), "ok", number)
        recorder.end(recorder.invoke(1, "read", "k0", None), "ok", number)
    stop = recorder.entries[-1].time / 1e9
    run.phases += [
        Phase(PRE_FAULT_PHASE, 0.0, stop),
        Phase(FAULT_PHASE, stop, stop),
        Phase(HEAL_PHASE, stop, stop),
        Phase(POST_FAULT_PHASE, stop, stop),
        Phase(FINAL_READS_PHASE, stop, stop + 1),
    ]
    recorder.end(recorder.invoke(0, "read", "k0", None), "ok", 199)
    run.bands.append(Band("kill", "n1", 0.0, stop, 1))
    run.effects["kill"] = run.in_flight["kill"] = 1
    return run


def verdict_of(run: Run) -> tuple[str, str]:
    run.load_runners[0].recorder.close()
    told = analyze(run)
    return told.verdict, told.reason


def test_valid_run_with_enough_coverage_passes(tmp_path: Path) -> None:
    assert verdict_of(good_run(tmp_path / "run"))[0] == "yes"


def add_stale_read(run: Run) -> None:
    recorder = run.load_runners[0].recorder
    recorder.end(recorder.invoke(0, "read", "k0", None), "ok", 3)


def add_invalid_response(run: Run) -> None:
    run.load_runners[0].invalid_responses.append("read was answered 'a'")


def lose_a_node(run: Run) -> None:
    run.anomalies.append("node 2 exited unexpectedly with status -6")


@pytest.mark.parametrize(
    ("spoil", "text"),
    [
        (add_stale_read, "history.jsonl: "),
        (add_invalid_response, "read was answered 'a'"),
        (lose_a_node, "node 2 exited unexpectedly"),
    ],
)
def test_run_with_a_violation_fails_even_if_interrupted(
    spoil: RunModifier, text: str, tmp_path: Path
) -> None:
    for interrupted in ("", "interrupted by SIGINT"):
        run = good_run(tmp_path / f"run{interrupted}")
        run.abort_reason = interrupted
        spoil(run)
        verdict, reason = verdict_of(run)
        assert verdict == "no"
        assert text in reason


def interrupt(run: Run) -> None:
    run.abort_reason = "interrupted by SIGTERM"


def clear_fault_effects(run: Run) -> None:
    run.effects["kill"] = 0


def skip_the_final_reads(run: Run) -> None:
    run.phases.pop()


def refuse_everything(run: Run) -> None:
    recorder = run.load_runners[0].recorder
    start = recorder.entries[-1].time / 1e9
    for _ in range(60):
        recorder.end(recorder.invoke(5, "read", "k0", None), "fail", None, "no leader")
    run.phases.insert(0, Phase(PRE_FAULT_PHASE, start, recorder.entries[-1].time / 1e9))


@pytest.mark.parametrize(
    ("spoil", "text"),
    [
        (interrupt, "interrupted by SIGTERM"),
        (clear_fault_effects, "the fault kill had no effect"),
        (skip_the_final_reads, "0 of 1 keys were read at the end"),
        (refuse_everything, "more than 90% required"),
    ],
)
def test_run_with_too_little_coverage_is_inconclusive(
    spoil: RunModifier, text: str, tmp_path: Path
) -> None:
    run = good_run(tmp_path / "run")
    spoil(run)
    verdict, reason = verdict_of(run)
    assert verdict == "unknown"
    assert text in reason


def test_run_is_inconclusive_if_the_checker_times_out(tmp_path: Path) -> None:
    run = good_run(tmp_path / "run")
    run.abort_reason = "interrupted while it was checked"
    run.load_runners[0].recorder.close()
    told = analyze(run, check_seconds=0.0)
    assert told.verdict == "unknown"
    assert told.counts.operations == 401


def test_plan_phases_add_up_to_the_run_duration() -> None:
    workload = WORKLOADS["register"]
    for seconds in (3.0, 9.0, 60.0):
        plan = Plan(workload, workload.machine, ("kill",), seconds, seed=1)
        assert plan.fault_free_s + plan.fault_phase_s + plan.fault_free_s == pytest.approx(seconds)
        assert min(plan.fault_free_s, plan.fault_phase_s) >= 1.0
        assert Plan(workload, workload.machine, (), seconds, seed=1).fault_free_s == seconds


def test_run_without_operations_is_inconclusive(tmp_path: Path) -> None:
    workload = WORKLOADS["config"]
    plan = Plan(workload, workload.machine, (), 9.0, seed=1)
    run = Run(plan, tmp_path, lambda _phase, _seconds: None)
    for load in run.load_runners:
        load.recorder.close()
    assert analyze(run).verdict == "unknown"


def test_result_document_has_the_verdict_and_the_operation_and_fault_counts(tmp_path: Path) -> None:
    run = good_run(tmp_path / "run")
    recorder = run.load_runners[0].recorder
    recorder.end(recorder.invoke(2, "cas", "k0", [1, 2]), "fail", [1, 2])
    recorder.end(recorder.invoke(2, "write", "k0", 7), "fail", 7, REJECTED_PREFIX + "malformed")
    recorder.end(recorder.invoke(2, "write", "k0", 8), "info", 8, "no answer")
    recorder.invoke(3, "write", "k0", 9)
    recorder.close()
    told = json.loads(json.dumps(build_result_json(run, analyze(run))))
    names = ("verdict", "operations", "ok", "fail", "info", "faults")
    assert {name: told[name] for name in names} == {
        "verdict": "yes",
        "operations": 405,
        "ok": 401,
        "fail": 2,
        "info": 2,
        "faults": {"kill": 1},
    }


@pytest.mark.slow
def test_report_of_a_failed_run_identifies_the_violating_response(tmp_path: Path) -> None:
    run = good_run(tmp_path / "run")
    add_stale_read(run)
    run.load_runners[0].recorder.close()
    told = analyze(run)
    facts = build_report_data(run, told, "again")
    assert facts.history[facts.impossible["k0"]].value == 3
    assert facts.verdict == "no"
    assert facts.effects == {"kill": 1}
    assert "k0" in report.render(facts)
