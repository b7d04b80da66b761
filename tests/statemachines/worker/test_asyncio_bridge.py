"""A task worker in an asyncio program."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

import pytest

import paxos
from statemachines.task_log import TaskLog
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import micro, node_spec, task_spec
from statemachines.worker.handlers import Work, in_executor, in_thread
from statemachines.worker.pipelines import TaskNotDone, execute
from statemachines.worker.worker import TaskWorker

NODE = node_spec("w", "edge", capacity=micro("4"), lease=micro("60"))


@asynccontextmanager
async def task_log() -> AsyncIterator[TaskLogClient]:
    async with asyncio.timeout(60), paxos.open_local({"tasks": TaskLog}, replicas=1) as client:
        yield TaskLogClient(client)


def test_worker_runs_every_kind_of_handler_and_stops() -> None:
    threads = set()

    async def in_loop(work: Work) -> bytes:
        await asyncio.sleep(0)
        threads.add(threading.current_thread())
        return b"%d" % await work.progress(b"half")

    async def exits(_work: Work) -> bytes:
        sys.exit("no more")

    async def main(pool: ThreadPoolExecutor) -> None:
        handlers = {
            "loop": in_loop,
            "thread": in_thread(lambda work: b"%d" % work.progress_from_thread(b"half")),
            "pool": in_executor(pool, lambda job: job.payload),
        }
        async with task_log() as log:
            worker = TaskWorker(
                log,
                NODE,
                {**handlers, "exit": exits},
                observe=lambda _: threads.add(threading.current_thread()),
            )
            running = asyncio.create_task(worker.run())
            for kind in handlers:
                assert await execute(log, kind, b"1", task_id=kind) == b"1"
            with pytest.raises(TaskNotDone, match="SystemExit: no more"):
                await execute(log, "exit", b"", task_id="exit", attempts=1)
            worker.stop()
            await running

    with ThreadPoolExecutor(1) as pool:
        asyncio.run(main(pool))
    assert threads == {threading.current_thread()}


def test_canceled_worker_cancels_its_handlers_before_it_exits() -> None:
    async def main() -> None:
        started, ended = asyncio.Event(), asyncio.Event()

        async def forever(_work: Work) -> bytes:
            started.set()
            try:
                return await asyncio.Future()
            finally:
                ended.set()

        async with task_log() as log:
            running = asyncio.create_task(TaskWorker(log, NODE, {"kind": forever}).run())
            await log.submit([task_spec("task", "kind")])
            await started.wait()
            running.cancel()
            with pytest.raises(asyncio.CancelledError):
                await running
            assert ended.is_set()

    asyncio.run(main())


def test_worker_stopped_before_starting_returns_from_run() -> None:
    async def main() -> None:
        async with task_log() as log:
            worker = TaskWorker(log, NODE, {})
            worker.stop()
            await worker.run()
            assert not (await log.nodes()).nodes

    asyncio.run(main())
