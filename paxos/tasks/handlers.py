"""The adapter from task functions to the handlers of a ``TaskWorker``.

A handler runs in trio. A blocking function runs in a thread, and an async function in the
application's event loop.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import BrokenExecutor, Future
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from types import ModuleType
from typing import Any

import trio

from paxos.tasks.functions import TaskFunction, check_task
from statemachines.task_log.format import DEFAULT_LIMITS
from statemachines.worker.events import Notifier
from statemachines.worker.handlers import (
    THREADS_MAX,
    Handler,
    NodeUnable,
    TaskFailed,
    Work,
    describe,
    in_thread,
    wait_future,
)

Source = TaskFunction[..., Any] | ModuleType
"""A task function, or a module that stands for all task functions in it."""

PROGRESS_INTERVAL_S = 0.1
"""The minimum time between a task's progress reports, because each is a replicated write."""

logger = logging.getLogger("paxos.tasks")
_current_task: ContextVar[RunningTask] = ContextVar("paxos.tasks.current")


class RunningTask:
    """The attempt that the calling function runs in; see ``current_task``.

    Attributes:
        id: The task ID.
        attempt: The attempt number, starting at 1.
        token: The fencing token, which is higher than that of any earlier attempt.
        cancelled: Whether the worker no longer waits for this attempt. A thread cannot be
            interrupted, so a long blocking function should check this and return early.
    """

    def __init__(self, work: Work) -> None:
        self.id, self.attempt, self.token = work.job.id, work.job.attempt, work.job.token
        self.cancelled = False
        self._work = work
        self._trio_token = trio.lowlevel.current_trio_token()
        self._latest_progress = b""
        self._changed = Notifier()

    def progress(self, message: object) -> None:
        """Publish ``str(message)`` without waiting. A newer message replaces an unsent one."""
        self._latest_progress = str(message).encode(errors="replace")[
            : DEFAULT_LIMITS.progress_bytes_max
        ]
        with suppress(trio.RunFinishedError):  # an abandoned thread can outlive its worker
            self._trio_token.run_sync_soon(self._changed.notify, idempotent=True)

    async def _publish_progress(self) -> None:
        while True:
            await self._changed.wait()
            await self._work.progress(self._latest_progress)
            await trio.sleep(PROGRESS_INTERVAL_S)


def current_task() -> RunningTask:
    """Return the attempt that a worker is running in this thread or coroutine.

    Raises:
        RuntimeError: The function was called directly, not by a worker.
    """
    running_task = _current_task.get(None)
    if running_task is None:
        raise RuntimeError("current_task() works only in a task that a worker runs")
    return running_task


def collect_task_functions(sources: Iterable[Source]) -> list[TaskFunction[..., Any]]:
    """Return the task functions of ``sources``, one per kind.

    Raises:
        ValueError: There are none, or two have the same kind.
    """
    by_kind: dict[str, TaskFunction[..., Any]] = {}
    for source in sources:
        if isinstance(source, ModuleType):
            functions = [each for each in vars(source).values() if isinstance(each, TaskFunction)]
            if not functions:
                raise ValueError(f"module {source.__name__} has no function decorated with @task")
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
    return list(by_kind.values())


def make_handler(
    function: TaskFunction[..., Any], loop: asyncio.AbstractEventLoop | None, slots: int
) -> Handler:
    """Return a function's handler. An async function runs in ``loop``, or else in trio."""
    call: Handler
    if not function.is_async:
        call = in_thread(partial(_run_blocking, function), slots + THREADS_MAX)
    elif loop is None:
        call = partial(_run_async, function)
    else:
        call = partial(_await_in_asyncio, function, loop)

    async def handle(work: Work) -> bytes:
        running_task = RunningTask(work)
        _current_task.set(running_task)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(running_task._publish_progress)
            try:
                result = await call(work)
            except BrokenExecutor as error:  # the function's own, which must not stop the worker
                raise TaskFailed(describe(error)) from error
            finally:
                running_task.cancelled = True
                nursery.cancel_scope.cancel()
        return result

    return handle


def _run_blocking(function: TaskFunction[..., Any], work: Work) -> bytes:
    with _attempt_context(function, work) as call:
        return _encode_result(function, call())


async def _run_async(function: TaskFunction[..., Any], work: Work) -> bytes:
    with _attempt_context(function, work) as call:
        return _encode_result(function, await call())


async def _await_in_asyncio(
    function: TaskFunction[..., Any], loop: asyncio.AbstractEventLoop, work: Work
) -> bytes:
    async def run_guarded() -> bytes:
        try:
            return await _run_async(function, work)
        except (SystemExit, asyncio.CancelledError) as error:
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise
            # The function's own exit or cancellation must end neither the loop nor the worker.
            raise TaskFailed(describe(error)) from error

    return await wait_future(asyncio.run_coroutine_threadsafe(run_guarded(), loop))


@contextmanager
def _attempt_context(function: TaskFunction[..., Any], work: Work) -> Iterator[Callable[[], Any]]:
    try:
        arguments = function._decode_arguments(work.job.payload)
    except TypeError as error:
        # This is retried, because a deployment may be replacing this worker's code.
        raise TaskFailed(
            f"the arguments do not match {function.kind} on worker {work.job.node}: {error}; submit"
            " it with client.tasks.submit, from code with a compatible signature"
        ) from error
    try:
        yield partial(function, **arguments)
    except (TaskFailed, NodeUnable):
        raise
    except Exception:
        # The task log keeps only the message, so the traceback goes to the worker's log.
        logger.exception("task %s (%s) failed", work.job.id, function.kind)
        raise


def _encode_result(function: TaskFunction[..., Any], result: object) -> bytes:
    try:
        return function._encode_result(result)
    except TypeError as error:
        raise TaskFailed(str(error), retry=False) from error


@contextmanager
def background_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Run an asyncio loop in a thread, for the async functions of a program that has none."""
    started: Future[asyncio.AbstractEventLoop] = Future()
    stop: Future[None] = Future()

    async def serve() -> None:
        started.set_result(asyncio.get_running_loop())
        await asyncio.wrap_future(stop)

    threading.Thread(target=asyncio.run, args=(serve(),), name="paxos tasks", daemon=True).start()
    try:
        yield started.result()
    finally:
        stop.set_result(None)
