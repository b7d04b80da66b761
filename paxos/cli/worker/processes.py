"""The supervisor of ``paxos worker --processes``: a pool of children that run task functions.

Each child is a new interpreter (see ``child``) under its own watchdog, which ends it
and its descendants if the supervisor dies or is suspended. Python's process pools do not fit: they
pickle their messages, and leave a task's descendants running.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import fields
from typing import Any, Final

import msgpack
import trio

from paxos.cli.supervised import StartFailed, SupervisedProcess, open_supervised_process
from paxos.cli.worker.program import KILL_GRACE_S
from paxos.tasks.attempt import Result, RunningTask
from paxos.tasks.functions import TaskFunction
from paxos.tasks.signals import CANCEL_SIGNAL
from statemachines.worker.handlers import (
    Job,
    NodeUnable,
    TaskDeclined,
    TaskDeferred,
    TaskFailed,
    Work,
)

_JOB_FIELDS = [each.name for each in fields(Job)]
_CHUNK_BYTES = 64 * 1024

EXIT_GRACE_S = 2.0
"""How long an idle child may take to exit by itself, and so to run its ``atexit`` hooks."""

RECYCLE_TASKS: Final = 1000
RECYCLE_AGE_S: Final = 60.0
"""By default, a child is replaced once it has reached both, which frees what its tasks have leaked.

