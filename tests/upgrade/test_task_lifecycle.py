"""The task features of level 13 beside nodes and workers of the previous release."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from paxos import typed
from paxos.tasks import Schedule, TaskNotDone
from paxos.testing.processes import free_base_port
from tests.golden import release
from tests.tasks import lifecycle_tasks as jobs
from tests.tasks.test_lifecycle import Deploy, Platform
from tests.upgrade.rolling import NODES, bootstrap_with_old_release, raise_feature, running
from tests.waiting import HANG_GUARD_S, until

pytestmark = pytest.mark.slow


async def check_level_12(tasks: Any, marker: Path) -> None:
    handle = await tasks.submit(jobs.async_parent, 3)
    assert await handle.result(HANG_GUARD_S) == 9  # it logs, and it submits a subtask
    assert (await handle.status()).finished_at and await tasks.list(limit=1)
    for call in (
        partial(tasks.submit, jobs.square.options(group="acme"), 1),
        partial(tasks.submit, jobs.deploy, "a"),
        partial(tasks.schedule, Schedule("often", every=60), jobs.deploy, "a"),
        partial(tasks.limit, jobs.square, rate=1),
        partial(anext, handle.logs()),
    ):
        with pytest.raises(paxos.CommandFailed, match="paxos upgrade"):
            await call()
    with pytest.raises(TaskNotDone, match="paxos upgrade"):
        await (await tasks.submit(jobs.polite, str(marker))).result(HANG_GUARD_S)


def test_new_calls_are_refused_with_the_step_until_the_level_is_raised(
    tmp_path: Path, unpacked: Callable[[release.Release], Path], caplog: pytest.LogCaptureFixture
) -> None:
    rolling = bootstrap_with_old_release(tmp_path, unpacked(release.LATEST), "segments")

    async def main() -> None:
        async with running(rolling, NODES):
            tasks = rolling.client.tasks
            async with tasks.worker(jobs, lease=600):
                await check_level_12(tasks, tmp_path / "old")
                for node in NODES:
                    await rolling.upgrade(node)
                await check_level_12(tasks, tmp_path / "new")
                await raise_feature(rolling)
                await rolling.wait_raised()
                handle = await tasks.submit(jobs.async_parent.options(group="acme"), 3)
                assert [line async for line in handle.logs(follow=True)] == ["one", "two"]
            await rolling.end_load()

    trio.run(main)
    (warning,) = (each for each in caplog.messages if "a log is dropped" in each)
    assert "paxos upgrade" in warning


OLD_JOBS = """
from paxos.tasks import task

@task(kind="deploy", attempts=1)
def deploy(name: str) -> None:
    raise OSError("old code")
"""


@dataclass(frozen=True)
class DeployPlainly(typed.Command[Platform, None]):
    def apply(self, state: Platform, at: paxos.Stamp) -> None:
        jobs.deploy.enqueue("only the decorator has the reaction")


def test_worker_of_the_release_drops_no_group_and_no_reaction(
    tmp_path: Path, unpacked: Callable[[release.Release], Path]
) -> None:
    (tmp_path / "old_jobs.py").write_text(OLD_JOBS)
    url, output = f"tcp://127.0.0.1:{free_base_port(1)}", tmp_path / "worker.log"
    machines = {name: lambda: typed.Machine(Platform, Deploy, DeployPlainly) for name in "ab"}
    run_old_worker = partial(
        trio.run_process,
        release.command("worker", "old_jobs", "--concurrency", "4", "--endpoints", url),
        env=release.environment(unpacked(release.LATEST)),
        cwd=tmp_path,
        stderr=subprocess.STDOUT,
    )

    async def main(log_file: Any) -> None:
        options = {"data": tmp_path / "data", "url": url, "peers": [], "builtins": True}
        async with paxos.open_node(machines=machines, **options) as node, trio.open_nursery() as n:
            tasks = node.client.tasks
            await typed.Client(node.client, "a").submit(Deploy("enqueued"))
            await typed.Client(node.client, "b").submit(DeployPlainly())
            grouped = jobs.deploy.options(group="submitted")
            await tasks.submit_many(grouped.call(name) for name in "ab")

            async def has_reactions(count: int) -> bool:
                return len(await tasks.list(kind="apologize")) == count

            n.start_soon(partial(run_old_worker, stdout=log_file))
            await until(partial(has_reactions, 2))
            first, second = await tasks.list(group="submitted")
            assert "old code" in second.reason and first.finished_at <= second.started_at
            await until(lambda: output.read_text().count("unknown option") == 2, output.read_text)
            assert len(await tasks.list(kind="deploy")) == 2  # it has relayed nothing
            async with tasks.worker(jobs.deploy):
                await until(partial(has_reactions, 5))
            assert len(await tasks.list(group="enqueued")) == 2
            n.cancel_scope.cancel()

    with output.open("w") as log_file:
        trio.run(main, log_file)
