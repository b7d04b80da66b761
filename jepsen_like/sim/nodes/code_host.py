"""The simulated counterpart of ``paxos.runtime.user_code.standby``: user code takes simulated time.

A call of user code returns at once, and the host then keeps the node *busy* for the call's
duration. The node does nothing meanwhile, and holds back its output. Only the standby's
announcements are sent, at the times at which the real standby would send them.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from typing import Protocol, TypeVar

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants import Violation
from jepsen_like.sim.nodes.code_costs import CodeCosts
from jepsen_like.sim.world import World
from paxos.core.errors import Interrupted
from paxos.core.ids import ClientId
from paxos.core.serving.host import LATE_POLLS, POLL_INTERVAL_S, BackgroundJob, CodeHost

R = TypeVar("R")

LATE_INTERRUPTION_PROBABILITY = 0.1
"""The fraction of slow queries that notice an interruption late, as a long sort does."""


class HostedNode(Protocol):
    """What the host needs from its node."""

    paused: bool

    def prepare_announcement(self, client: ClientId) -> Callable[[], None]:
        """Take what the standby sends during the current call, and return how to send it."""

    def on_code_finished(self) -> None:
        """Continue the event loop."""

    def on_job_finished(self, job: BackgroundJob) -> None:
        """Handle the end of a background job."""


class SimCodeHost(CodeHost):
    """The host of one process; see ``CodeHost``.

    Attributes:
        costs: The durations that the state machine wrappers pass to ``spend``.
        is_busy: Whether the event loop is still inside user code.
    """

    has_threads = True

    def __init__(
        self,
        world: World,
        rng: random.Random,
        costs: CodeCosts,
        node: HostedNode,
        coverage: CoverageCounters,
    ) -> None:
        self.costs = costs
        self.is_busy = False
        self._world = world
        self._rng = rng
        self._node = node
        self._coverage = coverage
        polls = max(1, int(world.plan.timing.heartbeat_interval_s / POLL_INTERVAL_S))
        self._announcement_interval_s = polls * POLL_INTERVAL_S
        self._is_closed = False
        self._seconds = self._call_started_at = 0.0
        # What remains of the busy period: delays, and the announcement that follows each.
        self._timeline: deque[tuple[float, Callable[[], None] | None]] = deque()
        self._jobs: set[BackgroundJob] = set()

    def close(self) -> None:
        """End the process."""
        self._is_closed = True

    def spend(self, seconds: float) -> None:
        """Add to the duration of the current call or job."""
        self._seconds += seconds

    def seconds(self) -> float:
        """See ``CodeHost``."""
        return self._seconds

    # --- the event loop ---

    def begin_apply(self) -> None:
        """See ``CodeHost``."""
        self._call_started_at = self._seconds

    def end_apply(self) -> None:
        """See ``CodeHost``."""
        self._occupy(self._seconds - self._call_started_at, self._sample_overrun_s(), 0)

    def run_query(self, query: Callable[[], R], client: ClientId, can_interrupt: bool) -> R:
        """See ``CodeHost``. An interrupted query runs to its end, but takes less time."""
        started_at, overrun_s = self._seconds, self._sample_overrun_s()
        result, self.query_polls = query(), 0
        seconds = self._seconds - started_at
        if seconds <= overrun_s or not can_interrupt:
            self._occupy(seconds, overrun_s, client)
            return result
        delay_s = POLL_INTERVAL_S * self._rng.random()
        if self._rng.random() < LATE_INTERRUPTION_PROBABILITY:
            delay_s *= 2 * LATE_POLLS
        seconds = min(seconds, overrun_s + delay_s)
        self._seconds = started_at + seconds
        self._occupy(seconds, overrun_s, client)
        self._coverage.hit("slow query was interrupted")
        self.query_polls = 1 + int((seconds - overrun_s) / POLL_INTERVAL_S)
        raise Interrupted

    def _sample_overrun_s(self) -> float:
        """Return when a call that starts now is found by the second poll in a row."""
        return POLL_INTERVAL_S * (1 + self._rng.random())

    def _occupy(self, seconds: float, overrun_s: float, client: ClientId) -> None:
        """Extend the busy period by one call."""
        if not seconds:
            return
        delay_s = overrun_s
        while seconds > delay_s:
            self._timeline.append((delay_s, self._node.prepare_announcement(client)))
            seconds, delay_s = seconds - delay_s, self._announcement_interval_s
        self._timeline.append((seconds, None))
        if not self.is_busy:
            self.is_busy = True
            self._after(self._timeline[0][0], self._advance_timeline)

    def _advance_timeline(self) -> None:
        _, announce = self._timeline.popleft()
        if announce is not None:
            self._coverage.hit("standby announced a busy node")
            announce()
        if self._timeline:
            self._after(self._timeline[0][0], self._advance_timeline)
        else:
            self.is_busy = False
            self._node.on_code_finished()

    # --- background jobs ---

    def start(self, job: BackgroundJob) -> None:
        """See ``CodeHost``. The job starts late, so that the state may have changed by then."""
        self._jobs.add(job)
        self._after(POLL_INTERVAL_S * self._rng.random(), self._run_job, job)

    def cancel(self, job: BackgroundJob) -> None:
        """See ``CodeHost``. The job may still finish first."""
        self._after(POLL_INTERVAL_S * self._rng.random(), self._interrupt_job, job)

    def _run_job(self, job: BackgroundJob) -> None:
        if job not in self._jobs:
            return
        started_at = self._seconds
        try:
            job.result = job.function()
        except Violation:
            raise
        except BaseException as error:  # noqa: BLE001 - the replica handles it
            job.error = error
        self._after(self._seconds - started_at, self._finish_job, job)

    def _interrupt_job(self, job: BackgroundJob) -> None:
        if job in self._jobs:
            self._coverage.hit("background job was canceled")
            job.result, job.error = None, Interrupted()
            self._finish_job(job)

    def _finish_job(self, job: BackgroundJob) -> None:
        if job in self._jobs:
            self._jobs.remove(job)
            self._node.on_job_finished(job)

    # --- time ---

    def _after(self, delay_s: float, action: Callable[..., None], *arguments: object) -> None:
        self._world.after(delay_s, self._run, action, arguments)

    def _run(self, action: Callable[..., None], arguments: tuple[object, ...]) -> None:
        if self._is_closed:
            return
        if self._node.paused:  # a pause stops every thread
            self._after(POLL_INTERVAL_S, action, *arguments)
        else:
            action(*arguments)
