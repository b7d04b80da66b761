"""No process of ``paxos lock`` or ``paxos worker`` outlives the lease that it runs under."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
import termios
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

import paxos.blocking
from paxos.cli.options import CONFIG_ENV_VAR
from tests.cli.replicas import Replicas, replicas
from tests.waiting import wait_until

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

IGNORE_SIGNALS = "trap '' TERM HUP; echo $$ >> pids; "
SLEEPER = "sh -c 'echo $$ >> pids; exec sleep 120'"
PIPELINE = f"{IGNORE_SIGNALS} {SLEEPER} | {SLEEPER}"
WITH_DAEMON = f"{IGNORE_SIGNALS} (setsid {SLEEPER} &); {SLEEPER}"
"""Each is three processes that ignore SIGTERM and write their IDs to the file ``pids``."""

StartCommand = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    with replicas(tmp_path_factory.mktemp("supervision") / "cluster", count=1) as made:
        made.start(1)
        yield made


@pytest.fixture
def begin(cluster: Replicas, tmp_path: Path) -> Iterator[StartCommand]:
    """Starts ``paxos`` in its own session; ``terminal`` becomes its controlling terminal."""
    with ExitStack() as stack:

        def start(*arguments: str, terminal: int | None = None) -> subprocess.Popen[bytes]:
            def prepare() -> None:
                signal.signal(signal.SIGINT, signal.SIG_DFL)
                signal.signal(signal.SIGQUIT, signal.SIG_DFL)
                if terminal is not None:
                    fcntl.ioctl(0, termios.TIOCSCTTY, 0)

            process = subprocess.Popen(
                [sys.executable, "-m", "paxos.cli", *arguments],
                stdin=subprocess.DEVNULL if terminal is None else terminal,
                cwd=tmp_path,
                env={**os.environ, CONFIG_ENV_VAR: str(cluster.config)},
                start_new_session=True,
                preexec_fn=prepare,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start
    for pid in running(tmp_path):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@pytest.fixture
def terminal() -> Iterator[tuple[int, int]]:
    keyboard, device = os.openpty()
    yield keyboard, device
    os.close(keyboard)
    os.close(device)


def stat(pid: int) -> list[str]:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return ["Z"]


def running(directory: Path) -> list[int]:
    pids = directory / "pids"
    listed = map(int, pids.read_text().split()) if pids.exists() else ()
    return [pid for pid in listed if stat(pid)[0] != "Z"]


def started(directory: Path, count: int = 3) -> list[int]:
    wait_until(lambda: len(running(directory)) == count, "the command runs")
    return running(directory)


def running_under_next_holder(cluster: Replicas, directory: Path) -> list[int]:
    with paxos.blocking.open_client(cluster.config) as client, client.lock(directory.name, wait=30):
        return running(directory)


def lock(begin: StartCommand, directory: Path, script: str, **more: Any) -> subprocess.Popen[bytes]:
    return begin("lock", directory.name, "--lease", "2s", "--", "sh", "-c", script, **more)


@pytest.mark.slow
@pytest.mark.parametrize("at_terminal", [False, True])
@pytest.mark.parametrize("name", ["SIGKILL", "SIGSTOP", "SIGUSR1", "SIGALRM"])
def test_child_processes_are_dead_before_the_next_holder_gets_the_lock(
    cluster: Replicas,
    begin: StartCommand,
    tmp_path: Path,
    terminal: Any,
    name: str,
    at_terminal: bool,
) -> None:
    holder = lock(begin, tmp_path, WITH_DAEMON, terminal=terminal[1] if at_terminal else None)
    started(tmp_path)
    os.killpg(holder.pid, signal.Signals[name])
    assert running_under_next_holder(cluster, tmp_path) == []
    if name == "SIGSTOP":
        holder.send_signal(signal.SIGCONT)
        assert holder.wait(30) == 3


@pytest.mark.slow
def test_command_is_terminated_when_the_lock_holder_is_killed(
    begin: StartCommand, tmp_path: Path
) -> None:
    holder = lock(begin, tmp_path, PIPELINE)
    started(tmp_path)
    holder.kill()
    wait_until(lambda: not running(tmp_path), "the command has ended")


@pytest.mark.slow
def test_command_is_terminated_when_the_watchdog_is_killed_too(
    begin: StartCommand, tmp_path: Path
) -> None:
    holder = lock(begin, tmp_path, PIPELINE)
    parent = int(stat(started(tmp_path)[0])[1])
    holder.send_signal(signal.SIGSTOP)
    os.kill(parent, signal.SIGKILL)
    holder.kill()
    wait_until(lambda: not running(tmp_path), "the command has ended")


@pytest.mark.slow
def test_command_exit_terminates_background_processes_but_not_daemons(
    cluster: Replicas, begin: StartCommand, tmp_path: Path, terminal: Any
) -> None:
    script = f"trap '' HUP; {SLEEPER} & setsid {SLEEPER} & read line; exit $line"
    holder = lock(begin, tmp_path, script, terminal=terminal[1])
    daemons = [pid for pid in started(tmp_path, 2) if os.getsid(pid) == pid]
    os.write(terminal[0], b"7\n")
    assert holder.wait(30) == 7
    assert running_under_next_holder(cluster, tmp_path) == daemons


@pytest.mark.slow
def test_ctrl_c_reaches_the_command(begin: StartCommand, tmp_path: Path, terminal: Any) -> None:
    holder = lock(begin, tmp_path, "echo $$ >> pids; exec sleep 120", terminal=terminal[1])
    started(tmp_path, 1)
    os.write(terminal[0], b"\x03")
    assert holder.wait(30) == 128 + signal.SIGINT


def test_command_starts_with_default_signal_handling(begin: StartCommand, tmp_path: Path) -> None:
    command = ("cp", "/proc/self/status", "status")
    assert begin("lock", tmp_path.name, "--", *command).wait(30) == 0
    fields = dict(line.split(":", 1) for line in (tmp_path / "status").read_text().splitlines())
    assert int(fields["SigBlk"], 16) == 0
    assert not int(fields["SigIgn"], 16) & 1 << signal.SIGPIPE - 1


@pytest.mark.slow
@pytest.mark.parametrize("name", ["SIGKILL", "SIGSTOP"])
def test_task_processes_are_dead_before_the_next_attempt_starts(
    cluster: Replicas, begin: StartCommand, tmp_path: Path, name: str
) -> None:
    (tmp_path / "first").write_text(WITH_DAEMON)
    first = begin("worker", "--node", f"{name}-1", "--lease", "2s", "--exec", "sh first")
    wait_until(lambda: f"{name}-1" in cluster("node", "list").stdout, "it has registered")
    assert cluster("task", "submit", name, "x", "--kind", "job").exit_code == 0
    started(tmp_path)
    first.send_signal(signal.Signals[name])
    second = begin("worker", "--node", f"{name}-2", "--exec", "touch second")
    wait_until((tmp_path / "second").exists, "the next attempt runs")
    assert running(tmp_path) == []
    second.terminate()
    assert second.wait(30) == 0


def test_process_table_from_ps_agrees_with_proc() -> None:
    from paxos.cli import watchdog

    if not Path("/bin/ps").exists():
        pytest.skip("ps is not installed")
    expected = (os.getppid(), os.getpgrp(), True)
    assert watchdog._read_ps_table()[os.getpid()] == expected
    assert watchdog._read_proc_table()[os.getpid()] == expected
