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

from paxos.core.serving.host import BackgroundJob
from statemachines.common.stopping import STOP_REQUEST, StopRequest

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
        self._stop_requests: dict[BackgroundJob, StopRequest] = {}  # of the running jobs

    def start(self, job: BackgroundJob) -> None:
        """Run a job. If no thread can be started, it ends with that error."""
        self._stop_requests[job] = StopRequest()
        try:
            threading.Thread(target=self._run, args=(job,), name="paxos job", daemon=True).start()
        except RuntimeError as error:
            job.error = error
            self._finish(job)

    def cancel(self, job: BackgroundJob) -> None:
        """Ask a job to stop at its next scan of the state."""
        if (request := self._stop_requests.get(job)) is not None:
            request.is_set = True

    def cancel_all(self) -> None:
        """Cancel every job, and report no more of them."""
        self._on_finished = lambda _: None
        for job in list(self._stop_requests):
            self.cancel(job)

    def _run(self, job: BackgroundJob) -> None:
        STOP_REQUEST.set(self._stop_requests[job])
        with _switch_interval.shortened():
            try:
                job.result = job.function()
            except BaseException as error:  # noqa: BLE001 - the node's thread handles it
                job.error = error
        self._finish(job)

    def _finish(self, job: BackgroundJob) -> None:
        del self._stop_requests[job]
        self._on_finished(job)
