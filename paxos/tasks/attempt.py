"""One attempt of a task function, in whichever thread, event loop or process runs it."""

from __future__ import annotations

import asyncio
import inspect
import logging
import math
import threading
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from typing import Any

from paxos.tasks.functions import TaskFunction
from statemachines.task_log.format import DEFAULT_LIMITS, LOG_BYTES_MAX, mismatch_prefix
from statemachines.worker.handlers import (
    Job,
    NodeUnable,
    TaskDeclined,
    TaskDeferred,
    TaskFailed,
    Work,
    describe,
)

Result = tuple[bytes, bytes]
"""An encoded result and its details."""

POLL_WARNING_S = 10.0
"""How long a task may poll another that has not started, before a warning."""

running_task: ContextVar[RunningTask] = ContextVar("paxos.tasks.current")
_process_attempts: list[RunningTask] = []


def logger() -> logging.Logger:
    """Return the logger. ``dictConfig`` would disable one that an import had created."""
    return logging.getLogger("paxos.tasks")


def no_client() -> Any:
    """Raise the error for a task whose worker was not built on one of our clients."""
    raise RuntimeError("this worker has no client for its tasks; open one in the task")


class RunningTask:
    """The attempt that the calling function runs in; see ``current_task``.

    Attributes:
        id: The task ID.
        attempt: The attempt number, starting at 1.
        token: The fencing token, which is higher than that of any earlier attempt.
        cancelled: Whether the worker no longer waits for this attempt. A thread cannot be
            interrupted, so a long blocking function should check this and return early.
    """

    def __init__(
        self,
        work: Work | Job,
        on_progress: Callable[[bytes], None] = lambda _data: None,
        on_awaited: Callable[[Sequence[str]], None] = lambda _task_ids: None,
        on_log: Callable[[str], None] = lambda _message: None,
        get_client: Callable[[], Any] = no_client,
    ) -> None:
        job = work if isinstance(work, Job) else work.job
        self.id = job.id
        self.attempt = job.attempt
        self.token = job.token
        self.cancelled = False
        self._on_progress = on_progress
        self._on_awaited = on_awaited
        self._on_log = on_log
        self._get_client = get_client
        # The IDs of the tasks that it is waiting for, once for each wait. They may use its slot.
        self._awaited: list[str] = []
        # When it first polled each unstarted task, on the monotonic clock. Infinity once it has
        # been warned about that task.
        self._first_polls: dict[str, float] = {}

    @property
    def client(self) -> Any:
        """A client of the worker's cluster: async in an async function, and otherwise blocking.

        The worker owns it, so do not close it.
        """
        return self._get_client()

    def log(self, message: object) -> None:
        """Add ``str(message)`` to the task's log, without waiting; see ``TaskHandle.logs``.

        A message is cut to 8 KiB. Lines are sent twice a second, so a cancelled or lost attempt may
        lack its last ones. Beyond 64 MiB in all, the cluster drops the oldest logs. Below feature
        level 13, the lines are dropped, and the worker logs a warning.
        """
        self._on_log(str(message)[:LOG_BYTES_MAX])  # more need not travel to the worker

    def progress(self, message: object) -> None:
        """Publish ``str(message)`` without waiting. A newer message replaces an unsent one."""
        self._on_progress(
            str(message).encode(errors="replace")[: DEFAULT_LIMITS.progress_bytes_max]
        )


def current_task() -> RunningTask:
    """Return the attempt that a worker is running in this thread or coroutine.

    Raises:
        RuntimeError: The function was called directly, not by a worker.
    """
    attempt = running_task.get(None)
    if attempt is None:
        raise RuntimeError("current_task() works only in a task that a worker runs")
    return attempt


@contextmanager
def owning_threads(attempt: RunningTask) -> Iterator[None]:
    """Count waits in any thread as this attempt's. The process must run nothing but tasks."""
    _process_attempts.append(attempt)
    try:
        yield
    finally:
        _process_attempts.remove(attempt)


def _calling_attempt() -> RunningTask | None:
    # A thread that a task starts has no context. With several attempts, any slot will do.
    return running_task.get(None) or min(
        _process_attempts.copy(), key=lambda each: len(each._awaited), default=None
    )


