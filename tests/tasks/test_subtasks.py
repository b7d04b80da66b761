"""Tasks in ``paxos worker`` that wait for other tasks from threads of their own."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from paxos.cli.worker.modules import TaskModules
from paxos.tasks import task
from paxos.tasks.attempt import waiting_for
from statemachines.worker.handlers import Job, Work


@task
def fan_out() -> None:
    def wait() -> None:
        with waiting_for("child"):
            pass

    with ThreadPoolExecutor() as pool:
        pool.submit(wait).result()


@pytest.mark.parametrize("processes", [None, 1])
def test_wait_in_a_thread_of_a_task_lends_its_slot(
    processes: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))

    async def report_progress(_data: bytes) -> bool:
        return True

    async def main() -> None:
        work = Work(Job("t", "fan_out", b"", 1, 1, "node", {}), report_progress)
        waits, changes = trio.open_memory_channel[tuple[str, ...]](2)
        work.set_awaited = lambda task_ids: waits.send_nowait(tuple(task_ids))
        async with TaskModules([__name__]).open_handlers(processes, 60) as handlers:
            await handlers["fan_out"](work)
        with waits, changes:
            assert [changes.receive_nowait() for _ in range(2)] == [("child",), ()]

    trio.run(main)
