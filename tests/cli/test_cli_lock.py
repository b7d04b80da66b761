"""``paxos lock``: a program that runs while a lock is held."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from paxos.cli.options import ENVIRONMENT
from tests.cli.replicas import Replicas, replicas, wait_until

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    with replicas(tmp_path_factory.mktemp("lock") / "cluster", count=1) as made:
        made.start(1)
        yield made


Begin = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def begin() -> Iterator[Begin]:
    """Starts ``paxos lock`` for a cluster, without a terminal."""
    with ExitStack() as stack:

        def start(cluster: Replicas, *arguments: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [sys.executable, "-m", "paxos.cli", "lock", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                env={**os.environ, ENVIRONMENT: str(cluster.config)},
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def ended(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    output, errors = process.communicate(timeout=60)
    return process.returncode, output, errors


@pytest.mark.slow
def test_command_runs_with_the_token_and_its_status_is_ours(
    cluster: Replicas, begin: Begin
) -> None:
    script = 'echo "$PAXOS_LOCK_TOKEN"; exit 42'
    status, output, errors = ended(begin(cluster, "status", "--", "sh", "-c", script))
    assert (status, errors) == (42, "")
    assert int(output) > 0
    killed = ended(begin(cluster, "status", "--", "sh", "-c", "kill -9 $$"))
    assert killed[0] == 128 + signal.SIGKILL


@pytest.mark.slow
def test_second_one_waits_or_ends_with_status_1(cluster: Replicas, begin: Begin) -> None:
    first = begin(cluster, "turns", "--json")
    assert first.stdout is not None
    held = json.loads(first.stdout.readline())
    assert (held["event"], held["name"]) == ("held", "turns")
    status, output, errors = ended(begin(cluster, "turns", "--wait", "0", "--", "echo", "no"))
    assert (status, output) == (1, "")
    assert "held by another client" in errors
    second = begin(cluster, "turns", "--", "echo", "mine")
    wait_until(lambda: cluster("config", "list", "lock/turns/").stdout.count("\n") == 2, "it waits")
    first.send_signal(signal.SIGTERM)
    assert ended(first)[0] == 128 + signal.SIGTERM
    assert ended(second) == (0, "mine\n", "")


def test_signal_is_handed_on_to_the_command(cluster: Replicas, begin: Begin) -> None:
    script = "trap 'echo told; exit 5' TERM; echo runs; while :; do sleep 0.1; done"
    process = begin(cluster, "signals", "--", "sh", "-c", script)
    assert process.stdout is not None
    assert process.stdout.readline() == "runs\n"
    process.send_signal(signal.SIGTERM)
    assert ended(process)[:2] == (5, "told\n")


def test_wrong_usage_is_told_before_anything_is_locked(cluster: Replicas) -> None:
    for arguments, text in [
        (("it", "--", "no-such-program"), "program 'no-such-program' not found"),
        (("it", "--json", "--", "true"), "which writes its own output"),
        (("/it", "--", "true"), "the name of a lock"),
    ]:
        found = cluster("lock", *arguments)
        assert found.exit_code == 2
        assert text in found.output


@pytest.mark.slow
def test_command_and_its_children_are_ended_once_the_lock_is_lost(
    tmp_path: Path, begin: Begin
) -> None:
    with replicas(tmp_path / "cluster", count=1) as cluster:
        cluster.start(1)
        script = "trap '' TERM; sleep 600 & echo $!; wait; wait"
        process = begin(cluster, "it", "--lease", "1s", "--", "sh", "-c", script)
        assert process.stdout is not None
        child = int(process.stdout.readline())
        cluster.kill(1)
        status, _, errors = ended(process)
        assert status == 3
        assert "was lost" in errors
        assert "the program was ended" in errors
        wait_until(lambda: not is_running(child), "its child has ended")


def is_running(process: int) -> bool:
    try:
        status = Path(f"/proc/{process}/stat").read_text()
    except FileNotFoundError:
        return False
    return status.rpartition(")")[2].split()[0] != "Z"
