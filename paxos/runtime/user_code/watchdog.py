"""Reports of a call that blocks a node or runs out of memory, while it serves or replays its log.

The node can neither skip such a command nor fail it, because another replica may finish it. So it
names the command and the remedy in its log, where ``paxos doctor`` finds them too.

The watchdog counts its polls instead of reading a clock, so a paused process does not seem hung.
"""

from __future__ import annotations

import threading
import traceback
from collections.abc import Callable
from types import TracebackType
from typing import Self

from paxos.core.ids import Slot
from paxos.core.serving.executor import FAILED_EXECUTOR, applying_executors
from paxos.logging.setup import NodeLog
from paxos.runtime.user_code.running_call import RunningCall, identify_call
from paxos.runtime.user_code.thread_inspection import read_stack
from paxos.support import simulation

POLL_INTERVAL_S = 1.0

REPORT_POLLS = 5
"""A call is logged once it has taken this many polls."""

HUNG_POLLS = 30
"""A command, timer or query then fails the health check, which may get the process restarted."""

LONG_WORK_HUNG_POLLS = 600
"""The same for work that grows with the state, such as a migration. A restart would repeat it."""

HANG_EVENT = "a call has not returned"
RETURN_EVENT = "call returned"
OUT_OF_MEMORY_EVENT = "out of memory"

_RUNBOOK = "see docs/operate/troubleshooting.md#a-command-hangs-or-runs-out-of-memory"

COMMAND_REMEDY = (
    "A restart runs it again. If the cluster is down, kill every node, and run `paxos doctor` on"
    " each machine. If no node has finished that slot, make the code raise CommandFailed for this"
    " input, without a new version, and start all nodes. If one has, its result may be"
    f" acknowledged: keep the behavior, and give the others more memory or time; {_RUNBOOK}"
)

_REMEDIES = {
    "command": COMMAND_REMEDY,
    "timer": COMMAND_REMEDY.replace("make the code raise CommandFailed", "correct the timer"),
    "rehearsal": (
        "This trial of a migration changes nothing. Unless `paxos status` shows the new version in"
        f" force, restart the nodes with the previous code or a corrected migration; {_RUNBOOK}"
    ),
    "migration": (
        "The cluster has switched to this version, so keep the migration's result. Give this node"
        f" more memory or time, and then run `paxos snapshot`; {_RUNBOOK}"
    ),
    "query": "If it does not end, stop its client, and restart the node. No data is affected",
    "": "If it does not end, check the disk and your callbacks, and restart the node",
}

Activity = tuple[int, object]
"""The ID of the thread that works for a node, and a value that changes when that work ends."""


class Watchdog:
    """Watches a node for the duration of a ``with`` block.

    Args:
        log: The node's logger.
        get_activity: Returns what the node is doing, or None if it is idle. Any thread may call it.
            Without it, the block is a replay in the calling thread.
        get_slot: Returns the slot to report for a call between two slots, such as ``due``.
    """

    def __init__(
        self,
        log: NodeLog,
        get_activity: Callable[[], Activity | None] | None = None,
        get_slot: Callable[[], Slot] = lambda: 0,
    ) -> None:
        replay = (threading.get_ident(), None)
        self._log = log
        self._is_replay = get_activity is None
        self._get_activity = get_activity or (lambda: replay)
        self._get_slot = get_slot
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="paxos watchdog", daemon=True)
        self._activity: Activity | None = None  # as of the last poll
        self._hung_activity: Activity | None = None
        self._call: RunningCall | None = None
        self._polls = 0  # how many in a row have found that call

    @property
    def is_hung(self) -> bool:
        """Whether one call is blocking the node, and has done so for too long."""
        hung = self._hung_activity
        return hung is not None and hung == self._get_activity()

    def __enter__(self) -> Self:
        if simulation.current() is None:  # on virtual time, user code takes no time
            self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._stopped.set()
        if self._thread.ident is not None:
            self._thread.join()
        if isinstance(error, MemoryError):
            self._report_memory_error(error)
        elif not isinstance(error, KeyboardInterrupt | SystemExit):  # these end the call by force
            self._set_call(None)

    def _run(self) -> None:
        while not self._stopped.wait(POLL_INTERVAL_S):
            self._poll()

    def _poll(self) -> None:
        previous, self._activity = self._activity, self._get_activity()
        if previous is None or previous != self._activity:
            self._set_call(None)
            return
        call = identify_call(read_stack(previous[0]), applying_executors.get(previous[0]))
        if self._is_replay and not call.kind:  # ``StartupProgress`` reports the rest of a start
            self._set_call(None)
            return
        if call != self._call:
            self._set_call(call)
        self._polls += 1
        if self._polls == REPORT_POLLS:
            self._report(
                HANG_EVENT,
                call,
                "has not returned",
                code="call_hangs",
                for_s=self._polls * POLL_INTERVAL_S,
            )
        is_request = call.kind in ("command", "timer", "query")
        if self._polls >= (HUNG_POLLS if is_request else LONG_WORK_HUNG_POLLS):
            self._hung_activity = previous

    def _set_call(self, call: RunningCall | None) -> None:
        if self._call is not None and self._polls >= REPORT_POLLS:
            seconds = self._polls * POLL_INTERVAL_S
            self._log.warning(
                RETURN_EVENT, code="call_returned", call=self._call.function, for_s=seconds
            )
        self._call, self._polls, self._hung_activity = call, 0, None

    def _report_memory_error(self, error: MemoryError) -> None:
        executor = vars(error).pop(FAILED_EXECUTOR, None)
        call = identify_call(traceback.walk_tb(error.__traceback__), executor)
        traceback.clear_frames(error.__traceback__)  # they may hold the memory that logging needs
        if call.kind:
            # A failed start reaches the program only as this exception, whatever its logging.
            error.add_note(
                self._report(OUT_OF_MEMORY_EVENT, call, "ran out of memory", code="out_of_memory")
            )
            error.add_note(_REMEDIES[call.kind])

    def _report(
        self, event: str, call: RunningCall, outcome: str, *, code: str, **fields: object
    ) -> str:
        """Log an event, and return its summary."""
        slot = 0 if call.kind in ("query", "") else call.slot or self._get_slot()
        kind = {"": "call", "rehearsal": "rehearsal of the migration"}.get(call.kind, call.kind)
        words = ("the", kind, call.name, f"in slot {slot}" if slot else "", outcome)
        summary = " ".join(filter(None, words))
        details = {"slot": slot, "command": call.command, "line": call.line}
        fields |= {name: value for name, value in details.items() if value}
        remedy = _REMEDIES[call.kind]
        self._log.error(
            event, code=code, call=call.function, problem=summary, **fields, remedy=remedy
        )
        return summary
