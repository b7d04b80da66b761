"""The threads that run slow queries and migrations on copies of the state.

After each system call, the node waits for a computing thread to give up the GIL. That takes the
interpreter's switch interval, 5 ms by default, and a write makes more than ten such calls. So the
interval is shortened while a job runs.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from paxos.core.errors import Interrupted
from paxos.core.serving.host import BackgroundJob
from paxos.runtime.thread_inspection import interrupt, wait_until_released

SWITCH_INTERVAL_S = 0.0005


class _SwitchInterval:
    """The process's switch interval, which the jobs of all its nodes share."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._jobs = 0
        self._original_s = self._shortened_s = 0.0

    @contextmanager
    def shortened(self) -> Iterator[None]:
        with self._lock:
            self._jobs += 1
            if self._jobs == 1:
                self._original_s = sys.getswitchinterval()
                sys.setswitchinterval(min(self._original_s, SWITCH_INTERVAL_S))
                self._shortened_s = sys.getswitchinterval()
        try:
            yield
        finally:
            with self._lock:
                self._jobs -= 1
                # The program may have chosen another value meanwhile.
                if not self._jobs and sys.getswitchinterval() == self._shortened_s:
                    sys.setswitchinterval(self._original_s)


_switch_interval = _SwitchInterval()


class BackgroundThreads:
    """One thread for each job of a node. The core limits their number.

    Args:
        on_finished: Called in a job's thread when it has ended.
    """

    def __init__(self, on_finished: Callable[[BackgroundJob], None]) -> None:
        self._on_finished = on_finished
        self._lock = threading.Lock()
        self._threads: dict[BackgroundJob, threading.Thread] = {}
        self._canceled: dict[BackgroundJob, None] = {}

    @property
    def has_canceled_jobs(self) -> bool:
        """Whether ``interrupt_canceled`` has work."""
        return bool(self._canceled)

    def start(self, job: BackgroundJob) -> None:
        """Run a job. If no thread can be started, it ends with that error."""
        thread = threading.Thread(target=self._run, args=(job,), name="paxos job", daemon=True)
        self._threads[job] = thread
        try:
            thread.start()
        except RuntimeError as error:
            job.error = error
            self._forget(job)
            self._on_finished(job)

    def cancel(self, job: BackgroundJob) -> None:
        """Let ``interrupt_canceled`` end a job."""
        self._canceled[job] = None

    def cancel_all(self) -> None:
        """Cancel every job, and report no more of them."""
        self._on_finished = lambda _: None
        for job in list(self._threads):
            self.cancel(job)

    def interrupt_canceled(self) -> None:
        """Interrupt the canceled jobs that are at a safe point, and forget those that ended."""
        if self._canceled:
            with self._lock:
                for job in list(self._canceled):
                    thread = self._threads.get(job)
                    if thread is None:
                        del self._canceled[job]
                    else:  # again and again, because a query may catch the exception
                        interrupt(thread.ident or 0)

    def _forget(self, job: BackgroundJob) -> None:
        """End a job. No interruption arrives after this call."""
        self._threads.pop(job, None)
        wait_until_released(self._lock)

    def _run(self, job: BackgroundJob) -> None:
        with _switch_interval.shortened():
            try:
                try:
                    job.result = job.function()
                finally:
                    self._forget(job)
            except BaseException as error:  # noqa: BLE001 - the node's thread handles it
                if isinstance(error, Interrupted):
                    self._forget(job)  # it may have been raised in the ``finally`` above
                job.error = error
        self._on_finished(job)
