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
from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.invariants import Histories, require
from jepsen_like.sim.pacer import Pacer
from jepsen_like.sim.rng import stream
from jepsen_like.sim.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.base import AnswerSenseless, Draw, Reply, View
from jepsen_like.workload.registers import TASK_LOG, numbered
from jepsen_like.workload.tasks import TASKS, closing
from paxos.core.client_events import Done, Failed, Outcome, Refused
from paxos.core.ids import Slot
from paxos.core.messages import Level

WORKLOAD = replace(TASKS, closing=closing(impatient_rounds=12))
"""The task workload of the live tests, but it cancels waiting tasks sooner at the end of a run.

A simulated clock jump can stall the replicated clock for hours, so delayed tasks might never become
due.
"""

CLOSING_MAX = 2_500
"""Maximum total number of operations in the closing phase, which finishes all remaining tasks."""

BUDGET = Budget(seconds=5.0, memory_bytes=100_000_000)


class Asked(NamedTuple):
    """An operation in flight."""

    number: int
    draw: Draw
    floor: Slot


class TaskBoard:
    """The task knowledge and history shared by all clients of a run.

    Attributes:
        history: The operations of all clients.
        settled: Whether a listing in the closing phase showed every task in a final state.
    """

    def __init__(self, world: World) -> None:
        self.history: list[Entry] = []
        self.settled = False
        self._world = world
        self._known: Any = None
        self._number = 0
        self._processes = 0
        self._idle: list[int] = []
        self._closings = 0

    def begin(self, rng: random.Random, floor: Slot, *, final: bool) -> Asked:
        """Generate an operation and record its invocation."""
        process = self._idle.pop() if self._idle else self._processes
        self._processes += process == self._processes
        self._number += 1
        draw = WORKLOAD.closing if final and WORKLOAD.closing is not None else WORKLOAD.draw
        drawn = draw(rng, View(None, self._number, (process,), self._known, {}))
        self._note(drawn, "invoke", drawn.value)
        if final:
            self._closings += 1
            text = "not every task finished within {} operations"
            require(self._closings <= CLOSING_MAX, 13, text, CLOSING_MAX)
        return Asked(self._number, drawn, floor)

    def end(self, asked: Asked, reply: Reply | None) -> None:
        """Record an operation's result. ``reply`` is None if the outcome is unknown."""
        drawn = asked.draw
        if reply is None:
            self._note(drawn, "info", drawn.value, "outcome unknown")
            return
        self._idle.append(drawn.process)
        if not reply.happened:
            self._note(drawn, "fail", drawn.value, reply.error)
            return
        entry = self._note(drawn, "ok", reply.value)
        self._known = WORKLOAD.learn(self._known, drawn.f, drawn.value, reply.value)
        self.settled = self.settled or (self._closings > 0 and WORKLOAD.settled(entry))

    def judge(self) -> None:
        """Check the whole history. An inconclusive check passes.

        Raises:
            Violation: A checker rejects the history.
        """
        for found in (check_queue(self.history), check_each_task(self.history, BUDGET)):
            require(found.verdict != "no", 11, "tasks: {}", found.reason)

    def _note(self, drawn: Draw, kind: EntryType, value: Any, error: str | None = None) -> Entry:
        time = int(self._world.now * 1e9)
        entry = Entry(drawn.process, kind, drawn.f, None, value, time, error)
        self.history.append(entry)
        return entry


class TaskClient(Pacer):
    """A client of the task log workload. See ``Pacer`` for the other arguments.

    Args:
        board: The state shared with the other clients.
    """

    turns = "task operation"

    def __init__(
        self,
        world: World,
        caller: Caller,
        schedule: Schedule,
        histories: Histories,
        board: TaskBoard,
    ) -> None:
        super().__init__(world, caller, schedule, histories)
        self._board = board
        self._closing = False
        self._finals = stream(world.seed, "task finals", self.number)

    @property
    def satisfied(self) -> bool:
        """Whether no operation is in flight and every task has reached a final state."""
        return super().satisfied and (self._board.settled or not self._closing)

    def finish(self) -> None:
        """Stop the workload. The first client then drives every task to a final state."""
        self._busy = False
        if self.number == 1:
            self._closing = True
            self._ask(self._finals, self._patience_s, None)

    # --- requests ---

    def _take_turn(self, number: int, rng: random.Random, patience: float) -> None:
        self._ask(rng, patience, number)

    def _ask(self, rng: random.Random, patience: float, number: int | None) -> None:
        """Start the next operation. ``number`` is the turn number, or None in the closing phase."""
        asked = self._board.begin(rng, self._histories.begins(), final=number is None)
        self._begin(1)
        request = WORKLOAD.request(asked.draw.f, None, asked.draw.value)
        if request.kind == "command":
            # Number each command so that the checkers can detect duplicate execution.
            command = numbered(asked.number, request.data)
            ended = partial(self._command_ended, asked, command, number)
            self._caller.submit(TASK_LOG, [command], patience, [ended])
        elif request.kind == "query":
            ended = partial(self._ended, asked, number)
            self._caller.read(Level.LINEARIZABLE, TASK_LOG, request.data, patience, ended)
        else:
            patience = min(patience, self._plan.timing.election_timeout_s)
            ended = partial(self._ended, asked, number)
            self._caller.watch(TASK_LOG, request.data, patience, ended)
        self._caller.leave()

    # --- outcomes ---

    def _command_ended(
        self, asked: Asked, command: bytes, number: int | None, outcome: Outcome
    ) -> None:
        self._report_outcome(command, asked.floor, outcome)
        self._ended(asked, number, outcome)

    def _ended(self, asked: Asked, number: int | None, outcome: Outcome) -> None:
        self._end(outcome)
        self._board.end(asked, _reply(asked.draw, outcome))
        if number is not None:
            self._go_on(number)
        elif not self._board.settled:
            self._world.after(self._think_s, self._ask, self._finals, self._patience_s, None)


_LOOKS = frozenset({"show", "list", "watch"})
"""Read-only operations, which count as failed if they get no response."""


def _reply(drawn: Draw, outcome: Outcome) -> Reply | None:
    """Convert an outcome to a workload reply, or to None if the outcome is unknown."""
    if isinstance(outcome, Done):
        try:
            return WORKLOAD.reply(drawn.f, drawn.value, outcome.data)
        except AnswerSenseless as error:
            require(False, 11, "{} received an invalid response: {}", drawn.f, error)
    if isinstance(outcome, Failed):
        return WORKLOAD.refusal(drawn.f, outcome.reason)
    if isinstance(outcome, Refused):
        return Reply(False, None, outcome.reason)
    return Reply(False, None, "no answer") if drawn.f in _LOOKS else None
