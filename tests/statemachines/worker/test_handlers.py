"""Task handlers in threads and executors: results, errors, and cancellation after a lost claim."""

from __future__ import annotations

import multiprocessing
import os
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import (
    BrokenExecutor,
    Executor,
    Future,
    ProcessPoolExecutor,
    ThreadPoolExecutor,
)

import pytest
import trio
import trio.testing

from statemachines.worker.handlers import Handler, Job, TaskFailed, Work, in_executor, in_thread
from tests.waiting import HANG_GUARD_S, wait_until


def job(payload: bytes = b"7") -> Job:
    return Job("t", "square", payload, attempt=1, token=5, inputs={"before": b"input"}, node="n")


async def drop_progress(_data: bytes) -> bool:
    await trio.lowlevel.checkpoint()
    return False


def work(tell: Callable[[bytes], Awaitable[bool]] = drop_progress) -> Work:
    return Work(job(), tell)


def square(given: Job) -> bytes:
    assert given.inputs == {"before": b"input"}
    return b"%d of %d" % (int(given.payload) ** 2, os.getpid())


def refuse(given: Job) -> bytes:
    raise TaskFailed(f"not {given.id}", retry=False)


def test_job_run_in_another_process_returns_its_result() -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
        result = trio.run(in_executor(executor, square), work())
    number, _, process = result.partition(b" of ")
    assert number == b"49"
    assert int(process) != os.getpid()


def test_executor_handler_propagates_the_exception_of_the_job() -> None:
    with ThreadPoolExecutor(1) as executor, pytest.raises(TaskFailed, match="not t"):
        trio.run(in_executor(executor, refuse), work())


def test_shut_down_executor_raises_broken_executor() -> None:
    executor = ThreadPoolExecutor(1)
    executor.shutdown()
    with pytest.raises(BrokenExecutor, match="after shutdown"):
        trio.run(in_executor(executor, square), work())


class ManualExecutor(Executor):
    """An executor whose futures the test completes."""

    def __init__(self) -> None:
        self.futures: list[Future[bytes]] = []

    def submit(self, *_arguments: object, **_named: object) -> Future[bytes]:  # type: ignore[override]
        future: Future[bytes] = Future()
        self.futures.append(future)
        return future


class DisconnectedExecutor(Executor):
    """An executor that has lost its scheduler, and raises its own error type."""

    def submit(self, *_arguments: object, **_named: object) -> Future[bytes]:  # type: ignore[override]
        raise Exception("Tried to submit to a closed client")


def test_disconnected_executor_raises_broken_executor() -> None:
    with pytest.raises(BrokenExecutor, match="closed client"):
        trio.run(in_executor(DisconnectedExecutor(), square), work())


def test_job_canceled_by_the_executor_raises_broken_executor() -> None:
    held = ManualExecutor()

    async def act() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(in_executor(held, square), work())
            await trio.testing.wait_all_tasks_blocked()
            held.futures[0].cancel()

    with pytest.raises(ExceptionGroup) as broken:
        trio.run(act)
    assert broken.group_contains(BrokenExecutor, match="cancelled a task that it had accepted")


async def cancelled(handle: Handler, begun: Callable[[], Awaitable[None]]) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(handle, work())
        await begun()
        nursery.cancel_scope.cancel()


def test_canceling_a_queued_job_cancels_its_future() -> None:
    held = ManualExecutor()
    trio.run(cancelled, in_executor(held, square), trio.testing.wait_all_tasks_blocked)
    assert [future.cancelled() for future in held.futures] == [True]


def test_canceling_a_running_job_does_not_wait_for_it() -> None:
    held = ManualExecutor()

    async def begun() -> None:
        await trio.testing.wait_all_tasks_blocked()
        assert held.futures[0].set_running_or_notify_cancel()

    trio.run(cancelled, in_executor(held, square), begun)
    held.futures[0].set_result(b"late")  # its callback has no loop to wake, and must not fail


def test_thread_handler_reports_progress_and_returns_its_result() -> None:
    told: list[bytes] = []

    async def tell(data: bytes) -> bool:
        await trio.lowlevel.checkpoint()
        told.append(data)
        return True

    def function(given: Work) -> bytes:
        assert given.progress_from_thread(b"half")
        return b"%d" % threading.get_ident()

    result = trio.run(in_thread(function), work(tell))
    assert told == [b"half"]
    assert int(result) != threading.get_ident()


def test_thread_handler_respects_its_thread_limit() -> None:
    running: list[int] = []
    most = 0
    lock = threading.Lock()
    together = threading.Barrier(2)

    def function(_given: Work) -> bytes:
        nonlocal most
        with lock:
            running.append(1)
            most = max(most, len(running))
        together.wait(HANG_GUARD_S)
        with lock:
            running.pop()
        return b""

    async def scenario() -> None:
        handle = in_thread(function, threads=2)
        async with trio.open_nursery() as nursery:
            for _ in range(6):
                nursery.start_soon(handle, work())

    trio.run(scenario)
    assert most == 2


def test_thread_handler_can_observe_cancellation() -> None:
    begun, seen = threading.Event(), threading.Event()

    def function(_given: Work) -> bytes:
        begun.set()
        try:
            wait_until(trio.from_thread.check_cancelled, "the cancellation")
        except trio.Cancelled:
            seen.set()
            raise
        return b""

    async def begins() -> None:
        await trio.to_thread.run_sync(begun.wait)

    trio.run(cancelled, in_thread(function), begins)
    assert seen.wait(HANG_GUARD_S)
