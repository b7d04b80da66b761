"""A worker whose executor is a real Dask cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import Executor
from typing import Any

import pytest
import trio

from statemachines.task_log import format as fmt
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import MICRO, Task
from statemachines.task_log.requests import node_spec, task_spec
from statemachines.worker.handlers import Job, in_executor
from statemachines.worker.worker import TaskWorker, WorkerBroken
from tests.statemachines.task_log.fake_replica import FakeConnection, FakeReplica

# Dask's own warnings differ between its releases.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("default")]

TASKS = 12


def square_in_dask(job: Job) -> bytes:
    if job.payload == b"raise":
        raise ValueError(f"attempt {job.attempt} of {job.id}")
    return b"%d %d %s" % (os.getpid(), int(job.payload) ** 2, b"".join(job.inputs.values()))


@pytest.fixture(scope="module")
def distributed() -> Any:
    """Import Dask only when its tests run, because that takes seconds."""
    return pytest.importorskip("distributed", reason="Dask is not installed; it is in `dev`")


@pytest.fixture(scope="module")
def dask(distributed: Any) -> Iterator[Executor]:
    options = {"n_workers": 2, "threads_per_worker": 1, "dashboard_address": "127.0.0.1:0"}
    with (
        distributed.LocalCluster(**options) as cluster,
        distributed.Client(cluster) as client,
        client.get_executor() as executor,
    ):
        yield executor


async def finished(log: TaskLogClient, *names: str) -> list[Task]:
    """Wait until tasks are finished, and return them."""
    tasks = []
    for name in names:
        while True:
            task = (await log.get(name)).task
            assert task is not None
            if task.state >= fmt.DONE:
                break
            await log.watch_once("task", name, task.revision)
        tasks.append(task)
    return tasks


def test_tasks_run_in_dask_processes_and_report_their_results(
    dask: Executor,
) -> None:
    async def scenario() -> None:
        replica = FakeReplica()
        log = TaskLogClient(FakeConnection(replica))
        names = [f"t{number}" for number in range(TASKS)]
        await log.submit(
            [
                *(task_spec(name, "square", b"%d" % at) for at, name in enumerate(names)),
                task_spec("bad", "square", b"raise", attempts=2, backoff=0),
                task_spec("last", "square", b"0", depends_on=["t3"]),
            ]
        )
        node = node_spec("dask-1", "cloud", lease=30 * MICRO, capacity=4 * MICRO)
        handlers = {"square": in_executor(dask, square_in_dask)}
        worker = TaskWorker(TaskLogClient(FakeConnection(replica)), node, handlers)
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(worker.run)
                *tasks, bad, last = await finished(log, *names, "bad", "last")
                worker.stop()
        results = [(task.result or b"").split() for task in tasks]
        assert [int(square) for _, square in results] == [number**2 for number in range(TASKS)]
        assert 1 <= len({process for process, _ in results} - {b"%d" % os.getpid()}) <= 2
        assert [task.attempt for task in tasks] == [1] * TASKS
        assert bad.reason == "all 2 attempts are used up: ValueError: attempt 2 of bad"
        assert (last.result or b"").split()[-1] == b"9"  # the result of t3 came with it

    trio.run(scenario)


def test_closed_dask_cluster_consumes_no_task_attempts(distributed: Any) -> None:
    def work(_job: Job) -> bytes:
        return b"done"

    async def scenario(client, cluster) -> None:
        log = TaskLogClient(FakeConnection(FakeReplica()))
        node = node_spec("dask-1", "cloud", lease=30 * MICRO, capacity=4 * MICRO)
        with client.get_executor() as executor:
            worker = TaskWorker(log, node, {"work": in_executor(executor, work)})
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_until_broken, worker)
                await log.submit([task_spec("first", "work")])
                await finished(log, "first")
                await trio.to_thread.run_sync(cluster.close)
                await log.submit([task_spec(f"t{n}", "work", attempts=1) for n in range(20)])
        tasks = (await log.page(kind="work")).tasks
        assert [task.state for task in tasks] == [fmt.DONE] + [fmt.READY] * 20
        assert {task.attempt for task in tasks[1:]} == {0}

    with (
        distributed.LocalCluster(
            n_workers=1, threads_per_worker=2, processes=False, dashboard_address="127.0.0.1:0"
        ) as cluster,
        distributed.Client(cluster) as client,
    ):
        trio.run(scenario, client, cluster)


async def _until_broken(worker: TaskWorker) -> None:
    with pytest.raises(WorkerBroken):
        await worker.run()
