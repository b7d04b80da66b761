"""``paxos worker --processes``: one task never harms another."""

from __future__ import annotations

import math
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import pytest
import trio

from paxos import blocking
from paxos.cli.watchdog import process_table
from paxos.cli.worker import processes
from paxos.cli.worker.modules import TaskModules
from paxos.tasks import TaskNotDone
from statemachines.worker.handlers import Job, Work
from tests.cli.replicas import Replicas, find_processes
from tests.cli.workers import Worker, worker
from tests.tasks import hostile_tasks as tasks
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


class Stage:
    """A client, and workers that alone get its tasks."""

    def __init__(self, cluster: Replicas, client: blocking.Client, directory: Path) -> None:
        self.cluster, self.client, self.directory = cluster, client, directory
        self.label = uuid4().hex

    @contextmanager
    def worker(self, *options: str) -> Iterator[Worker]:
        arguments = tasks.__name__, "--label", f"only={self.label}", "--lease", "30s", *options
        with worker(self.cluster, self.directory, uuid4().hex, *arguments) as running:
            yield running

    def submit(self, function: Any, *args: object, **options: Any) -> Any:
        return self.client.tasks.submit(
            function.options(labels={"only": self.label}, **options), *args
        )


@pytest.fixture
def stage(task_cluster: Replicas, tmp_path: Path) -> Iterator[Stage]:
    with blocking.open_client(task_cluster.config, timeout=60) as client:
        yield Stage(task_cluster, client, tmp_path)


def child_pid(handle: Any) -> int:
    wait_until(lambda: bool(handle.status().progress), "the task has started")
    return int(handle.status().progress)


def test_crashes_and_timeouts_end_only_their_own_task(stage: Stage) -> None:
    gate, marker = stage.directory / "gate", uuid4().hex
    with stage.worker("--processes", "2") as running:
        healthy = stage.submit(tasks.wait_for_file, str(gate))
        pid = child_pid(healthy)
        for how, reason in [("segfault", "SIGSEGV"), ("_exit", "status 3"), ("exit", "SystemExit")]:
            with pytest.raises(TaskNotDone, match=reason):
                stage.submit(tasks.crash, how).result()
        with pytest.raises(TaskNotDone, match="timeout"):
            stage.submit(tasks.hang, marker, timeout=0.5).result()
        assert not find_processes(marker)
        os.kill(pid, signal.SIGTERM)  # as a service manager does
        running.tell(signal.SIGTERM)
        gate.touch()
        assert (healthy.result(), running.wait_end()) == (pid, 0)
        assert "in crash" in running.said  # the traceback of the segfault


def test_children_are_replaced_added_and_dismissed_without_costing_an_attempt(stage: Stage) -> None:
    with stage.worker("--processes", "1") as running:
        pid = stage.submit(tasks.wait_for_file, "/").result()
        os.kill(pid, signal.SIGKILL)
        assert stage.submit(tasks.wait_for_file, "/").result() != pid
        assert stage.submit(tasks.nest, 1, stage.label).result() == 1
        stage.submit(tasks.touch_at_exit, str(stage.directory / "exited")).result()
        running.tell()
        assert running.wait_end() == 0
        assert (stage.directory / "exited").exists()


@pytest.mark.parametrize("signals", [(signal.SIGTERM, signal.SIGINT), (signal.SIGKILL,)])
def test_forced_stop_ends_all_descendants_and_costs_no_attempt(
    stage: Stage, signals: tuple[int, ...]
) -> None:
    marker = uuid4().hex
    with stage.worker("--processes", "1", "--lease", "3s") as running:
        handle = stage.submit(tasks.hang, marker)
        child_pid(handle)
        for each in signals:
            running.tell(each)
        assert running.wait_end() in (130, -signal.SIGKILL)
    wait_until(lambda: not find_processes(marker), "the task's program has ended")
    wait_until(lambda: handle.status().state != "claimed", "the claim has ended")
    assert handle.status().state == "ready"
    handle.cancel()


@pytest.mark.parametrize("options", [(), ("--processes", "1")])
def test_process_that_a_task_forks_can_be_terminated(
    stage: Stage, options: tuple[str, ...]
) -> None:
    with stage.worker(*options):
        assert [stage.submit(tasks.terminate_fork).result() for _ in range(2)] == [True, True]


@pytest.mark.parametrize("function", [tasks.clean_up_after_waiting, tasks.clean_up_after_awaiting])
def test_timeout_and_forced_stop_run_a_tasks_finally_block(stage: Stage, function: Any) -> None:
    timed_out, stopped = stage.directory / "timed out", stage.directory / "stopped"
    with stage.worker("--processes", "1") as running:
        with pytest.raises(TaskNotDone, match="timeout"):
            stage.submit(function, str(timed_out), timeout=1).result()
        assert timed_out.exists()
        handle = stage.submit(function, str(stopped))
        child_pid(handle)
        running.tell(signal.SIGTERM)
        running.tell(signal.SIGINT)
        assert (running.wait_end(), stopped.exists()) == (130, True)
    handle.cancel()


def test_child_runs_its_exit_hooks_after_a_timeout(stage: Stage) -> None:
    exited = stage.directory / "exited"
    with stage.worker("--processes", "1"):
        with pytest.raises(TaskNotDone, match="timeout"):
            stage.submit(tasks.hang_and_touch_at_exit, str(exited), timeout=1).result()
        assert exited.exists()


def test_child_is_replaced_after_its_tasks_and_keeps_no_alarm_between_them(stage: Stage) -> None:
    with stage.worker("--processes", "1", "--max-tasks-per-child", "2"):
        pids, alarms = zip(*(stage.submit(tasks.set_alarm).result() for _ in range(4)), strict=True)
        assert pids[0] == pids[1] != pids[2] == pids[3]
        assert not any(alarms)
        wait_until(lambda: pids[0] not in process_table(), "the first child has exited")


@pytest.mark.parametrize(("age_s", "child_count"), [(0, 2), (math.inf, 1)])
def test_child_is_replaced_by_default_only_once_it_is_old(
    monkeypatch: pytest.MonkeyPatch, age_s: float, child_count: int
) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(processes, "RECYCLE_TASKS", 1)
    monkeypatch.setattr(processes, "RECYCLE_AGE_S", age_s)

    async def main() -> set[bytes]:
        work = Work(Job("t", "set_alarm", b"", 1, 1, "node", {}), None)
        async with TaskModules([tasks.__name__]).open_handlers(1, 60) as handlers:
            return {await handlers["set_alarm"](work) for _ in range(2)}

    assert len(trio.run(main)) == child_count


@pytest.mark.parametrize("options", [(), ("--processes", "1")])
def test_endpoints_reach_a_client_that_a_task_opens(stage: Stage, options: tuple[str, ...]) -> None:
    stale = SimpleNamespace(config=stage.directory / "missing.toml")
    arguments = tasks.__name__, "--label", f"only={stage.label}", "--lease", "30s", *options
    with worker(
        stale, stage.directory, stage.label, *arguments, "--endpoints", stage.cluster.url(1)
    ):
        assert stage.submit(tasks.count_replicas).result() > 0
