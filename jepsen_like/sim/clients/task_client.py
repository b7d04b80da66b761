"""Simulated clients that run the task log workload of the live tests.

The clients share their knowledge of tasks and write a single history, which the live tests'
checkers verify at the end. Each operation is generated from a separate random stream.
"""

from __future__ import annotations

import random
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from jepsen_like.checkers.linearizability import Budget
from jepsen_like.checkers.tasks import check_each_task, check_queue
from jepsen_like.history import Entry, EntryType
from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.invariants import HistoryChecker, require
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.base import GeneratedOperation, InvalidResponse, Reply, View
from jepsen_like.workload.registers import TASK_LOG, numbered
from jepsen_like.workload.tasks import TASK_WORKLOAD, make_drain_generator
from paxos.core.client.events import Done, Failed, Outcome, Refused
from paxos.core.ids import Slot
from paxos.core.messages import Level

WORKLOAD = replace(TASK_WORKLOAD, closing=make_drain_generator(cancel_after_rounds=12))
"""The task workload of the live tests, but it cancels waiting tasks sooner at the end of a run.

A simulated clock jump can stall the replicated clock for hours, so delayed tasks might never become
due.
"""

DRAIN_OPERATIONS_MAX = 2_500
"""Maximum total number of operations in the closing phase, which finishes all remaining tasks."""

CHECK_BUDGET = Budget(seconds=5.0, memory_bytes=100_000_000)


class Invocation(NamedTuple):
    """An operation in flight."""

    number: int
    operation: GeneratedOperation
    min_slot: Slot


class TaskTracker:
    """The task knowledge and history shared by all clients of a run.

    Attributes:
        history: The operations of all clients.
        is_drained: Whether a listing in the closing phase showed every task in a final state.
    """

    def __init__(self, world: World) -> None:
        self.history: list[Entry] = []
        self.is_drained = False
        self._world = world
        self._view: Any = None
        self._operation_count = 0
        self._process_count = 0
        self._idle_processes: list[int] = []
        self._drain_operation_count = 0

    def begin(self, rng: random.Random, min_slot: Slot, *, is_draining: bool) -> Invocation:
        """Generate an operation and record its invocation."""
        process = self._idle_processes.pop() if self._idle_processes else self._process_count
        self._process_count += process == self._process_count
        self._operation_count += 1
        generate = (
            WORKLOAD.closing if is_draining and WORKLOAD.closing is not None else WORKLOAD.draw
        )
        op = generate(rng, View(None, self._operation_count, (process,), self._view, {}))
        self._record(op, "invoke", op.value)
        if is_draining:
            self._drain_operation_count += 1
            text = "not every task finished within {} operations"
            require(
                self._drain_operation_count <= DRAIN_OPERATIONS_MAX, 13, text, DRAIN_OPERATIONS_MAX
            )
        return Invocation(self._operation_count, op, min_slot)

    def end(self, invocation: Invocation, reply: Reply | None) -> None:
        """Record an operation's result. ``reply`` is None if the outcome is unknown."""
        op = invocation.operation
        if reply is None:
            self._record(op, "info", op.value, "outcome unknown")
            return
        self._idle_processes.append(op.process)
        if not reply.happened:
            self._record(op, "fail", op.value, reply.error)
            return
        entry = self._record(op, "ok", reply.value)
        self._view = WORKLOAD.learn(self._view, op.f, op.value, reply.value)
        self.is_drained = self.is_drained or (
            self._drain_operation_count > 0 and WORKLOAD.settled(entry)
        )

    def check_history(self) -> None:
        """Check the whole history. An inconclusive check passes.

        Raises:
            Violation: A checker rejects the history.
        """
        for found in (check_queue(self.history), check_each_task(self.history, CHECK_BUDGET)):
            require(found.verdict != "no", 11, "tasks: {}", found.reason)

    def _record(
        self, op: GeneratedOperation, kind: EntryType, value: Any, error: str | None = None
    ) -> Entry:
        time = int(self._world.now * 1e9)
        entry = Entry(op.process, kind, op.f, None, value, time, error)
        self.history.append(entry)
        return entry


class TaskClient(WorkloadClient):
    """A client of the task log workload. See ``WorkloadClient`` for the other arguments.

    Args:
        tracker: The state shared with the other clients.
    """

    stream_name = "task operation"

    def __init__(
        self,
        world: World,
        driver: ClientDriver,
        schedule: Schedule,
        histories: HistoryChecker,
        tracker: TaskTracker,
    ) -> None:
        super().__init__(world, driver, schedule, histories)
        self._tracker = tracker
        self._is_draining = False
        self._drain_rng = stream(world.seed, "task finals", self.number)

    @property
    def is_finished(self) -> bool:
        """Whether no operation is in flight and every task has reached a final state."""
        return super().is_finished and (self._tracker.is_drained or not self._is_draining)

    def finish(self) -> None:
        """Stop the workload. The first client then drives every task to a final state."""
        self._is_running = False
        if self.number == 1:
            self._is_draining = True
            self._send(self._drain_rng, self._timeout_s, None)

    # --- requests ---

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        self._send(rng, timeout_s, number)

    def _send(self, rng: random.Random, timeout_s: float, number: int | None) -> None:
        """Start the next operation. ``number`` is the turn number, or None in the closing phase."""
        invocation = self._tracker.begin(
            rng, self._history_checker.min_slot(), is_draining=number is None
        )
        self._record_started_ops(1)
        request = WORKLOAD.request(invocation.operation.f, None, invocation.operation.value)
        if request.kind == "command":
            # Number each command so that the checkers can detect duplicate execution.
            command = numbered(invocation.number, request.data)
            callback = partial(self._on_command_done, invocation, command, number)
            self._driver.submit(TASK_LOG, [command], timeout_s, [callback])
        elif request.kind == "query":
            callback = partial(self._on_done, invocation, number)
            self._driver.read(Level.LINEARIZABLE, TASK_LOG, request.data, timeout_s, callback)
        else:
            timeout_s = min(timeout_s, self._plan.timing.election_timeout_s)
            callback = partial(self._on_done, invocation, number)
            self._driver.watch(TASK_LOG, request.data, timeout_s, callback)
        self._driver.flush()

    # --- outcomes ---

    def _on_command_done(
        self, invocation: Invocation, command: bytes, number: int | None, outcome: Outcome
    ) -> None:
        self._report_outcome(command, invocation.min_slot, outcome)
        self._on_done(invocation, number, outcome)

    def _on_done(self, invocation: Invocation, number: int | None, outcome: Outcome) -> None:
        self._count_finished(outcome)
        self._tracker.end(invocation, _to_reply(invocation.operation, outcome))
        if number is not None:
            self._next_turn(number)
        elif not self._tracker.is_drained:
            self._world.after(
                self._think_time_s, self._send, self._drain_rng, self._timeout_s, None
            )


_READ_OPERATIONS = frozenset({"show", "list", "watch"})
"""Read-only operations, which count as failed if they get no response."""


def _to_reply(op: GeneratedOperation, outcome: Outcome) -> Reply | None:
    """Convert an outcome to a workload reply, or to None if the outcome is unknown."""
    if isinstance(outcome, Done):
        try:
            return WORKLOAD.reply(op.f, op.value, outcome.data)
        except InvalidResponse as error:
            require(False, 11, "{} received an invalid response: {}", op.f, error)
    if isinstance(outcome, Failed):
        return WORKLOAD.refusal(op.f, outcome.reason)
    if isinstance(outcome, Refused):
        return Reply(False, None, outcome.reason)
    return Reply(False, None, "no answer") if op.f in _READ_OPERATIONS else None
