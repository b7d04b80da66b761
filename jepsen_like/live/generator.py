"""Composable operation generators in the style of Jepsen.

A generator is immutable and does no I/O. Its ``next`` method takes a random number generator and a
``Context``, and returns an ``Op``, ``Pending`` or ``DONE`` together with the successor generator.
The same seed and contexts produce the same operations.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Any, NamedTuple, Protocol

from jepsen_like.history import Entry
from jepsen_like.workload.base import View, Workload

CATCH_UP_MAX_S = 0.1
"""The maximum delay that ``Stagger`` makes up for by starting later operations sooner.

Catching up maintains the target rate on a busy machine.
"""


class Op(NamedTuple):
    """An operation to start immediately. ``number`` is unique."""

    number: int
    process: int
    f: str
    key: str | None
    value: Any


class Pending(NamedTuple):
    """No operation is ready. Poll again at ``until_s``, or as soon as an operation ends."""

    until_s: float = math.inf


class Done(NamedTuple):
    """The generator is exhausted."""


DONE = Done()


class Completion(NamedTuple):
    """A completed operation and its history entry."""

    number: int
    entry: Entry


class Context(NamedTuple):
    """The state of the run that generators can read.

    Attributes:
        now_s: Seconds since the run began.
        number: The number for the next operation.
        idle_processes: The idle processes, in ascending order.
        busy_count: Number of processes with an operation in flight.
        key_states: What the workload has learned about each key. See ``Workload.learn``.
        completed: The last completed operation, by key and process.
    """

    now_s: float
    number: int
    idle_processes: tuple[int, ...]
    busy_count: int
    key_states: Mapping[str | None, Any]
    completed: Mapping[str | None, Mapping[int, Completion]]


class Generator(Protocol):
    """A source of operations."""

    def next(self, rng: Random, context: Context) -> Step:
        """Return the next action and the successor generator."""


Step = tuple[Op | Pending | Done, Generator]


# --- sources -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class RandomOps:
    """An endless stream of workload operations on one key."""

    workload: Workload
    key: str | None

    def next(self, rng: Random, context: Context) -> Step:
        """Generate an operation for an idle process."""
        if not context.idle_processes:
            return Pending(), self
        process, f, value = self.workload.draw(rng, _make_view(self.key, context))
        return Op(context.number, process, f, self.key, value), self


def _make_view(key: str | None, context: Context) -> View:
    completed = context.completed.get(key, {})
    last = {process: each.entry for process, each in completed.items()}
    return View(key, context.number, context.idle_processes, context.key_states.get(key), last)


@dataclass(frozen=True, slots=True)
class FinalOp:
    """A workload's final operation on one key, repeated until it is conclusive.

    Attempts run one at a time. ``last_attempt`` is the number and process of the last attempt.
    """

    workload: Workload
    key: str | None
    last_attempt: tuple[int, int] | None = None

    def next(self, rng: Random, context: Context) -> Step:
        """Start an attempt, unless the last one is in flight or was conclusive."""
        if self.last_attempt is not None:
            number, process = self.last_attempt
            completed = context.completed.get(self.key, {}).get(process)
            if completed is None or completed.number != number:
                return Pending(), self
            if self.workload.settled(completed.entry):
                return DONE, self
        if not context.idle_processes:
            return Pending(), self
        op = self._next_op(rng, context)
        return op, replace(self, last_attempt=(op.number, op.process))

    def _next_op(self, rng: Random, context: Context) -> Op:
        if self.workload.closing is not None:
            process, f, value = self.workload.closing(rng, _make_view(self.key, context))
        else:
            process = rng.choice(context.idle_processes)
            f, value = self.workload.final
        return Op(context.number, process, f, self.key, value)


# --- limits --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Limit:
    """At most ``count`` operations from the generator ``source``."""

    count: int
    source: Generator

    def next(self, rng: Random, context: Context) -> Step:
        """Delegate, and count each operation."""
        if self.count <= 0:
            return DONE, self
        step, successor = self.source.next(rng, context)
        return step, Limit(self.count - isinstance(step, Op), successor)


@dataclass(frozen=True, slots=True)
class TimeLimit:
    """Generates operations from the generator ``source`` until ``seconds`` after the first call."""

    seconds: float
    source: Generator
    until_s: float | None = None

    def next(self, rng: Random, context: Context) -> Step:
        """Delegate until the time limit expires."""
        until = context.now_s + self.seconds if self.until_s is None else self.until_s
        if context.now_s >= until:
            return DONE, replace(self, until_s=until)
        step, successor = self.source.next(rng, context)
        if isinstance(step, Pending):
            step = Pending(min(step.until_s, until))
        return step, TimeLimit(self.seconds, successor, until)


@dataclass(frozen=True, slots=True)
class Stagger:
    """A rate limit on the generator ``source``.

    Operations start at random intervals that average ``interval_s``. After a stall, the generator
    catches up by at most ``CATCH_UP_MAX_S``, so no long burst follows.
    """

    interval_s: float
    source: Generator
    next_op_at_s: float = 0.0

    def next(self, rng: Random, context: Context) -> Step:
        """Delegate if the next operation is due."""
        if context.now_s < self.next_op_at_s:
            return Pending(self.next_op_at_s), self
        step, successor = self.source.next(rng, context)
        at = self.next_op_at_s
        if isinstance(step, Op):
            at = max(at, context.now_s - CATCH_UP_MAX_S) + rng.expovariate(1 / self.interval_s)
        return step, Stagger(self.interval_s, successor, at)


# --- combinators ---------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Mix:
    """A uniform random mix of generators, which is done when all of them are."""

    sources: Sequence[Generator]

    def next(self, rng: Random, context: Context) -> Step:
        """Poll the generators in random order until one returns an operation."""
        parts: list[Generator | None] = list(self.sources)
        until = math.inf
        for position in rng.sample(range(len(parts)), len(parts)):
            part = parts[position]
            assert part is not None
            step, successor = part.next(rng, context)
            parts[position] = None if isinstance(step, Done) else successor
            if isinstance(step, Op):
                return step, Mix(_drop_finished(parts))
            if isinstance(step, Pending):
                until = min(until, step.until_s)
        remaining = _drop_finished(parts)
        return (Pending(until) if remaining else DONE), Mix(remaining)


@dataclass(frozen=True, slots=True)
class Phases:
    """Generators in sequence. Each starts when the previous one has no operation in flight."""

    sources: Sequence[Generator]

    def next(self, rng: Random, context: Context) -> Step:
        """Poll the first generator that is not done."""
        remaining = tuple(self.sources)
        while remaining:
            step, successor = remaining[0].next(rng, context)
            if not isinstance(step, Done):
                return step, Phases((successor, *remaining[1:]))
            remaining = remaining[1:]
            if remaining and context.busy_count:
                # Keep an empty generator in front until the last operation has ended.
                return Pending(), Phases((Mix(()), *remaining))
        return DONE, self


@dataclass(frozen=True, slots=True)
class KeyRotation:
    """An endless sequence of keys, each replaced by a new one when its generator is done.

    This limits the number of operations per key, however long the history is.

    Attributes:
        active_key_count: Number of keys in use at a time.
        make_generator: Creates the generator for a key.
        key_count: Number of keys so far. They are named k0, k1, ...
        active: The generators of the current keys.
    """

    active_key_count: int
    make_generator: Callable[[str], Generator]
    key_count: int = 0
    active: tuple[Generator, ...] = ()

    def next(self, rng: Random, context: Context) -> Step:
        """Poll the current keys' generators in random order."""
        key_count, active = self.key_count, list(self.active)
        while len(active) < self.active_key_count:
            active.append(self.make_generator(f"k{key_count}"))
            key_count += 1
        until = math.inf
        for position in rng.sample(range(self.active_key_count), self.active_key_count):
            step, active[position] = active[position].next(rng, context)
            while isinstance(step, Done):
                step, active[position] = self.make_generator(f"k{key_count}").next(rng, context)
                key_count += 1
            if isinstance(step, Op):
                return step, replace(self, key_count=key_count, active=tuple(active))
            until = min(until, step.until_s)
        return Pending(until), replace(self, key_count=key_count, active=tuple(active))


def _drop_finished(parts: Sequence[Generator | None]) -> tuple[Generator, ...]:
    return tuple(part for part in parts if part is not None)
