"""``paxos worker --processes``: one task never harms another."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from paxos import blocking
from paxos.tasks import TaskNotDone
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
