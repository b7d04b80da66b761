"""Test support for workers: a task log on virtual time, handlers, and the workers' events."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio
import trio.testing

from statemachines.task_log import format as fmt
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import DEFAULT_LIMITS, MICRO, NodeSpec, Task, TaskLogLimits
from statemachines.task_log.requests import node_spec
from statemachines.worker.events import WorkerEvent
from statemachines.worker.handlers import Handler, Work
from statemachines.worker.outbox import Outbox
from statemachines.worker.worker import (
    TaskWorker,
)
from tests.statemachines.task_log.fake_replica import FakeConnection, FakeReplica, pass_time

LEASE_S = 3


def node(name: str = "edge-1", capacity: int = 8) -> NodeSpec:
    return node_spec(name, "edge", lease=LEASE_S * MICRO, capacity=capacity * MICRO)


def on_virtual_time(scenario: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        with trio.fail_after(1000):
            await scenario()

    # A nonzero threshold, because the clock cannot see a thread that is writing or working.
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.002))


class WorkerTestbed:
    """A task log, a client that is never disconnected, and workers."""

    def __init__(self, limits: TaskLogLimits = DEFAULT_LIMITS) -> None:
        self.replica = FakeReplica(limits)
        self.log = TaskLogClient(FakeConnection(self.replica))
        self.events: list[WorkerEvent] = []
        self._told = trio.Event()

    def worker(
        self,
        handlers: dict[str, Handler],
        *,
        name: str = "edge-1",
        link: FakeConnection | None = None,
        outbox: Outbox | None = None,
        slots: int = 8,
    ) -> TaskWorker:
        return TaskWorker(
            TaskLogClient(link or FakeConnection(self.replica)),
            node(name),
            handlers,
            outbox=outbox,
            slots=slots,
            observe=self.observe,
        )

    async def task(self, name: str) -> Task:
        task = (await self.log.get(name)).task
        assert task is not None
        return task

    async def finished(self, name: str) -> Task:
        """Wait until a task is finished, and return it."""
        while True:
            task = await self.task(name)
            if task.state >= fmt.DONE:
                return task
            await self.log.watch_once("task", name, task.revision)

    def observe(self, event: WorkerEvent) -> None:
        self.events.append(event)
        self._told.set()
        self._told = trio.Event()

    async def until_told(self, what: str, count: int = 1) -> None:
        while len(self.told(what)) < count:
            await self._told.wait()

    def told(self, what: str) -> list[str]:
        return [event.task for event in self.events if event.what == what]


async def echo(work: Work) -> bytes:
    await trio.lowlevel.checkpoint()
    return work.job.payload + b"!"


async def work_until_finished(stage: WorkerTestbed, worker: TaskWorker, *names: str) -> list[Task]:
    """Run a worker until tasks are finished and it has stopped; return the tasks."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.run)
        tasks = [await stage.finished(name) for name in names]
        worker.stop()
    return tasks


def sleeper(seconds: float, ran: list[str] | None = None) -> Handler:
    async def sleep(work: Work) -> bytes:
        if ran is not None:
            ran.append(f"{work.job.id} {work.job.attempt}")
        await pass_time(seconds)
        return b"%d" % work.job.attempt

    return sleep


async def tick_forever(stage: WorkerTestbed) -> None:
    """Advance the replicated clock, as other clients' commands would."""
    while True:
        await pass_time(LEASE_S / 10)
        await stage.log.tick()
