"""The node's view of its user code: the fingerprint, the standby, the watchdog and the stalls."""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable, Coroutine, Mapping
from contextlib import closing
from typing import Any

import trio

from paxos.core.events import Event, JobFinished
from paxos.core.ids import ClientId, Instant, Slot
from paxos.core.limits import Timing
from paxos.core.replica import Replica
from paxos.core.serving.hooks import summarize_error
from paxos.core.state_machine import StateMachine
from paxos.logging.setup import NodeLog
from paxos.runtime.user_code.code_fingerprint import fingerprint_code
from paxos.runtime.user_code.stalls import SlowCall, StallMonitor
from paxos.runtime.user_code.standby import Standby
from paxos.runtime.user_code.watchdog import Activity, Watchdog


def try_fingerprint(machines: Mapping[str, StateMachine], log: NodeLog) -> str:
    """Return the fingerprint of state machines that have not run yet, or "" if that fails."""
    try:
        return fingerprint_code(machines)
    except Exception as error:  # noqa: BLE001 - without one, only the leader answers writes
        log.warning(
            "the code has no fingerprint",
            code="code_fingerprint_failed",
            why=summarize_error(error),
        )
        return ""


class UserCodeMonitor:
    """Watches the state machines of one node.

    Attributes:
        fingerprint: The fingerprint of their code, or empty.
    """

    _standby_class = Standby

    def __init__(
        self,
        fingerprint: str,
        timing: Timing,
        log: NodeLog,
        get_now: Callable[[], Instant],
        get_slot: Callable[[], Slot],
    ) -> None:
        self._log = log
        self._get_now = get_now  # the clocks as of the current iteration
        self._heartbeat_interval_s = timing.heartbeat_interval_s
        self._heartbeat_due_at = get_now().monotonic
        self._standby: Standby | None = None
        self.fingerprint = fingerprint
        self.stalls = StallMonitor(log, timing)
        self.watchdog = Watchdog(log, self._get_activity, get_slot)

    def watch_replay(self) -> Watchdog:
        """Return a context that reports a call that hangs while this thread replays the log."""
        return Watchdog(self._log)

    async def watch_loop(self, serve: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run the node's event loop under the watchdog."""
        self._loop_thread_id, self._loop = threading.get_ident(), serve()
        with closing(self._loop), self.watchdog:
            await self._loop

    def start_standby(
        self,
        replica: Replica,
        announce: Callable[[ClientId | None, float], None],
        queue_event: Callable[[Event], None],
    ) -> None:
        """Let a ``Standby`` run the replica's user code. Other threads call both callbacks."""
        # On virtual time, user code takes no time, and threads would make a run irreproducible.
        if hasattr(trio.lowlevel.current_clock(), "autojump_threshold"):
            return
        self._standby = self._standby_class(
            announce,
            self._heartbeat_interval_s,
            lambda job: queue_event(JobFinished(job)),
            self.stalls.on_kept_inline,
        )
        replica.set_host(self._standby)
        replica.queries.on_slow_query = self._log_background_query

    def stop_standby(self) -> None:
        """End the standby thread and the background jobs, if any."""
        if self._standby is not None:
            self._standby.close()

    def on_heartbeat(self, deadline: float, sync_s: float, now: float) -> None:
        """Record what has delayed a heartbeat past ``deadline``; see ``StallMonitor``."""
        calls = []
        while self._standby is not None and self._standby.slow_calls:
            calls.append(self._standby.slow_calls.popleft())
        # The deadline may be an election timer that expired long ago, while a campaign was blocked.
        late_s = now - max(deadline, self._heartbeat_due_at)
        self._heartbeat_due_at = now + self._heartbeat_interval_s
        self.stalls.on_heartbeat(late_s, calls, sync_s, now)

    def _get_activity(self) -> Activity | None:
        """Identify the call or the iteration that is running. Any thread may call this."""
        if self._standby is not None and (call := self._standby.current_call) is not None:
            return call  # a direct read runs in its caller's thread
        is_in_iteration = inspect.getcoroutinestate(self._loop) == inspect.CORO_RUNNING
        return (self._loop_thread_id, self._get_now()) if is_in_iteration else None

    def _log_background_query(self, kind: tuple[str, bytes], seconds: float) -> None:
        name = kind[1].decode(errors="replace") or f"a query of {kind[0]!r}"
        call = SlowCall("query", name, seconds)
        self.stalls.on_slow_call(call, self._get_now().monotonic, in_background=True)