Without the minimum age, a stream of short tasks would spend most of its time starting interpreters.
"""


class _Child:
    """One child process.

    Attributes:
        scope: Cancelling it kills the process and its descendants.
        ended: Set once they have all exited.
        cause: How the process ended.
        was_suspended: Whether the watchdog ended it because the supervisor was suspended.
        started_at: When it was created, on trio's clock.
        task_count: The number of tasks that it has started.
    """

    def __init__(self) -> None:
        ours, self._theirs = socket.socketpair()
        self._socket = trio.socket.from_stdlib_socket(ours)
        self._unpacker = msgpack.Unpacker()
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        self.cause = "was killed"
        self.was_suspended = False
        self.started_at = trio.current_time()
        self.task_count = 0
        self._process: SupervisedProcess | None = None

    async def supervise(self, suspend_limit_s: float, modules: Sequence[str]) -> None:
        """Run the process until it exits or ``scope`` is cancelled."""
        descriptor = self._theirs.fileno()
        arguments = str(descriptor), os.pathsep.join(sys.path), *modules
        # Unbuffered, because a child that is killed would lose what its tasks have printed.
        command = [sys.executable, "-u", "-m", "paxos.cli.worker.child", *arguments]
        try:
            with self.scope:
                async with open_supervised_process(
                    command, os.environ, seconds_left=lambda: suspend_limit_s, pass_fds=[descriptor]
                ) as process:
                    await self._wait(process)
        except StartFailed as error:
            self.cause = str(error)
        finally:
            # A daemon that a task has forked may keep its copy open, so closing is not enough.
            with suppress(OSError):  # our end is closed
                self._theirs.shutdown(socket.SHUT_RDWR)
            self._theirs.close()
            self.ended.set()

    async def _wait(self, process: SupervisedProcess) -> None:
        self._process = process
        status = await process.wait()
        self.was_suspended = process.expired
        self.cause = f"exited with status {status}"
        if status < 0:
            with suppress(ValueError):  # not every signal has a name
                self.cause = f"was killed by {signal.Signals(-status).name}"

    async def send(self, job: Job) -> None:
        """Send a job. If the process has ended, ``receive`` reports it."""
        data = msgpack.packb([getattr(job, name) for name in _JOB_FIELDS])
        with suppress(ConnectionError):
            while data:
                data = data[await self._socket.send(data) :]

    async def receive(self) -> list[Any] | None:
        """Return the next message, or None once the process has ended."""
        with suppress(ConnectionError):
            while (message := next(self._unpacker, None)) is None:
                if not (data := await self._socket.recv(_CHUNK_BYTES)):
                    break
                self._unpacker.feed(data)
            else:
                return list(message)
        await self.ended.wait()
        return None

    async def interrupt(self, attempt: RunningTask) -> None:
        """Interrupt the running task, and give it ``KILL_GRACE_S`` to unwind, even if cancelled.

        In what remains of that time, the process may exit by itself. Its ``atexit`` hooks then
        export what it has buffered, such as spans.
        """
        if self._process is None:
            return
        with trio.CancelScope(deadline=trio.current_time() + KILL_GRACE_S, shield=True):
            await self._process.send_signal(CANCEL_SIGNAL)
            while (message := await self.receive()) is not None:
                if message[:2] == [attempt.token, "log"]:
                    attempt.log(message[2])
                elif message[0] == attempt.token and message[1] not in ("progress", "awaited"):
                    self.dismiss()
                    await self.ended.wait()
                    return

    def dismiss(self) -> None:
        """Let the process exit, and kill it if that takes too long."""
        self.scope.deadline = trio.current_time() + EXIT_GRACE_S
        self._socket.close()

    async def kill(self) -> None:
        """End the process and its descendants, and wait for that even if cancelled."""
        self.scope.cancel()
        with trio.CancelScope(shield=True):
            await self.ended.wait()
        self._socket.close()


class ProcessPool:
    """Children that each run one task at a time. See ``open_process_pool``."""

    def __init__(
        self,
        nursery: trio.Nursery,
        modules: Sequence[str],
        size: int,
        suspend_limit_s: float,
        tasks_max: int | None,
    ) -> None:
        self._nursery = nursery
        self._modules = modules
        self._size = size
        self._suspend_limit_s = suspend_limit_s
        self._recycle_tasks = tasks_max or RECYCLE_TASKS
        self._recycle_age_s = 0 if tasks_max else RECYCLE_AGE_S
        self._idle = [self._spawn() for _ in range(size)]

    def _spawn(self) -> _Child:
        child = _Child()
        self._nursery.start_soon(child.supervise, self._suspend_limit_s, self._modules)
        return child

    async def run(
        self,
        _function: TaskFunction[..., Any],
        work: Work,
        attempt: RunningTask,
        on_start: Callable[[], None],
    ) -> Result:
        """Run an attempt in a child; see ``Runner``. Cancellation ends the child."""
        while True:
            is_new = not self._idle
            try:
                child = self._spawn() if is_new else self._idle.pop()
            except OSError as error:
                raise NodeUnable(f"cannot start a child process: {error.strerror}") from error
            try:
                has_started, outcome = await self._converse(child, work.job, attempt, on_start)
            except BaseException:
                await child.kill()
                raise
            if outcome is None:
                await child.kill()
            else:
                self._release(child)
            match outcome:
                case ["done", result, details]:
                    return result, details
                case ["failed", reason, retry]:
                    raise TaskFailed(reason, retry=retry)
                case ["deferred", seconds]:
                    raise TaskDeferred(seconds)
                case ["declined", reason]:
                    raise TaskDeclined(reason)
                case ["unable", reason]:
                    raise NodeUnable(reason)
            if has_started and child.was_suspended:
                raise NodeUnable("its child process was killed because the worker was suspended")
            if has_started:
                raise TaskFailed(f"its process {child.cause}")
            if is_new:  # otherwise the child may have died while it was idle
                raise NodeUnable(f"a new child process {child.cause} before it ran a task")

    def _release(self, child: _Child) -> None:
        """Keep a child that has finished a task, or replace it."""
        age_s = trio.current_time() - child.started_at
        if len(self._idle) >= self._size:  # a task that waits makes the pool grow
            child.dismiss()
        elif child.task_count >= self._recycle_tasks and age_s >= self._recycle_age_s:
            child.dismiss()
            with suppress(OSError):  # ``run`` tries again, and reports the error
                self._idle.insert(0, self._spawn())  # used last, because it is still importing
        else:
            self._idle.append(child)

    async def _converse(
        self, child: _Child, job: Job, attempt: RunningTask, on_start: Callable[[], None]
    ) -> tuple[bool, list[Any] | None]:
        """Return whether the function has started, and its outcome unless the process ended."""
        await child.send(job)
        has_started = False
        try:
            while (message := await child.receive()) is not None:
                match message:
                    case [token, *_] if token != job.token:
                        pass  # from a thread that an earlier task has left behind
                    case [_, "started"]:
                        has_started = True
                        child.task_count += 1
                        on_start()
                    case [_, "progress", data]:
                        attempt._on_progress(data)
                    case [_, "log", text]:
                        attempt.log(text)
                    case [_, "awaited", task_ids]:
                        attempt._on_awaited(task_ids)
                    case _:
                        return True, message[1:]
        except trio.Cancelled:
            if has_started:
                await child.interrupt(attempt)
            raise
        return has_started, None

    def close(self) -> None:
        """Dismiss the idle children. The nursery waits for them."""
        while self._idle:
            self._idle.pop().dismiss()


@asynccontextmanager
async def open_process_pool(
    modules: Sequence[str], size: int, suspend_limit_s: float, tasks_max: int | None = None
) -> AsyncIterator[ProcessPool]:
    """Keep ``size`` children that have imported ``modules``, and replace those that end.

    ``suspend_limit_s`` is how long they may keep running while this process is suspended.
    Each is replaced after ``tasks_max`` tasks; see ``RECYCLE_TASKS`` for the default.
    """
    async with trio.open_nursery() as nursery:
        pool = ProcessPool(nursery, modules, size, suspend_limit_s, tasks_max)
        try:
            yield pool
        finally:
            pool.close()
