"""The output and exit status of ``python -m jepsen_like simulate``."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from jepsen_like.sim.runs.plan import generate_plan

ROOT = Path(__file__).parents[3]
MUTANT = "tests.jepsen_like.sim.variants:AcceptsBelowPromise"

PASSING_SEEDS = "6:12"
"""A few seeds with sufficient coverage, and more than one worker takes at a time.

test_simulation.py runs the production replica on many more.
"""

FAILING_SEEDS = "0:4"
"""At least one of these seeds detects the mutant."""


def run_simulate(*arguments: str, jobs: int = 1) -> subprocess.CompletedProcess[str]:
    """Run the command as a user does, where the mutants can be imported."""
    return subprocess.run(
        [sys.executable, "-m", "jepsen_like", "simulate", "--jobs", str(jobs), *arguments],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.slow
def test_passing_seeds_exit_0_with_a_summary_line() -> None:
    done = run_simulate("--seeds", PASSING_SEEDS, jobs=2)
    assert done.returncode == 0, done.stdout + done.stderr
    last = done.stdout.splitlines()[-1]
    assert "simulated seconds per second" in done.stdout
    assert "marks: " in done.stdout
    words = ("6 seeds", "deliveries", "commands", "elections", "crashes", "loss=", "partition=")
    assert [word for word in words if word not in last] == []
    assert done.stderr == ""


@pytest.mark.slow
def test_simulate_as_json_prints_one_object_per_line() -> None:
    done = run_simulate("--seeds", PASSING_SEEDS, "--json")
    (summary,) = map(json.loads, done.stdout.splitlines())
    assert (summary["event"], summary["status"], summary["seeds"]) == ("summary", 0, 6)
    assert summary["effects"]["loss"] > 0
    assert summary["marks"]["window was full"] > 0
    assert summary["simulated_s"] > 0 < summary["seconds"]


@pytest.mark.slow
def test_violation_exits_1_with_a_working_replay_command(tmp_path: Path) -> None:
    done = run_simulate("--seeds", FAILING_SEEDS, "--replica", MUTANT, "--no-shrink")
    assert done.returncode == 1
    assert "violates I2: a promise never decreases" in done.stdout
    (line,) = (line for line in done.stdout.splitlines() if line.startswith("replay it: "))
    command = line.removeprefix("replay it: python -m jepsen_like simulate ").split()
    traces = [tmp_path / "first", tmp_path / "second"]
    for trace in traces:
        again = run_simulate(*command[:-1], str(trace), "--no-shrink")
        assert again.returncode == 1
    first, second = (trace.read_text() for trace in traces)
    assert first == second
    story = [text.strip() for text in done.stdout.splitlines() if "VIOLATION" in text]
    assert [first.splitlines()[-1].strip()] == story


@pytest.mark.slow
def test_failing_run_is_shrunk_saved_and_replayed_from_the_file(
    tmp_path: Path,
) -> None:
    saved, page = tmp_path / "case.json", tmp_path / "report.html"
    done = run_simulate(
        *(
            "--seeds",
            FAILING_SEEDS,
            "--replica",
            MUTANT,
            "--save",
            str(saved),
            "--report",
            str(page),
        )
    )
    assert done.returncode == 1, done.stderr
    assert "shrunk to " in done.stdout
    assert ">>> I2 (a promise never decreases)" in done.stdout
    assert "I2, a promise never decreases" in page.read_text(encoding="utf-8")
    again = run_simulate("--replay", str(saved), "--replica", MUTANT)
    assert again.returncode == 1
    assert "violates I2" in again.stdout
    sound = run_simulate("--replay", str(saved))
    assert (sound.returncode, sound.stdout[:13]) == (0, "no violation:")


@pytest.mark.slow
def test_report_is_written_for_a_passing_seed(tmp_path: Path) -> None:
    page = tmp_path / "report.html"
    run_simulate("--seeds", "3:4", "--report", str(page))
    text = page.read_text(encoding="utf-8")
    assert "Seed 3 violates no invariant" in text
    assert "simulation, seed 3" in text


@pytest.mark.slow
def test_json_violation_includes_seed_invariant_and_replay_command() -> None:
    done = run_simulate("--seeds", FAILING_SEEDS, "--replica", MUTANT, "--shrink", "5", "--json")
    *violations, summary = map(json.loads, done.stdout.splitlines())
    assert summary["violations"] == len(violations) > 0
    assert violations[0]["invariant"] == 2
    assert f"--seeds {violations[0]['seed']}:" in violations[0]["replay"]
    assert violations[0]["shrunk"]["story"]


@pytest.mark.slow
@pytest.mark.parametrize("profile", ["swarm", "edges", "formation"])
def test_one_clean_seed_exits_0(profile: str) -> None:
    alone = next(seed for seed in range(1000) if generate_plan(seed).nodes == 1)
    done = run_simulate("--seeds", f"{alone}:{alone + 1}", "--profile", profile)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_insufficient_coverage_exits_2() -> None:
    alone = next(
        n for n in range(10_000) if generate_plan(n).nodes == generate_plan(n + 1).nodes == 1
    )
    done = run_simulate("--seeds", f"{alone}:{alone + 2}")
    assert done.returncode == 2, done.stdout + done.stderr
    assert "insufficient coverage: " in done.stdout
    assert done.stdout.splitlines()[-1].startswith("unknown")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["--seeds", "7"], "is not a range of the form A:B"),
        (["--seeds", "9:9"], "is an empty range"),
        (["--seeds", "0:2", "--trace", "trace"], "takes one seed"),
        (["--seeds", "0:1", "--replica", "paxos.core.replica:Nobody"], "cannot load"),
        (["--replay", __file__], "not a saved simulation run"),
        (["--seeds", "0:1", "--replica", "no.such.module:Replica"], "cannot load"),
    ],
)
def test_invalid_arguments_exit_3_with_the_reason(arguments: list[str], complaint: str) -> None:
    done = run_simulate(*arguments)
    assert done.returncode == 3
    assert complaint in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("last", [5, 40])  # in this process, and in several
def test_harness_failure_exits_3_and_reports_the_seed(last: int) -> None:
    done = run_simulate(
        "--seeds", f"4:{last}", "--replica", "tests.jepsen_like.sim.variants:no_replica"
    )
    assert done.returncode == 3
    assert "TypeError" in done.stderr
    assert "seed 4 of profile 'swarm'" in done.stderr


@pytest.mark.slow
def test_tasks_profile_passes_and_reports_its_command_count() -> None:
    done = run_simulate("--profile", "tasks", "--seeds", "2:4", "--json")
    summary = json.loads(done.stdout.splitlines()[-1])
    assert summary["violations"] == 0, done.stdout
    assert summary["commands"] >= 300


@pytest.mark.slow
def test_churn_profile_changes_members_and_appears_in_the_replay_command() -> None:
    done = run_simulate("--profile", "churn", "--seeds", "0:4", "--json")
    summary = json.loads(done.stdout.splitlines()[-1])
    changes = ("member added", "member removed", "member replaced", "witness added")
    assert summary["violations"] == 0, done.stdout
    assert sum(summary["effects"][name] for name in changes) >= 4
    broken = run_simulate(
        *("--profile", "churn", "--seeds", "0:4", "--replica", MUTANT, "--no-shrink", "--json")
    )
    lines = [json.loads(line) for line in broken.stdout.splitlines()]
    assert lines[0]["replay"].endswith(f" --profile churn --replica {MUTANT} --trace FILE")
