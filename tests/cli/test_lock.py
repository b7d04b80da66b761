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

from paxos.cli.options import CONFIG_ENV_VAR
from tests.cli.replicas import Replicas, replicas
from tests.waiting import wait_until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    with replicas(tmp_path_factory.mktemp("lock") / "cluster", count=1) as made:
        made.start(1)
        yield made


StartCommand = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def begin() -> Iterator[StartCommand]:
    """Starts ``paxos lock`` for a cluster, without a terminal."""
    with ExitStack() as stack:

        def start(cluster: Replicas, *arguments: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [sys.executable, "-m", "paxos.cli", "lock", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                env={**os.environ, CONFIG_ENV_VAR: str(cluster.config)},
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def wait_for_exit(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    output, errors = process.communicate(timeout=60)
    return process.returncode, output, errors


@pytest.mark.slow
def test_lock_passes_the_fencing_token_and_returns_the_command_exit_status(
    cluster: Replicas, begin: StartCommand
) -> None:
    script = 'echo "$PAXOS_LOCK_TOKEN"; exit 42'
    status, output, errors = wait_for_exit(begin(cluster, "status", "--", "sh", "-c", script))
    assert (status, errors) == (42, "")
    assert int(output) > 0
    killed = wait_for_exit(begin(cluster, "status", "--", "sh", "-c", "kill -9 $$"))
    assert killed[0] == 128 + signal.SIGKILL


@pytest.mark.slow
def test_contended_lock_waits_or_exits_1(cluster: Replicas, begin: StartCommand) -> None:
    first = begin(cluster, "turns", "--json")
    assert first.stdout is not None
    held = json.loads(first.stdout.readline())
    assert (held["event"], held["name"]) == ("held", "turns")
    status, output, errors = wait_for_exit(
        begin(cluster, "turns", "--wait", "0", "--", "echo", "no")
    )
    assert (status, output) == (1, "")
    assert "held by another client" in errors
    second = begin(cluster, "turns", "--", "echo", "mine")
    wait_until(lambda: cluster("config", "list", "lock/turns/").stdout.count("\n") == 2, "it waits")
    first.send_signal(signal.SIGTERM)
    assert wait_for_exit(first)[0] == 128 + signal.SIGTERM
    assert wait_for_exit(second) == (0, "mine\n", "")


@pytest.mark.slow
def test_signal_is_forwarded_to_the_command(cluster: Replicas, begin: StartCommand) -> None:
    script = "trap 'echo told; exit 5' TERM; echo runs; while :; do sleep 0.1; done"
    process = begin(cluster, "signals", "--", "sh", "-c", script)
    assert process.stdout is not None
    assert process.stdout.readline() == "runs\n"
    process.send_signal(signal.SIGTERM)
    assert wait_for_exit(process)[:2] == (5, "told\n")


def test_invalid_lock_usage_exits_2(cluster: Replicas) -> None:
    for arguments, text in [
        (("it", "--", "no-such-program"), "program 'no-such-program' not found"),
        (("it", "--json", "--", "true"), "which writes its own output"),
        (("/it", "--", "true"), "the name of a lock"),
    ]:
        found = cluster("lock", *arguments)
        assert found.exit_code == 2
        assert text in found.output


@pytest.mark.slow
def test_losing_the_lock_kills_the_command_and_its_children(
    tmp_path: Path, begin: StartCommand
) -> None:
    with replicas(tmp_path / "cluster", count=1) as cluster:
        cluster.start(1)
        script = "trap '' TERM; sleep 600 & echo $!; wait; wait"
        process = begin(cluster, "it", "--lease", "1s", "--", "sh", "-c", script)
        assert process.stdout is not None
        child = int(process.stdout.readline())
        cluster.kill(1)
        status, _, errors = wait_for_exit(process)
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
