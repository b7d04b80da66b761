"""The standby thread, which acts for a node whose event loop is inside a long call of user code.

It tells the peers that the node is busy, and asks a query to move to a copy of the state. It
only sends, and casts no vote. The loop cannot leave the call while the standby is acting, so the
two never use a connection at once.

A call has overrun when two polls in a row find it. Unlike a clock, that does not blame the call for
a pause of the whole process, such as a garbage collection. One poll suffices if it has waited long
for the GIL without a full collection: compiled code, such as a regular expression, has held it.

After a poll interval without a call, the thread sleeps until the next call wakes it. Otherwise, a
node with few commands would spend more on polls than on the commands. The wakeup detects a held
GIL. It is not one of the two polls, because any pause during the call would then be an overrun.
"""

from __future__ import annotations

import gc
import threading
from collections import deque
from collections.abc import Callable
from time import process_time, sleep
from typing import NamedTuple, TypeVar

from paxos.core.errors import Interrupted
from paxos.core.ids import ClientId
from paxos.core.serving.host import POLL_INTERVAL_S, BackgroundJob, CodeHost
from paxos.core.state_machine import Placement
from paxos.runtime.user_code.background import BackgroundThreads
from paxos.runtime.user_code.running_call import name_slow_call
from paxos.runtime.user_code.stalls import SlowCall
from paxos.support.clocks import monotonic
from statemachines.common.stopping import STOP_REQUEST, StopRequest

R = TypeVar("R")

GIL_HELD_S = 0.2
"""A call that has computed for this long between two polls has held the GIL."""


