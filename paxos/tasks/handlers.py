"""The adapter from task functions to the handlers of a ``TaskWorker``.

A handler runs in trio, and enforces the timeout. A *runner* calls the function. With the runner of
this module, a blocking function runs in a thread, and an async one in the application's event loop.
"""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Awaitable, Callable, Iterable, Sequence
from concurrent.futures import BrokenExecutor, Future
from contextlib import suppress
from types import ModuleType
from typing import Any

import trio

from paxos.tasks.attempt import (
    Result,
    RunningTask,
    await_result,
    call_function,
    contain_exit,
    logger,
    no_client,
    running_task,
)
from paxos.tasks.details import encode_details
from paxos.tasks.functions import TaskFunction, check_task
from statemachines.worker.events import Notifier
from statemachines.worker.handlers import (
    Handler,
    TaskDeclined,
    TaskFailed,
    Work,
    describe,
    in_thread,
    wait_future,
)

Source = TaskFunction[..., Any] | ModuleType
"""A task function, or a module that stands for its task functions."""

Runner = Callable[
    [TaskFunction[..., Any], Work, RunningTask, Callable[[], None]], Awaitable[Result]
]
"""Runs one attempt. It calls its last argument when the function starts."""

PROGRESS_INTERVAL_S = 0.1
"""The minimum time between a task's progress reports, because each is a replicated write."""

PREFETCH_MAX = 32
"""The number of short tasks that a worker claims ahead. More would save little."""


def collect_task_functions(
    sources: Iterable[Source], *, warn: bool = True
) -> list[TaskFunction[..., Any]]:
    """Return the task functions of ``sources``, one per kind.

    Raises:
        ValueError: There are none, or two have the same kind.
    """
    by_kind: dict[str, TaskFunction[..., Any]] = {}
    imported: list[TaskFunction[..., Any]] = []
    for source in sources:
        if isinstance(source, ModuleType):
            found = {n: each for n, each in vars(source).items() if isinstance(each, TaskFunction)}
            if not found:
                raise ValueError(f"module {source.__name__} has no function decorated with @task")
            # A module without tasks of its own exists to collect those of others.
            is_collection = not any(_is_defined_in(source, each) for each in found.values())
            functions = [
                each
                for name, each in found.items()
                if is_collection or _belongs_to(source, name, each)
            ]
            imported += [each for each in found.values() if each not in functions]
        else:
            check_task(source)
            functions = [source]
        for each in functions:
            if by_kind.setdefault(each.kind, each)._function is not each._function:
                raise ValueError(
                    f"two tasks are named {each.kind}; rename one with @task(kind=...)"
                )
    if not by_kind:
        raise ValueError("a worker needs at least one task function or module")
    for each in imported:
        if warn and each.kind not in by_kind:
            logger().warning(
                "task %s is only imported, so this worker does not run it; to run it, give the"
                " worker the module %s too",
                each.kind,
                each.__module__,
            )
    return list(by_kind.values())


def _belongs_to(module: ModuleType, name: str, function: TaskFunction[..., Any]) -> bool:
    """Return whether a module or one of its submodules made the task, or the module exports it."""
    return (
        _is_defined_in(module, function)
        or function.__module__.startswith(f"{module.__name__}.")
        or name in getattr(module, "__all__", ())
    )


def _is_defined_in(module: ModuleType, function: TaskFunction[..., Any]) -> bool:
    """Return whether a module made the task, of its own function or of an imported one."""
    neighbors = getattr(sys.modules.get(function.__module__), "__dict__", {}).values()
    return function.__module__ == module.__name__ or not any(
        isinstance(each, TaskFunction) and each._function is function._function
        for each in neighbors
    )


class _ProgressPublisher:
    """The latest progress of an attempt, which any thread may set."""

    def __init__(self, work: Work) -> None:
        self._work = work
        self._trio_token = trio.lowlevel.current_trio_token()
        # The newest message. A thread replaces it before it notifies, so ``run`` may skip messages,
        # but never sends an older one after a newer one.
        self._latest = b""
        self._changed = Notifier()

    def set_progress(self, data: bytes) -> None:
        self._latest = data
        with suppress(trio.RunFinishedError):  # an abandoned thread can outlive its worker
            self._trio_token.run_sync_soon(self._changed.notify, idempotent=True)

    def set_awaited(self, task_ids: Sequence[str]) -> None:
        with suppress(trio.RunFinishedError):
            self._trio_token.run_sync_soon(self._work.set_awaited, task_ids)

    async def run(self) -> None:
        while True:
            await self._changed.wait()
            await self._work.progress(self._latest)
            await trio.sleep(PROGRESS_INTERVAL_S)


def make_handler(
    function: TaskFunction[..., Any], runner: Runner, get_client: Callable[[], Any] = no_client
) -> Handler:
    """Return a function's handler. ``get_client`` provides ``RunningTask.client``."""

    async def handle(work: Work) -> bytes:
        job = work.job
        if module := function._find_other_origin(job.details):
            raise TaskDeclined(
                f"it calls {module}.{job.kind}, but worker {job.node} has"
                f" {function.__module__}.{job.kind}. If the function has moved, give it"
                f" @task(kind={job.kind!r}). Otherwise start a worker for {module}"
            )
        timeout_s = function._attempt_timeout_s(job.details) or math.inf
        publisher = _ProgressPublisher(work)
        attempt = RunningTask(
            job, publisher.set_progress, publisher.set_awaited, work.log, get_client
        )
        result: Result | None = None
        async with trio.open_nursery() as nursery:

            def start_timer() -> None:
                nursery.cancel_scope.deadline = trio.current_time() + timeout_s

            nursery.start_soon(publisher.run)
            try:
                result = await runner(function, work, attempt, start_timer)
            except BrokenExecutor as error:  # the function's own, which must not stop the worker
                raise TaskFailed(describe(error)) from error
            finally:
                attempt.cancelled = True
                nursery.cancel_scope.cancel()
        if result is None:
            raise TaskFailed(f"it exceeded its timeout of {timeout_s:g} s")
        # Details of the task or of its result tell the command line that the result is encoded.
        work.result_details = result[1] or (b"" if job.details else encode_details({}))
        return result[0]

    return handle


async def run_in_this_process(
    loop: asyncio.AbstractEventLoop | None,
    function: TaskFunction[..., Any],
    work: Work,
    attempt: RunningTask,
    on_start: Callable[[], None],
) -> Result:
    """The runner for threads and event loops. Async functions run in ``loop``, or else in trio."""
    running_task.set(attempt)
    on_start()
    called: Any = None
    if not function.is_async:

        def call(_: Work) -> Any:
            if not leftover.set_running_or_notify_cancel():
                return None
            try:
                return [call_function(function, work.job)]  # trio rejects a bare coroutine
            finally:
                leftover.set_result(None)

        leftover: Future[None] = Future()
        work.leftover = leftover
        try:
            (called,) = await in_thread(call)(work)
        finally:
            leftover.cancel()  # only if the thread has not started
        if isinstance(called, tuple):
            return called
    if loop is None:
        return await await_result(function, work.job, called)

    async def run() -> Result:
        if not unfinished.set_running_or_notify_cancel():
            raise asyncio.CancelledError
        try:
            return await contain_exit(await_result(function, work.job, called))
        finally:
            unfinished.set_result(None)

    unfinished: Future[None] = Future()
    work.leftover = unfinished
    try:
        return await wait_future(asyncio.run_coroutine_threadsafe(run(), loop))
    finally:
        unfinished.cancel()