def note_poll(task_id: str) -> None:
    """Warn if the caller is a task that keeps polling an unstarted one, which may need its slot."""
    if (attempt := _calling_attempt()) is None:
        return
    now = time.monotonic()
    if now - attempt._first_polls.setdefault(task_id, now) > POLL_WARNING_S:
        attempt._first_polls[task_id] = math.inf
        logger().warning(
            "task %s keeps its slot while it polls task %s, which has not started; call result(),"
            " which lends the slot",
            attempt.id,
            task_id,
        )


@contextmanager
def waiting_for(task_id: str) -> Iterator[None]:
    """If the caller is a task, lend its slot to the task that it waits for during the block."""
    attempt = _calling_attempt()
    if attempt is None:
        yield
        return
    attempt._awaited.append(task_id)
    attempt._on_awaited(tuple(attempt._awaited))
    try:
        yield
    finally:
        attempt._awaited.remove(task_id)
        attempt._on_awaited(tuple(attempt._awaited))


def observe_run(job: Job) -> AbstractContextManager[object]:
    """Return a context for the run of a task's function. ``paxos.tracing`` replaces this."""
    return nullcontext()


def current_traceparent() -> str:
    """Return the current span's W3C ``traceparent``, or "". ``paxos.tracing`` replaces this."""
    return ""


def call_function(function: TaskFunction[..., Any], job: Job) -> Result | Awaitable[Any]:
    """Call a function. Pass what an async one returns to ``await_result``."""
    try:
        arguments = function._decode_arguments(job.payload, job.details)
    except ValueError as error:
        raise TaskFailed(
            f"the payload is not the arguments of {job.kind}: {error}; use client.tasks.submit"
        ) from error
    except TypeError as error:
        raise TaskDeclined(
            f"{mismatch_prefix(job.node, job.kind)}{error}; the task needs a worker with a"
            " compatible signature"
        ) from error
    with nullcontext() if function.is_async else observe_run(job), _logging_failure(job):
        value = function(**arguments)
    # A blocking decorator of an async function may either run it or return its coroutine.
    return value if inspect.isawaitable(value) else _encode_result(function, value)


async def await_result(
    function: TaskFunction[..., Any], job: Job, called: Result | Awaitable[Any] | None = None
) -> Result:
    """Finish what ``call_function`` has returned, or else call the function here."""
    if called is None:
        called = call_function(function, job)
    if isinstance(called, tuple):
        return called
    with observe_run(job), _logging_failure(job):
        value = await called
    return _encode_result(function, value)


async def contain_exit(result: Awaitable[Result]) -> Result:
    """Await in asyncio. A function's own exit or cancellation must not end the loop or worker."""
    try:
        return await result
    except (SystemExit, KeyboardInterrupt, asyncio.CancelledError) as error:
        task = asyncio.current_task()
        is_ctrl_c = (
            isinstance(error, KeyboardInterrupt)
            and threading.current_thread() is threading.main_thread()
        )
        if is_ctrl_c or (task is not None and task.cancelling()):
            raise
        raise TaskFailed(describe(error)) from error


@contextmanager
def _logging_failure(job: Job) -> Iterator[None]:
    try:
        yield
    except TaskFailed, TaskDeferred, NodeUnable:
        raise
    except Exception:
        # The task log keeps only the message, so the traceback goes to the worker's log.
        logger().exception("task %s (%s) failed", job.id, job.kind)
        raise


def _encode_result(function: TaskFunction[..., Any], result: object) -> Result:
    try:
        return function._encode_result(result)
    except TypeError as error:
        raise TaskFailed(str(error), retry=False) from error


@contextmanager
def background_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Run an asyncio loop in a thread, for the async functions of a program that has none."""
    started: Future[asyncio.AbstractEventLoop] = Future()
    stop = threading.Event()

    def serve() -> None:
        with asyncio.Runner() as runner:
            loop = runner.get_loop()
            started.set_result(loop)
            while not stop.is_set():
                # asyncio lets these escape from any coroutine, but also stores them in its task.
                with suppress(SystemExit, KeyboardInterrupt):
                    loop.run_forever()

    def end() -> None:
        stop.set()
        loop.stop()

    threading.Thread(target=serve, name="paxos tasks", daemon=True).start()
    loop = started.result()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(end)
