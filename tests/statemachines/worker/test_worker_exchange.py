"""The worker's exchanges, on virtual time."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from random import Random

import pytest
import trio

from statemachines.task_log import format as fmt
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.machine import TaskLog
from statemachines.task_log.requests import task_spec
from statemachines.worker.handlers import Handler, Work
from statemachines.worker.worker import LEAVE_TIMEOUT_S, WAIT_WARNING_S, TaskWorker
from tests.statemachines.task_log.fake_replica import FakeConnection, pass_time
from tests.statemachines.worker.testbed import (
    LEASE_S,
    WorkerTestbed,
    echo,
    node,
    on_virtual_time,
    sleeper,
    work_until_finished,
)


def run(scenario: Callable[[WorkerTestbed], Awaitable[None]]) -> None:
    async def main() -> None:
        stage = WorkerTestbed()
        with trio.fail_after(1000):
            await scenario(stage)

    on_virtual_time(main)


def one_slot_worker(
    stage: WorkerTestbed, handler: Handler, link: FakeConnection | None = None
) -> TaskWorker:
    log = TaskLogClient(link or FakeConnection(stage.replica))
    return TaskWorker(
        log, node(capacity=1), {"work": handler}, slots=1, observe=stage.observe, prefetch=32
    )


async def submit(stage: WorkerTestbed, count: int, prefix: str = "t") -> list[str]:
    names = [f"{prefix}{number}" for number in range(count)]
    await stage.log.submit(task_spec(name, "work", attempts=1) for name in names)
    return names


@pytest.mark.parametrize("seed", range(3))
def test_lost_requests_and_responses_cost_no_attempt_and_repeat_no_task(seed: int) -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        names, ran = await submit(stage, 30), list[str]()
        link = FakeConnection(stage.replica, Random(seed), lost=10)
        tasks = await work_until_finished(
            stage, one_slot_worker(stage, sleeper(0.05, ran), link), *names
        )
        assert {task.state for task in tasks} == {fmt.DONE}
        assert sorted(ran) == sorted(f"{name} 1" for name in names)

    run(scenario)


def test_short_tasks_are_claimed_and_reported_in_batches() -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        names = await submit(stage, 64)
        await work_until_finished(stage, one_slot_worker(stage, echo), *names)
        assert stage.told("done") == names
        assert stage.replica.slot < 25

    run(scenario)


def test_prefetched_tasks_behind_a_long_one_are_released_at_no_cost() -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        async def handle(work: Work) -> bytes:
            await pass_time(100 if work.job.id == "t20" else 0)
            return b""

        await submit(stage, 30)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one_slot_worker(stage, handle).run)
            await stage.until_told("claimed", 21)
            assert (await stage.task("t21")).state == fmt.CLAIMED
            await pass_time(0.3)
            waiting = (await stage.log.page("ready")).tasks
            assert [task.attempt for task in waiting] == [0] * 9
            nursery.cancel_scope.cancel()

    run(scenario)


def test_abort_releases_the_running_task_without_an_attempt() -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        await submit(stage, 1)
        worker = one_slot_worker(stage, sleeper(100))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await stage.until_told("claimed")
            worker.abort()
        task = await stage.task("t0")
        assert (task.state, task.attempt) == (fmt.READY, 0)

    run(scenario)


def test_function_that_outlives_its_claim_keeps_its_slot() -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        leftover: Future[None] = Future()
        leftover.set_running_or_notify_cancel()

        async def handle(work: Work) -> bytes:
            work.leftover = leftover
            raise TimeoutError

        await submit(stage, 2)
        worker = one_slot_worker(stage, handle)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await pass_time(3 * LEASE_S)
            assert stage.told("claimed") == stage.told("abandoned") == ["t0"]
            leftover.set_result(None)
            await stage.finished("t1")
            worker.stop()

    run(scenario)


def test_long_wait_for_another_task_is_reported() -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        async def handle(work: Work) -> bytes:
            work.set_awaited(["elsewhere"])
            return await sleeper(WAIT_WARNING_S + LEASE_S)(work)

        await work_until_finished(stage, one_slot_worker(stage, handle), *await submit(stage, 1))
        (event,) = (each for each in stage.events if each.what == "waiting")
        assert "paxos task explain elsewhere" in event.detail

    run(scenario)


@pytest.mark.parametrize("is_busy", [False, True])
def test_worker_starts_the_tasks_of_a_task_log_that_was_created_again(is_busy: bool) -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        names = await submit(stage, 5)
        worker = stage.worker({"work": echo, "slow": sleeper(1.5)})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            for name in names:
                await stage.finished(name)
            if is_busy:  # then a report finds the registration gone, and not a lease renewal
                await stage.log.submit([task_spec("slow", "slow")])
            await pass_time(1)
            stage.replica.machine = TaskLog()  # its tokens start at 1 again
            await stage.until_told("registered", 2)
            await pass_time(1)  # the waiting claim has ended, so only the watch wakes the worker
            with trio.fail_after(1):
                task = await stage.finished(*await submit(stage, 1, "new"))
            worker.stop()
        assert (task.state, task.attempt) == (fmt.DONE, 1)

    run(scenario)


def test_stopping_worker_claims_only_what_its_running_task_waits_for() -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        async def handle(work: Work) -> bytes:
            if work.job.id == "parent0":
                worker.stop()
                await pass_time(1)
                await submit(stage, 1, "other")
                work.set_awaited(await submit(stage, 1, "child"))
                await stage.finished("child0")
            return b""

        await submit(stage, 1, "parent")
        worker = stage.worker({"work": handle}, slots=2)
        with trio.fail_after(3):
            await worker.run()
        states = [(await stage.task(name)).state for name in ("parent0", "child0", "other0")]
        assert states == [fmt.DONE, fmt.DONE, fmt.READY]

    run(scenario)


# --- stopping without a quorum ---


class StalledConnection(FakeConnection):
    """A connection whose requests wait while it is cut, like a client's without a quorum."""

    async def _travel(self) -> None:
        while self.cut:
            await pass_time(0.1)
        await super()._travel()


def test_idle_worker_stops_although_the_cluster_never_responds() -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        link = StalledConnection(stage.replica)
        worker = one_slot_worker(stage, echo, link)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await stage.until_told("registered")
            link.cut = True
            worker.stop()
            nursery.cancel_scope.deadline = trio.current_time() + LEAVE_TIMEOUT_S + 1
        assert not nursery.cancel_scope.cancel_called

    run(scenario)


@pytest.mark.parametrize(
    ("report_timeout", "is_reported"), [(5, False), (20, True), (math.inf, True)]
)
def test_stopped_worker_finishes_its_task_and_then_waits_for_the_report_timeout(
    report_timeout: float, is_reported: bool
) -> None:
    async def scenario(stage: WorkerTestbed) -> None:
        async def work(_work: Work) -> bytes:
            link.cut = True
            worker.stop()
            await pass_time(30)
            finished.set()
            return b""

        link, finished = StalledConnection(stage.replica), trio.Event()
        spec = node()._replace(lease=100 * fmt.MICRO)
        worker = TaskWorker(
            TaskLogClient(link),
            spec,
            {"work": work},
            observe=stage.observe,
            report_timeout=report_timeout,
        )
        await stage.log.submit([task_spec("t", "work")])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await finished.wait()
            await pass_time(10)
            link.mend()
        assert ((await stage.task("t")).state == fmt.DONE) == is_reported
        assert any("1 unreported" in each.detail for each in stage.events) != is_reported

    run(scenario)
