"""A child process of ``paxos worker --processes``, which runs one task at a time.

The supervisor is ``paxos.cli.worker.processes``. Messages are msgpack arrays on a socket:

- to the child: the fields of each ``Job``;
- from the child: ``[token, word, ...]``. The word is "started", "progress", "log" or "awaited",
  and finally "done", "failed", "deferred", "declined" or "unable".

To cancel an attempt, the supervisor sends ``CANCEL_SIGNAL``. The function then unwinds, and the
supervisor closes the socket once it reports an outcome. A child that has not exited after a grace
period is killed.
"""

from __future__ import annotations

import asyncio
import faulthandler
import importlib
import os
import signal
import socket
import sys
import threading
from collections.abc import Awaitable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

import msgpack

from paxos.cli.worker.clients import process_client
from paxos.tasks.attempt import (
    Result,
    RunningTask,
    await_result,
    background_loop,
    call_function,
    contain_exit,
    owning_threads,
    running_task,
)
from paxos.tasks.functions import TaskFunction
from paxos.tasks.handlers import collect_task_functions
from paxos.tasks.signals import CANCEL_SIGNAL, STOP_SIGNALS, reset_signals_after_fork
from statemachines.task_log.format import DEFAULT_LIMITS, MICRO, no_handler_reason
from statemachines.worker.handlers import (
    Job,
    NodeUnable,
    TaskDeclined,
    TaskDeferred,
    TaskFailed,
    describe,
)

_TIMERS = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)


def serve(connection: socket.socket, modules: Iterable[str]) -> None:
    """Run the jobs that arrive, until the supervisor closes the connection."""
    lock = threading.Lock()
    pid = os.getpid()

    def send(*message: object) -> None:
        if os.getpid() == pid:  # a process that a task has forked does not speak for it
            with lock:
                connection.sendall(msgpack.packb(message, unicode_errors="replace"))

    messages = msgpack.Unpacker(connection.makefile("rb", buffering=0))
    imported = [importlib.import_module(name) for name in modules]
    functions = {each.kind: each for each in collect_task_functions(imported, warn=False)}
    with background_loop() as loop:
        for fields in messages:
            job = Job(*fields)
            tell = partial(send, job.token)
            attempt = RunningTask(
                job,
                partial(tell, "progress"),
                partial(tell, "awaited"),
                partial(tell, "log"),
                process_client,
            )
            running_task.set(attempt)
            signal.signal(CANCEL_SIGNAL, partial(_interrupt, attempt, pid))
            tell("started")
            with owning_threads(attempt), _cancelling_new_timers():
                outcome = _run(functions, job, loop)
            attempt.cancelled = True
            if os.getpid() != pid:
                os._exit(0 if outcome[0] == "done" else 1)
            tell(*outcome)


def _interrupt(attempt: RunningTask, pid: int, *_: object) -> None:
    if os.getpid() == pid and not attempt.cancelled:
        attempt.cancelled = True
        # Neither ``except Exception`` nor an event loop in the function swallows this type.
        raise SystemExit("the attempt has timed out or was cancelled")


@contextmanager
def _cancelling_new_timers() -> Iterator[None]:
    """Cancel the timers that the block leaves running. An alarm would kill a later task."""
    idle_timers = [each for each in _TIMERS if not signal.getitimer(each)[0]]
    try:
        yield
    finally:
        for each in idle_timers:
            signal.setitimer(each, 0)
        faulthandler.cancel_dump_traceback_later()


def _run_in_loop(result: Awaitable[Result], loop: asyncio.AbstractEventLoop) -> Result:
    """Await in the loop's thread. If this thread is interrupted, cancel and await the cleanup."""
    ended = threading.Event()

    async def run() -> Result:
        try:
            return await contain_exit(result)
        finally:
            ended.set()

    future = asyncio.run_coroutine_threadsafe(run(), loop)
    try:
        return future.result()
    finally:
        future.cancel()
        ended.wait()


def _run(
    functions: Mapping[str, TaskFunction[..., Any]], job: Job, loop: asyncio.AbstractEventLoop
) -> tuple[object, ...]:
    limits = DEFAULT_LIMITS
    if (function := functions.get(job.kind)) is None:  # the code on disk has changed
        return "declined", no_handler_reason(job.node, job.kind)
    try:
        called = None if function.is_async else call_function(function, job)
        if not isinstance(called, tuple):
            called = _run_in_loop(await_result(function, job, called), loop)
    except TaskDeferred as error:
        return "deferred", error.delay_us / MICRO
    except TaskDeclined as error:
        return "declined", str(error)[: limits.reason_chars_max]
    except NodeUnable as error:
        return "unable", str(error)[: limits.reason_chars_max]
    except TaskFailed as error:
        return "failed", str(error)[: limits.reason_chars_max + 1], bool(error.retry)
    except BaseException as error:  # noqa: BLE001 - even SystemExit ends only the attempt
        return "failed", describe(error)[: limits.reason_chars_max + 1], True
    if (size := len(called[0])) > limits.payload_bytes_max:
        reason = f"the result is too long: {size} bytes, the limit is {limits.payload_bytes_max}"
        return "failed", reason, False
    return "done", *called


def _main(descriptor: str, search_path: str, *modules: str) -> None:
    sys.path[:] = search_path.split(os.pathsep)
    connection = socket.socket(fileno=int(descriptor))
    connection.set_inheritable(False)
    faulthandler.enable()  # a crash then shows its line in the worker's log
    # A service manager signals every process of the worker, and only the supervisor should react.
    # Unlike SIG_IGN, a handler is not inherited by the programs that a task starts.
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    reset_signals_after_fork()
    serve(connection, modules)


if __name__ == "__main__":
    _main(*sys.argv[1:])
