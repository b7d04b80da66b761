"""The simulated client of the register workload.

The client generates operations, sends them through a ``ClientDriver`` and reports their outcomes to
the checkers. It works in turns, each of which is one read or one burst of commands. Each turn has a
separate random stream, derived from the turn's number.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.clients.recorder import Invocation, Recorder
from jepsen_like.sim.invariants import HistoryChecker
from jepsen_like.sim.invariants.edge_events import CommandEffect
from jepsen_like.sim.net.client_link import ClientLink
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import EDGE_CONFIG, REGISTERS_MACHINE, operation
from paxos.core.client.events import Done, Failed, Outcome
from paxos.core.ids import Slot
from paxos.core.messages import Level
from statemachines.edge_config.client import (
    Condition,
    Delete,
    Put,
    compare_and_set_command,
    decode_watch,
    put_command,
    transaction_command,
    watch_query,
)

WATCH_PATTERN = ""
"""The watch pattern for the configuration store. It matches every key."""


class Turn:
    """One turn of a client (a read or a burst of commands) and its random stream."""

    __slots__ = ("command_count", "is_last_op", "number", "rng")

    def __init__(self, number: int, rng: random.Random) -> None:
        self.number = number
        self.rng = rng
        self.command_count = 0  # number of commands generated in this turn
        self.is_last_op = True  # whether the current operation is the last of this turn


CLOSE_PROBABILITY = 0.05
"""The probability that a client closes its session after a turn, and continues with a new one."""


@dataclass(slots=True)
class Operation:
    """A pending client operation.

    The result must reflect at least slot ``min_slot``. If ``final`` is set, the operation must
    complete before the run ends. If ``turn`` is set, this operation is the last of that turn, and
    the next turn is scheduled when it ends.
    """

    request: bytes
    min_slot: Slot
    turn: Turn | None = None
    level: Level = Level.LINEARIZABLE
    final: bool = False
    invocation: Invocation | None = None


class SimClient(WorkloadClient):
    """A client of the register workload. See ``WorkloadClient`` for the other arguments.

    Args:
        watches: Whether this client also watches a list.
        recorder: Records the operation history, or None.
    """

    stream_name = "operation"

    def __init__(
        self,
        world: World,
        driver: ClientDriver,
        schedule: Schedule,
        histories: HistoryChecker,
        watches: bool,
        recorder: Recorder | None = None,
    ) -> None:
        super().__init__(world, driver, schedule, histories)
        self._recorder = recorder
        self._rng = stream(world.seed, "watch", self.number)
        self._final_turn = Turn(0, stream(world.seed, "finals", self.number))
        self._last_write_by_key: dict[bytes, bytes] = {}  # this client's last write to each key
        self._is_watcher = watches
        self._watch_position = (b"", 0)  # key, and number of elements received
        self._watch_revision = 0  # last revision received from the configuration store

    @property
    def is_finished(self) -> bool:
        """Whether the final operations completed and the watches received every event."""
        return super().is_finished and self._watches_caught_up()

    def start(self) -> None:
        """Start the watches and the workload."""
        if self._is_watcher:
            self._watch_position = (_random_key(self._rng, self._plan.keys), 0)
            self._watch()
            if self._plan.edge_config:
                self._watch_changes()
        super().start()

    def finish(self) -> None:
        """Stop the workload and issue a final write and read, which must complete."""
        self._is_running = False
        self._final_turn.is_last_op = False
        self._submit(
            [self._generate_command(self._final_turn)],
            self._timeout_s,
            self._final_turn,
            final=True,
        )
        self._read(Level.LINEARIZABLE, self._timeout_s, self._final_turn, final=True)
        self._driver.flush()

    # --- the workload ---

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        turn = Turn(number, rng)
        if rng.random() < self._plan.reads:
            self._read(rng.choice((Level.LINEARIZABLE, *Level)), timeout_s, turn)
            self._driver.flush()
        else:
            self._submit_burst(turn, rng.randint(1, self._plan.burst), timeout_s)

    def _submit_burst(self, turn: Turn, count: int, timeout_s: float) -> None:
        """Submit commands at once, or at intervals so that many slots are in flight."""
        is_staggered = self._plan.spacing_s > 0.0
        batch = range(1 if is_staggered else count)
        rest = count - len(batch)
        turn.is_last_op = not rest
        if self._plan.edge_config and turn.rng.random() < 0.3:
            changes = [self._generate_config_command(turn) for _ in batch]
            self._submit(changes, timeout_s, turn, machine=EDGE_CONFIG)
        else:
            self._submit([self._generate_command(turn) for _ in batch], timeout_s, turn)
        self._driver.flush()
        if rest:
            self._world.after(self._plan.spacing_s, self._submit_burst, turn, rest, timeout_s)

    def _unique_value(self, turn: Turn) -> bytes:
        turn.command_count += 1
        return b"%d.%d.%d" % (self.number, turn.number, turn.command_count)

    def _generate_command(self, turn: Turn) -> bytes:
        unique_value, key = self._unique_value(turn), _random_key(turn.rng, self._plan.keys)
        name = turn.rng.choice((b"p", b"a", b"a", b"i", b"c", b"x"))
        if name in (b"p", b"c"):
            before = self._last_write_by_key.get(key, b"")
            self._last_write_by_key[key] = unique_value
            if name == b"c":
                return operation(name, key, before, unique_value)
            size = 0 if self._plan.load else self._plan.large_value_bytes  # see ``LoadClient``
            if size and turn.rng.random() < self._plan.large_puts:
                return operation(name, key, b"." * size, unique_value)
        return operation(name, key, unique_value)

    def _generate_config_command(self, turn: Turn) -> bytes:
        """Generate a configuration store command that writes a unique value."""
        rng, unique_value = turn.rng, self._unique_value(turn)
        key, other = (f"site-{rng.randrange(3)}/{name}" for name in ("fps", "codec"))
        kind = rng.randrange(3)
        if kind == 0:
            command = put_command(key, unique_value)
            effect = CommandEffect("", True, {key: unique_value}, {})
        elif kind == 1:  # no value is ever empty
            expected = rng.choice((None, b""))
            command = compare_and_set_command(key, expected, unique_value)
            effect = CommandEffect(key, False, {} if expected == b"" else {key: unique_value}, {})
        else:
            exists_condition = Condition(key, "version", "!=", 0)
            then = (Delete(key), Put(other, unique_value))
            command = transaction_command([exists_condition], then, [Put(key, unique_value)])
            effect = CommandEffect(key, True, {key: None, other: unique_value}, {key: unique_value})
        self._history_checker.register_command(command, effect)
        return command

    def _submit(
        self,
        commands: Sequence[bytes],
        timeout_s: float,
        turn: Turn,
        machine: str = REGISTERS_MACHINE,
        final: bool = False,
    ) -> None:
        min_slot = self._history_checker.min_slot()
        ops = [Operation(command, min_slot, final=final) for command in commands]
        if self._recorder is not None and machine == REGISTERS_MACHINE:
            for op in ops:
                op.invocation = self._recorder.invoke_command(op.request)
        ops[-1].turn = turn if turn.is_last_op else None
        callbacks = [partial(self._on_command_done, op) for op in ops]
        self._record_started_ops(len(ops))
        self._driver.submit(machine, commands, timeout_s, callbacks)

    def _read(self, level: Level, timeout_s: float, turn: Turn, final: bool = False) -> None:
        name = turn.rng.choice((b"p", b"a", b"i"))
        request = operation(name, _random_key(turn.rng, self._plan.keys))
        min_slot = 0
        if level is Level.LINEARIZABLE:
            min_slot = self._history_checker.min_slot()
        elif level is Level.SESSION:
            min_slot = self._history_checker.session_slot(self.number)
        op = Operation(request, min_slot, turn if turn.is_last_op else None, level, final)
        if self._recorder is not None and level is Level.LINEARIZABLE:
            op.invocation = self._recorder.invoke_read(request)
        self._record_started_ops(1)
        self._driver.read(
            level, REGISTERS_MACHINE, request, timeout_s, partial(self._on_read_done, op)
        )

    def _watch(self) -> None:
        key, start = self._watch_position
        request = operation(b"a", key, b"%d" % start)
        self._driver.watch(
            REGISTERS_MACHINE, request, self._timeout_s, partial(self._on_watch, self._driver.link)
        )
        self._driver.flush()

    def _watch_changes(self) -> None:
        request = watch_query(WATCH_PATTERN, self._watch_revision)
        callback = partial(self._on_config_watch, self._driver.link)
        self._driver.watch(EDGE_CONFIG, request, self._timeout_s, callback)
        self._driver.flush()

    # --- outcomes ---

    def _on_command_done(self, op: Operation, outcome: Outcome) -> None:
        self._report_outcome(op.request, op.min_slot, outcome)
        self._on_done(op, outcome)
        if op.final and not isinstance(outcome, Done | Failed):
            self._submit(
                [self._generate_command(self._final_turn)],
                self._timeout_s,
                self._final_turn,
                final=True,
            )
            self._world.after(self._think_time_s, self._driver.flush)

    def _on_read_done(self, op: Operation, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            linearizable = op.level is Level.LINEARIZABLE
            slot, data = outcome.slot, outcome.data
            self._history_checker.check_read(
                op.request, op.min_slot, slot, data, linearizable, self.number
            )
        self._on_done(op, outcome)
        if op.final and not isinstance(outcome, Done | Failed):
            self._read(op.level, self._timeout_s, self._final_turn, final=True)
            self._world.after(self._think_time_s, self._driver.flush)

    def _on_done(self, op: Operation, outcome: Outcome) -> None:
        self._count_finished(outcome)
        if self._recorder is not None:
            self._recorder.complete(op.invocation, outcome)
        if op.turn is not None:
            if op.turn.rng.random() < CLOSE_PROBABILITY:
                self._driver.close_session()
            self._next_turn(op.turn.number)

    def _on_watch(self, request_link: ClientLink | None, outcome: Outcome) -> None:
        key, start = self._watch_position
        if isinstance(outcome, Done):
            self.responses += 1
            if self._driver.link is not request_link:
                self._history_checker.record_watch_resume()
            elements = outcome.data.split(b",")
            self._history_checker.check_watch(key, start, elements)
            self._watch_position = (key, start + len(elements))
        self._world.after(self._think_time_s, self._watch)

    def _on_config_watch(self, request_link: ClientLink | None, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            self.responses += 1
            if self._driver.link is not request_link:
                self._history_checker.record_watch_resume()
            batch = decode_watch(outcome.data)
            self._history_checker.check_config_watch(WATCH_PATTERN, self._watch_revision, batch)
            self._watch_revision = batch.revision
        self._world.after(self._think_time_s, self._watch_changes)

    def _watches_caught_up(self) -> bool:
        """Return whether the watches have received every event so far."""
        if not self._is_watcher:
            return True
        key, received = self._watch_position
        changes = self._history_checker.revision() if self._plan.edge_config else 0
        return (
            received == self._history_checker.list_length(key) and self._watch_revision == changes
        )


def _random_key(rng: random.Random, keys: int) -> bytes:
    return b"k%d" % rng.randrange(keys)
