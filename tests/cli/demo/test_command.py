"""``paxos demo`` runs in an empty directory, cleans up, and fails if a check fails."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from paxos.cli.demo import command, scenario
from paxos.cli.demo.scenario import STEPS, DemoState, Step
from tests.cli.replicas import find_processes

LIMIT_S = 40.0
"""The demo's guaranteed maximum run time on 2 cores."""


def start_demo(directory: Path) -> subprocess.Popen[str]:
    """Start the demo in an empty directory, with a separate TMPDIR and another cluster's setup."""
    for name in ("empty", "temporary"):
        (directory / name).mkdir()
    return subprocess.Popen(
        [sys.executable, "-m", "paxos.cli", "demo"],
        cwd=directory / "empty",
        env={
            **os.environ,
            "TMPDIR": str(directory / "temporary"),
            "PAXOS_ARCHIVE": str(directory / "empty" / "archive"),
            "PAXOS_CLUSTER": "ab" * 16,
            "PAXOS_TLS_CERT": "absent.pem",
        },
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
    )


def assert_nothing_is_left(directory: Path) -> None:
    assert list((directory / "empty").iterdir()) == []
    assert list((directory / "temporary").iterdir()) == []
    assert find_processes(str(directory)) == []


@pytest.mark.slow
def test_demo_passes_all_checks_and_cleans_up(tmp_path: Path) -> None:
    process = start_demo(tmp_path)
    told, _ = process.communicate(timeout=LIMIT_S)
    assert process.returncode == 0, told
    for promise in (
        "a linearizable read returns every key",
        "writes paused for",
        "it caught up",
        "replicas have the same state",
        "acknowledged writes are present",
        "the watch delivered all",
    ):
        assert any("ok  " in line and promise in line for line in told.splitlines()), promise
    assert "FAILED" not in told
    assert_nothing_is_left(tmp_path)


@pytest.mark.slow
def test_demo_that_is_interrupted_cleans_up_and_does_not_exit_0(tmp_path: Path) -> None:
    process = start_demo(tmp_path)
    assert process.stdout is not None
    for line in process.stdout:
        if "writers and a watch" in line:
            break
    assert len(find_processes(str(tmp_path))) == 3
    process.send_signal(signal.SIGINT)
    told, _ = process.communicate(timeout=LIMIT_S)
    assert process.returncode == 128 + signal.SIGINT, told
    assert "Traceback" not in told
    assert_nothing_is_left(tmp_path)


# --- broken on purpose --------------------------------------------------------------------------


@pytest.fixture
def hurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the load phases, whose duration does not affect the checks."""
    monkeypatch.setattr(scenario, "LOAD_BEFORE_KILL_S", 0.3)
    monkeypatch.setattr(scenario, "LOAD_AFTER_FAILOVER_S", 0.3)


def with_step(
    broken: Callable[[DemoState], object], before: Callable[[DemoState], object]
) -> list[Step]:
    """Return the demo's steps with ``broken`` inserted ahead of ``before``."""
    at = [step for _, step in STEPS].index(before)  # type: ignore[arg-type]
    return [*STEPS[:at], ("Somebody interferes", broken), *STEPS[at:]]  # type: ignore[list-item]


async def lose_an_acknowledged_write(stage: DemoState) -> None:
    """Simulate the loss of an acknowledged write."""
    await stage.store.delete(next(iter(stage.acked_writes)))


@pytest.mark.slow
@pytest.mark.usefixtures("hurried")
def test_demo_over_websocket_reports_a_lost_write(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert (
        command.run_demo("ws", with_step(lose_an_acknowledged_write, before=scenario.verify))
        is False
    )
    told = capsys.readouterr().out
    failed = [line for line in told.splitlines() if "FAILED" in line]
    assert any("acknowledged writes are missing" in line for line in failed), told
    assert "same state" not in " ".join(failed)
    assert "Some checks FAILED" in told


def test_demo_that_fails_exits_1(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command, "run_demo", lambda _: False)
    with pytest.raises(SystemExit) as ended:
        command.demo.main([], standalone_mode=False)
    assert ended.value.code == 1


def test_failed_demo_step_reports_the_reason(capsys: pytest.CaptureFixture[str]) -> None:
    async def give_up(_: DemoState) -> None:
        raise scenario.ScenarioFailed("nobody leads")

    assert command.run_demo("tcp", [("Something is wrong", give_up)]) is False
    assert "FAILED  nobody leads" in capsys.readouterr().out


def test_bundled_sample_data_has_many_keys_sites_and_content_types() -> None:
    entries = command.sample_config()
    assert len(entries) > 100
    assert len({entry.key.partition("/")[0] for entry in entries}) > 3
    assert len({entry.content_type for entry in entries}) > 1
