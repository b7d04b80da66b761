"""The pools of ``concurrent.futures``, whose jobs run in a simulated process's worker threads."""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from concurrent.futures.thread import BrokenThreadPool
from functools import partial
from typing import Any

from jepsen_like.world.process import Process
from jepsen_like.world.threads import call_in_main


class Pool:
    """One executor in one process. It also stands in for a process pool.

    Args:
        process: The process that uses it.
        arguments: The arguments of the executor's constructor by name, as far as they are known.
    """

    def __init__(self, process: Process, arguments: Mapping[str, Any]) -> None:
        self._process = process
        # The real default depends on the machine, so a seed could not reproduce it.
        self._free_workers = arguments.get("max_workers") or math.inf
        self._initializer = arguments.get("initializer")
        self._initargs = arguments.get("initargs", ())
        self._worker = threading.local()
        self._queue: deque[tuple[Callable[[], Any], Future[Any]]] = deque()
        self._initializer_error: BaseException | None = None
        self._is_shut_down = False

    def submit(self, function: Callable[..., Any], /, *args: Any, **options: Any) -> Future[Any]:
        """See ``Executor.submit``."""
        self._check_unbroken()
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")
        future: Future[Any] = Future()
        self._queue.append((partial(function, *args, **options), future))
        call_in_main(self._start_jobs)
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """See ``Executor.shutdown``. It cannot wait, because that would block the simulation."""
        self._is_shut_down = True
        while cancel_futures and self._queue:
            self._queue.popleft()[1].cancel()
        self._process.threads.shut_down(self)

    def _start_jobs(self) -> None:
        while self._queue and self._free_workers and not self._process.is_dead:
            job, future = self._queue.popleft()
            if future.set_running_or_notify_cancel():
                self._free_workers -= 1
                outcome = self._process.threads.submit(partial(self._run, job), self)
                outcome.add_done_callback(partial(self._finish, future))

    def _finish(self, future: Future[Any], outcome: Future[Any]) -> None:
        async def start_jobs() -> None:
            self._start_jobs()

        self._free_workers += 1
        if self._queue:
            self._process.start_soon(start_jobs)  # a direct call would recurse for each job
        if (error := outcome.exception()) is None:
            future.set_result(outcome.result())
        else:
            future.set_exception(error)

    def _run(self, job: Callable[[], Any]) -> Any:
        if self._initializer is not None and not hasattr(self._worker, "has_started"):
            self._worker.has_started = True
            try:
                self._initializer(*self._initargs)
            except Exception as error:  # noqa: BLE001 - this job and all later ones raise it
                self._initializer_error = error
        self._check_unbroken()
        return job()

    def _check_unbroken(self) -> None:
        if (error := self._initializer_error) is not None:
            raise BrokenThreadPool(f"the pool's initializer has raised {error!r}") from error
