"""The simulated client of the register workload.

The client generates operations, sends them through a ``Caller`` and reports their outcomes to the
checkers. It works in turns, each of which is one read or one burst of commands. Each turn has a
separate random stream, derived from the turn's number.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.client_link import ClientLink
from jepsen_like.sim.invariants import Histories
from jepsen_like.sim.invariants.edge_events import Meaning
from jepsen_like.sim.pacer import Pacer
from jepsen_like.sim.recorder import Asked, Recorder
from jepsen_like.sim.rng import stream
from jepsen_like.sim.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import EDGE_CONFIG, REGISTERS, operation
from paxos.core.client_events import Done, Failed, Outcome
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

WATCHED = ""
"""The watch pattern for the configuration store. It matches every key."""


class Turn:
    """One turn of a client (a read or a burst of commands) and its random stream."""

    __slots__ = ("last", "number", "position", "rng")

    def __init__(self, number: int, rng: random.Random) -> None:
        self.number = number
        self.rng = rng
        self.position = 0  # number of commands generated in this turn
        self.last = True  # whether the current operation is the last of this turn


@dataclass(slots=True)
class Operation:
    """A pending client operation.

    The result must reflect at least slot ``floor``. If ``final`` is set, the operation must
    complete before the run ends. If ``turn`` is set, this operation is the last of that turn, and
    the next turn is scheduled when it ends.
    """

    words: bytes
    floor: Slot
    turn: Turn | None = None
    level: Level = Level.LINEARIZABLE
    final: bool = False
    asked: Asked | None = None


class SimClient(Pacer):
    """A client of the register workload. See ``Pacer`` for the other arguments.

    Args:
        watches: Whether this client also watches a list.
        recorder: Records the operation history, or None.
    """

    turns = "operation"

    def __init__(
        self,
        world: World,
        caller: Caller,
        schedule: Schedule,
        histories: Histories,
        watches: bool,
        recorder: Recorder | None = None,
    ) -> None:
        super().__init__(world, caller, schedule, histories)
        self._recorder = recorder
        self._rng = stream(world.seed, "watch", self.number)
        self._finals = Turn(0, stream(world.seed, "finals", self.number))
        self._written: dict[bytes, bytes] = {}  # this client's last write to each key
        self._watches = watches
        self._watched = (b"", 0)  # key, and number of elements received
        self._changes = 0  # last revision received from the configuration store

    @property
    def satisfied(self) -> bool:
        """Whether the final operations completed and the watches received every event."""
        return super().satisfied and self._told_all()

    def start(self) -> None:
        """Start the watches and the workload."""
        if self._watches:
            self._watched = (_draw_key(self._rng, self._plan.keys), 0)
            self._watch()
            if self._plan.edge_config:
                self._watch_changes()
        super().start()

    def finish(self) -> None:
        """Stop the workload and issue a final write and read, which must complete."""
        self._busy = False
        self._finals.last = False
        self._submit([self._command(self._finals)], self._patience_s, self._finals, final=True)
        self._read(Level.LINEARIZABLE, self._patience_s, self._finals, final=True)
        self._caller.leave()

    # --- the workload ---

    def _take_turn(self, number: int, rng: random.Random, patience: float) -> None:
        turn = Turn(number, rng)
        if rng.random() < self._plan.reads:
            self._read(rng.choice((Level.LINEARIZABLE, *Level)), patience, turn)
            self._caller.leave()
        else:
            self._burst(turn, rng.randint(1, self._plan.burst), patience)

    def _burst(self, turn: Turn, count: int, patience: float) -> None:
        """Submit commands at once, or at intervals so that many slots are in flight."""
        spaced = self._plan.spacing_s > 0.0
        now = range(1 if spaced else count)
        rest = count - len(now)
        turn.last = not rest
        if self._plan.edge_config and turn.rng.random() < 0.3:
            changes = [self._change(turn) for _ in now]
            self._submit(changes, patience, turn, machine=EDGE_CONFIG)
        else:
            self._submit([self._command(turn) for _ in now], patience, turn)
        self._caller.leave()
        if rest:
            self._world.after(self._plan.spacing_s, self._burst, turn, rest, patience)

    def _unique(self, turn: Turn) -> bytes:
        turn.position += 1
        return b"%d.%d.%d" % (self.number, turn.number, turn.position)

    def _command(self, turn: Turn) -> bytes:
        unique, key = self._unique(turn), _draw_key(turn.rng, self._plan.keys)
        name = turn.rng.choice((b"p", b"a", b"a", b"i", b"c", b"x"))
        if name in (b"p", b"c"):
            before = self._written.get(key, b"")
            self._written[key] = unique
            if name == b"c":
                return operation(name, key, before, unique)
        return operation(name, key, unique)

    def _change(self, turn: Turn) -> bytes:
        """Generate a configuration store command that writes a unique value."""
        rng, unique = turn.rng, self._unique(turn)
        key, other = (f"site-{rng.randrange(3)}/{name}" for name in ("fps", "codec"))
        kind = rng.randrange(3)
        if kind == 0:
            command, meaning = put_command(key, unique), Meaning("", True, {key: unique}, {})
        elif kind == 1:  # no value is ever empty
            expected = rng.choice((None, b""))
            command = compare_and_set_command(key, expected, unique)
            meaning = Meaning(key, False, {} if expected == b"" else {key: unique}, {})
        else:
            present = Condition(key, "version", "!=", 0)
            then = (Delete(key), Put(other, unique))
            command = transaction_command([present], then, [Put(key, unique)])
            meaning = Meaning(key, True, {key: None, other: unique}, {key: unique})
        self._histories.means(command, meaning)
        return command

    def _submit(
        self,
        commands: Sequence[bytes],
        patience: float,
        turn: Turn,
        machine: str = REGISTERS,
        final: bool = False,
    ) -> None:
        floor = self._histories.begins()
        asked = [Operation(command, floor, final=final) for command in commands]
        if self._recorder is not None and machine == REGISTERS:
            for op in asked:
                op.asked = self._recorder.commands(op.words)
        asked[-1].turn = turn if turn.last else None
        on_ends = [partial(self._command_ended, op) for op in asked]
        self._begin(len(asked))
        self._caller.submit(machine, commands, patience, on_ends)

    def _read(self, level: Level, patience: float, turn: Turn, final: bool = False) -> None:
        name = turn.rng.choice((b"p", b"a", b"i"))
        words = operation(name, _draw_key(turn.rng, self._plan.keys))
        floor = 0
        if level is Level.LINEARIZABLE:
            floor = self._histories.begins()
        elif level is Level.SESSION:
            floor = self._histories.seen(self.number)
        op = Operation(words, floor, turn if turn.last else None, level, final)
        if self._recorder is not None and level is Level.LINEARIZABLE:
            op.asked = self._recorder.reads(words)
        self._begin(1)
        self._caller.read(level, REGISTERS, words, patience, partial(self._read_ended, op))

    def _watch(self) -> None:
        key, start = self._watched
        words = operation(b"a", key, b"%d" % start)
        self._caller.watch(
            REGISTERS, words, self._patience_s, partial(self._told, self._caller.link)
        )
        self._caller.leave()

    def _watch_changes(self) -> None:
        words = watch_query(WATCHED, self._changes)
        told = partial(self._told_changes, self._caller.link)
        self._caller.watch(EDGE_CONFIG, words, self._patience_s, told)
        self._caller.leave()

    # --- outcomes ---

    def _command_ended(self, op: Operation, outcome: Outcome) -> None:
        self._report_outcome(op.words, op.floor, outcome)
        self._ended(op, outcome)
        if op.final and not isinstance(outcome, Done | Failed):
            self._submit([self._command(self._finals)], self._patience_s, self._finals, final=True)
            self._world.after(self._think_s, self._caller.leave)

    def _read_ended(self, op: Operation, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            linearizable = op.level is Level.LINEARIZABLE
            slot, data = outcome.slot, outcome.data
            self._histories.read(op.words, op.floor, slot, data, linearizable, self.number)
        self._ended(op, outcome)
        if op.final and not isinstance(outcome, Done | Failed):
            self._read(op.level, self._patience_s, self._finals, final=True)
            self._world.after(self._think_s, self._caller.leave)

    def _ended(self, op: Operation, outcome: Outcome) -> None:
        self._end(outcome)
        if self._recorder is not None:
            self._recorder.ends(op.asked, outcome)
        if op.turn is not None:
            self._go_on(op.turn.number)

    def _told(self, asked_on: ClientLink | None, outcome: Outcome) -> None:
        key, start = self._watched
        if isinstance(outcome, Done):
            self.answered += 1
            if self._caller.link is not asked_on:
                self._histories.resumed()
            elements = outcome.data.split(b",")
            self._histories.told(key, start, elements)
            self._watched = (key, start + len(elements))
        self._world.after(self._think_s, self._watch)

    def _told_changes(self, asked_on: ClientLink | None, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            self.answered += 1
            if self._caller.link is not asked_on:
                self._histories.resumed()
            batch = decode_watch(outcome.data)
            self._histories.told_changes(WATCHED, self._changes, batch)
            self._changes = batch.revision
        self._world.after(self._think_s, self._watch_changes)

    def _told_all(self) -> bool:
        """Return whether the watches have received every event so far."""
        if not self._watches:
            return True
        key, told = self._watched
        changes = self._histories.revision() if self._plan.edge_config else 0
        return told == self._histories.length(key) and self._changes == changes


def _draw_key(rng: random.Random, keys: int) -> bytes:
    return b"k%d" % rng.randrange(keys)