class Standby(CodeHost):
    """Runs a node's user code in real time; see ``CodeHost``.

    Args:
        announce: Called in the standby thread while a call overruns, with the client whose query it
            is, or None for commands, and the time at which it began.
        announce_interval_s: How often to call it.
        on_job_finished: Called in a job's thread.
        on_kept_inline: Called in the event loop; see ``CodeHost``.

    Attributes:
        slow_calls: The latest calls that have overrun. The node removes them.
    """

    has_threads = True
    seconds = staticmethod(monotonic)

    def __init__(
        self,
        announce: Callable[[ClientId | None, float], None],
        announce_interval_s: float,
        on_job_finished: Callable[[BackgroundJob], None],
        on_kept_inline: Callable[[Placement, float], None],
    ) -> None:
        self.slow_calls: deque[SlowCall] = deque(maxlen=16)
        self._announce = announce
        self._polls_per_announcement = max(1, int(announce_interval_s / POLL_INTERVAL_S))
        self._on_kept_inline = on_kept_inline
        self._background = BackgroundThreads(on_job_finished)
        self._lock = threading.Lock()
        self._wakeup = threading.Event()
        self._is_asleep = self._is_stopped = False
        self._calls = 0  # how many have begun
        self._usage_before_poll = _read_usage()  # as of the last poll, or of the wakeup
        # The current call. The standby acts only if it finds the call running with the lock held,
        # and the event loop waits for the lock's release after it has ended the call.
        self._is_in_call = False
        self._stop_request: StopRequest | None = None  # None unless the call can run on a copy
        self._started_at = 0.0
        self._thread_id = 0
        self._client: ClientId | None = None  # None for commands
        self._overrun_polls = 0
        self._name, self._is_user_name = "", False
        threading.Thread(target=self._run, name="paxos standby", daemon=True).start()

    def close(self) -> None:
        """End the thread, and cancel the background jobs."""
        self._background.cancel_all()
        self._is_stopped = True
        self._wakeup.set()

    @property
    def current_call(self) -> tuple[int, int] | None:
        """The thread and the number of the running call, if any. Any thread may read this."""
        return (self._thread_id, self._calls) if self._is_in_call else None

    # --- in the event loop ---

    def begin_apply(self) -> None:
        """See ``CodeHost``."""
        self._calls += 1
        self._started_at, self._thread_id = monotonic(), threading.get_ident()
        self._is_in_call = True
        if self._is_asleep:
            # Read here, because this call may hold the GIL before the standby gets to run.
            self._usage_before_poll = _read_usage()
            self._wakeup.set()

    def end_apply(self) -> None:
        """See ``CodeHost``."""
        self._end_call()
        if self._overrun_polls:
            self._record_overrun()

    def run_query(self, query: Callable[[], R], client: ClientId, can_interrupt: bool) -> R:
        """See ``CodeHost``."""
        request = StopRequest() if can_interrupt else None
        self._client, self._stop_request = client, request
        token = STOP_REQUEST.set(request)
        self.begin_apply()
        try:
            result = query()
        finally:
            self._end_call()
            STOP_REQUEST.reset(token)
            self.query_polls = self._overrun_polls
            if self._overrun_polls:
                self._record_overrun()
            self._client = self._stop_request = None
        if request is not None and request.has_stopped:
            raise Interrupted  # the query has caught it, so its result may be wrong
        return result

    def on_kept_inline(self, placement: Placement, seconds: float) -> None:
        """See ``CodeHost``."""
        self._on_kept_inline(placement, seconds)

    def run_capture(self, capture: Callable[[], R]) -> R:
        """See ``CodeHost``. It is announced like a command, but not reported as a slow one."""
        self.begin_apply()
        try:
            return capture()
        finally:
            self._end_call()
            self._forget_overrun()

    def _end_call(self) -> None:
        self._is_in_call = False
        if self._lock.locked():
            with self._lock:  # wait for the standby
                pass

    def _record_overrun(self) -> None:
        self.slow_calls.append(self._describe_call())
        self._forget_overrun()

    def _forget_overrun(self) -> None:
        self._overrun_polls, self._name, self._is_user_name = 0, "", False

    def _describe_call(self) -> SlowCall:
        kind = "command" if self._client is None else "query"
        return SlowCall(kind, self._name, monotonic() - self._started_at)

    def start(self, job: BackgroundJob) -> None:
        """See ``CodeHost``."""
        self._background.start(job)

    def cancel(self, job: BackgroundJob) -> None:
        """See ``CodeHost``."""
        self._background.cancel(job)

    # --- in the standby thread ---

    def _run(self) -> None:
        call = 0  # the latest call, as of the last poll or wakeup
        polled_call = 0  # the same, as of the last poll
        has_new_call = True
        while not self._is_stopped:
            self._usage_before_poll = _read_usage()
            has_slept = not has_new_call and self._sleep_if_idle(call)
            if not has_slept:
                sleep(POLL_INTERVAL_S)
            previous_call, call = call, self._calls
            has_new_call = call != previous_call
            is_second_poll = not has_slept and call == polled_call
            if not has_slept:
                polled_call = call
            was_gil_held = self._was_gil_held()
            # The lock is taken only for an overrun, so that the event loop does not wait for polls.
            if self._is_running(call) and (is_second_poll or was_gil_held):
                with self._lock:
                    if self._is_running(call):
                        self._on_overrun(may_interrupt=not was_gil_held or self._overrun_polls > 0)

    def _is_running(self, call: int) -> bool:
        return self._is_in_call and self._calls == call

    def _sleep_if_idle(self, last_call: int) -> bool:
        """Sleep until the next call, unless there is work. Return whether the thread has slept."""
        self._wakeup.clear()
        self._is_asleep = True  # set first: either this thread or the next call sees the other
        has_work = self._is_in_call or self._is_stopped
        is_idle = not has_work and self._calls == last_call
        if is_idle:
            self._wakeup.wait()
        self._is_asleep = False
        return is_idle

    def _was_gil_held(self) -> bool:
        """Return whether the latest call has kept this thread waiting for the GIL."""
        before, now = self._usage_before_poll, _read_usage()
        return (
            min(now.cpu_s - before.cpu_s, monotonic() - self._started_at) > GIL_HELD_S
            and now.full_collections == before.full_collections
        )

    def _on_overrun(self, *, may_interrupt: bool) -> None:
        if not self._is_user_name:
            name, self._is_user_name = name_slow_call(self._thread_id)
            self._name = name or self._name
        if self._overrun_polls % self._polls_per_announcement == 0:
            self._announce(self._client, self._started_at)
        self._overrun_polls += 1
        # A query that has held the GIL may be about to end, and would hold it again on a copy.
        if self._stop_request is not None and may_interrupt:
            self._stop_request.is_set = True


class _Usage(NamedTuple):
    """The process's totals of CPU time and of full garbage collections."""

    cpu_s: float
    full_collections: int


def _read_usage() -> _Usage:
    return _Usage(process_time(), gc.get_stats()[-1]["collections"])
