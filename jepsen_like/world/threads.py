"""Worker threads that take turns with the simulation, so that a seed still decides the schedule.

A function must run in a real thread to behave as it does in production: it finds no event loop
there, and has thread-local variables of its own. The simulation's thread waits meanwhile, so the
function takes no virtual time, and is interrupted only where it waits for a ``Condition``.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import Context
from functools import partial
from queue import SimpleQueue
from typing import Protocol

from paxos.support import simulation as seams


class _Owner(seams.SimulatedProcess, Protocol):
    is_dead: bool


class _Stopped(BaseException):
    """Unwinds a function that still waits when its run ends."""


class _Local(threading.local):
    worker: _Worker | None = None


_local = _Local()

running: list[threading.Thread] = []
"""The workers for which the simulation's thread waits. The last one has the turn."""

_waiters: dict[threading.Condition, list[_Worker]] = {}


def in_worker() -> bool:
    """Return whether the caller runs in a worker thread."""
    return _local.worker is not None


def call_in_main[R](function: Callable[[], R]) -> R:
    """Call a function in the simulation's thread, which alone may use trio."""
    if (worker := _local.worker) is None:
        return function()
    outcome: Future[R] = Future()
    worker.pause(lambda: _capture(function, Exception)(outcome))
    return outcome.result()


def wait(condition: threading.Condition) -> None:
    """Like ``Condition.wait`` in a worker thread. The simulation continues meanwhile."""
    worker = _local.worker
    assert worker is not None
    _waiters.setdefault(condition, []).append(worker)
    condition.release()
    try:
        worker.pause(None)
    finally:
        condition.acquire()


def notify(condition: threading.Condition, count: int | None) -> None:
    """Let ``count`` workers that wait for a condition continue soon, or else all of them."""
    waiters = _waiters.get(condition, [])
    woken, waiters[:count] = waiters[:count], []
    for worker in woken:
        call_in_main(worker.resume_soon)


def _capture[R](
    function: Callable[[], R], kind: type[BaseException]
) -> Callable[[Future[R]], None]:
    """Call a function, and return one that gives its outcome to a future."""
    try:
        return partial(Future.set_result, result=function())
    except kind as error:
        return partial(Future.set_exception, exception=error)


class Threads:
    """The worker threads of one process, in pools that reuse them as real ones do."""

    def __init__(self, process: _Owner) -> None:
        self._process = process
        self._workers: dict[_Worker, None] = {}
        self._idle: dict[object, list[_Worker]] = {}

    def submit[R](self, function: Callable[[], R], pool: object = None) -> Future[R]:
        """Run a function until it ends or waits. ``pool`` is any key, such as an executor."""
        future: Future[R] = Future()
        future.set_running_or_notify_cancel()

        def start() -> None:
            idle = self._idle.setdefault(pool, [])
            worker = idle.pop() if idle else _Worker(self._process)
            self._workers[worker] = None

            def finish(settle: Callable[[Future[R]], None]) -> None:
                idle.append(worker)
                if not self._process.is_dead:
                    settle(future)

            worker.start(lambda: partial(finish, _capture(function, BaseException)))

        call_in_main(start)
        return future

    def shut_down(self, pool: object) -> None:
        """End the idle threads of a pool. Django has a pool for each request."""
        for worker in self._idle.pop(pool, ()):
            del self._workers[worker]
            call_in_main(worker.stop)

    def close(self) -> None:
        """End all threads, once the verdict is final."""
        while self._workers:
            self._workers.popitem()[0].stop()
        self._idle.clear()
        _waiters.clear()


class _Worker:
    """One thread. It runs only while the simulation's thread is in ``_resume``."""

    def __init__(self, process: _Owner) -> None:
        self._process = process
        self._job: Callable[[], Callable[[], None]] | None = None
        self._finish: Callable[[], None] | None = None
        self._has_turn = self._is_stopping = False
        # Each queue holds at most one item, which passes the turn.
        self._turns: SimpleQueue[None] = SimpleQueue()
        self._pauses: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._serve, daemon=True, context=Context())
        current, seams.running.process = seams.current(), None  # a process may start no thread
        try:
            self._thread.start()
        finally:
            seams.running.process = current

    def start(self, job: Callable[[], Callable[[], None]]) -> None:
        """Run ``job`` in the thread, and then its result in the simulation's thread."""
        self._job = job
        self._resume()

    def resume_soon(self) -> None:
        async def resume() -> None:
            if not self._process.is_dead:
                self._resume()

        self._process.start_soon(resume)

    def stop(self) -> None:
        self._is_stopping = True
        if not self._has_turn:  # otherwise it is blocked for real, and has failed the run
            self._resume()
            self._thread.join()

    def _resume(self) -> None:
        self._has_turn = True
        running.append(self._thread)
        try:
            self._turns.put(None)
            while (request := self._pauses.get()) is not None:
                request()
                self._turns.put(None)
        finally:
            running.pop()
        self._has_turn = False
        finish, self._finish = self._finish, None
        if finish is not None:
            finish()

    # --- in the thread ---

    def pause(self, request: Callable[[], None] | None) -> None:
        """Let the simulation's thread call ``request``, or else continue until ``resume_soon``."""
        if not self._is_stopping:
            self._pauses.put(request)
            self._turns.get()
        if self._is_stopping:
            raise _Stopped

    def _serve(self) -> None:
        _local.worker, seams.running.process = self, self._process
        is_last = False
        while not is_last:
            self._turns.get()
            job, self._job = self._job, None
            self._finish = None if job is None else job()
            is_last = self._is_stopping  # read it before the turn ends
            self._pauses.put(None)
