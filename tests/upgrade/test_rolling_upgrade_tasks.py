"""Rolling upgrades with queued tasks, a claimed task, and workers of the old release."""

from __future__ import annotations

import importlib
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from paxos.tasks import task
from statemachines.task_log.format import CLAIMED, DONE, TaskChange
from statemachines.task_log.requests import task_spec
from statemachines.worker.pipelines import wait_result
from tests.golden import release
from tests.upgrade.rolling import NODES, WAIT_S, bootstrap_with_old_release, raise_feature, running

pytestmark = pytest.mark.slow

OLD_WORKERS = """
import sys, trio, paxos
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import micro, node_spec
from statemachines.worker.pipelines import wait_result
from statemachines.worker.worker import TaskWorker

async def main():
    async with paxos.open_client(sys.argv[1], timeout=60) as client, trio.open_nursery() as nursery:
        log = TaskLogClient(client)
        async def echo(work):
            if work.job.id == "held":
                await wait_result(log, "gate")
            return work.job.id.encode()
        for name in "ab":
            node = node_spec(name, "cloud", lease=micro(600), labels={"release": "old"})
            nursery.start_soon(TaskWorker(log, node, {"echo": echo}).run)

trio.run(main)
"""


@task(attempts=1)
def double(number: int = 0) -> int:
    return 2 * number


def run_rolling(rolling: Any, roll: Callable[[trio.Nursery], Awaitable[None]]) -> None:
    async def main() -> None:
        async with running(rolling, NODES):
            with trio.fail_after(3 * WAIT_S):
                async with trio.open_nursery() as nursery:
                    await roll(nursery)
                    nursery.cancel_scope.cancel()
            await rolling.end_load()

    trio.run(main)


def test_rolling_upgrade_completes_queued_and_claimed_tasks_exactly_once(
    tmp_path: Path, unpacked: Callable[[release.Release], Path]
) -> None:
    old = unpacked(release.LATEST)
    rolling = bootstrap_with_old_release(tmp_path, old, "segments")
    start_workers = partial(
        trio.run_process,
        [sys.executable, "-c", OLD_WORKERS, str(rolling.config)],
        env=release.environment(old),
    )

    async def roll(nursery: trio.Nursery) -> None:
        tasks, log = rolling.client.tasks, rolling.client.tasks.log
        await tasks.submit(double.options(id="gate", labels={"gate": "open"}))
        await log.submit([task_spec("held", "echo")])
        nursery.start_soon(start_workers)
        async for change in log.watch("task", "held", after=0):
            if change.state == CLAIMED:
                break
        names: list[str] = []
        async with tasks.worker(double, name="new", lease=600):
            for node in NODES:
                names += (batch := [f"t{node}-{number}" for number in range(10)])
                await log.submit(task_spec(n, "echo", labels={"release": "old"}) for n in batch)
                await rolling.upgrade(node)
                await rolling.step(5)
            await raise_feature(rolling)
            await rolling.wait_raised()
            handles = [await tasks.submit(double, number) for number in range(5)]
            assert [(await wait_result(log, name)).decode() for name in names] == names
            assert [await each.result() for each in handles] == [0, 2, 4, 6, 8]
        async with tasks.worker(double, labels={"gate": "open"}):
            assert await wait_result(log, "held") == b"held"
        changes = (await log.watch_once("everything", "", 0)).changes
        done = [each for each in changes if isinstance(each, TaskChange) and each.state == DONE]
        expected = ["gate", "held", *names, *(each.id for each in handles)]
        assert Counter(each.id for each in done) == Counter(expected)
        assert {each.attempt for each in done} == {1}

    run_rolling(rolling, roll)


JOBS = """
from dataclasses import dataclass
from paxos.tasks import task

@dataclass(frozen=True)
class Pair:
    number: int
    flag: bool = False

@task(attempts=1)
def echo(pair: Pair%s) -> Pair:
    return pair
"""

OLD_PRODUCER = """
import sys, paxos
sys.path.append(".")
import upgrade_jobs as jobs
with paxos.blocking.open_client(sys.argv[1], timeout=60) as client:
    for name in sys.argv[3:]:
        handle = client.tasks.submit(jobs.echo.options(id=name), jobs.Pair(len(name)))
        assert sys.argv[2] == "submit" or handle.result() == jobs.Pair(len(name))
"""


def test_workers_and_clients_of_the_release_serve_beside_new_ones_through_an_upgrade(
    tmp_path: Path, unpacked: Callable[[release.Release], Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    old = unpacked(release.LATEST)
    rolling = bootstrap_with_old_release(tmp_path, old, "segments")
    for directory, parameter in [("old", ""), ("new", ", note: str = ''")]:
        (tmp_path / directory).mkdir()
        (tmp_path / directory / "upgrade_jobs.py").write_text(JOBS % parameter)
    monkeypatch.syspath_prepend(tmp_path / "new")
    jobs = importlib.import_module("upgrade_jobs")
    del sys.modules["upgrade_jobs"]
    run_old = partial(trio.run_process, env=release.environment(old), cwd=tmp_path / "old")
    producer = [sys.executable, "-c", OLD_PRODUCER, str(rolling.config)]

    async def roll(nursery: trio.Nursery) -> None:
        tasks, names = rolling.client.tasks, [f"queued-{number}" for number in range(20)]

        async def submit(prefix: str) -> None:
            names.extend(batch := [f"{prefix}-{number}" for number in range(10)])
            await tasks.submit_many(jobs.echo.options(id=n).call(jobs.Pair(len(n))) for n in batch)

        await run_old([*producer, "submit", *names])
        old_worker = release.command("worker", "upgrade_jobs", "--config", str(rolling.config))
        nursery.start_soon(run_old, [*old_worker, "--lease", "10m"])
        await tasks.handle(jobs.echo, names[0]).result()
        async with tasks.worker(jobs.echo, lease=600):
            for node in NODES:
                await submit(f"node{node}")
                await rolling.upgrade(node)
                await rolling.step(5)
            await raise_feature(rolling)
            await rolling.wait_raised()
            await submit("raised")
        await submit("old-worker-only")
        newer = await tasks.submit(jobs.echo, jobs.Pair(0), note="unknown to the old worker")
        async for change in tasks.log.watch("task", newer.id, after=0):
            if change.reason:
                break
        await run_old([*producer, "wait", *names])
        async with tasks.worker(jobs.echo):
            assert await newer.result() == jobs.Pair(0)
        changes = (await tasks.log.watch_once("everything", "", 0)).changes
        done = [each for each in changes if isinstance(each, TaskChange) and each.state == DONE]
        assert Counter(each.id for each in done) == Counter([*names, newer.id])
        assert {each.attempt for each in done} == {1}

    run_rolling(rolling, roll)
