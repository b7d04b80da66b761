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

CATCH_UP_S = 0.1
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


class Ended(NamedTuple):
    """A completed operation and its history entry."""

    number: int
    entry: Entry


class Context(NamedTuple):
    """The state of the run that generators can read.

    Attributes:
        now_s: Seconds since the run began.
        number: The number for the next operation.
        free: The idle processes, in ascending order.
        busy: Number of processes with an operation in flight.
        known: What the workload has learned about each key. See ``Workload.learn``.
        ended: The last completed operation, by key and process.
    """

    now_s: float
    number: int
    free: tuple[int, ...]
    busy: int
    known: Mapping[str | None, Any]
    ended: Mapping[str | None, Mapping[int, Ended]]


class Generator(Protocol):
    """A source of operations."""

    def next(self, rng: Random, context: Context) -> Step:
        """Return the next action and the successor generator."""


Step = tuple[Op | Pending | Done, Generator]


# --- sources -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Draws:
    """An endless stream of workload operations on one key."""

    workload: Workload
    key: str | None

    def next(self, rng: Random, context: Context) -> Step:
        """Generate an operation for an idle process."""
        if not context.free:
            return Pending(), self
        process, f, value = self.workload.draw(rng, _view(self.key, context))
        return Op(context.number, process, f, self.key, value), self


def _view(key: str | None, context: Context) -> View:
    ended = context.ended.get(key, {})
    last = {process: each.entry for process, each in ended.items()}
    return View(key, context.number, context.free, context.known.get(key), last)


@dataclass(frozen=True, slots=True)
class Finally:
    """A workload's final operation on one key, repeated until it is conclusive.

    Attempts run one at a time. ``asked`` is the number and process of the last attempt.
    """

    workload: Workload
    key: str | None
    asked: tuple[int, int] | None = None

    def next(self, rng: Random, context: Context) -> Step:
        """Start an attempt, unless the last one is in flight or was conclusive."""
        if self.asked is not None:
            number, process = self.asked
            ended = context.ended.get(self.key, {}).get(process)
            if ended is None or ended.number != number:
                return Pending(), self
            if self.workload.settled(ended.entry):
                return DONE, self
        if not context.free:
            return Pending(), self
        op = self._draw(rng, context)
        return op, replace(self, asked=(op.number, op.process))

    def _draw(self, rng: Random, context: Context) -> Op:
        if self.workload.closing is not None:
            process, f, value = self.workload.closing(rng, _view(self.key, context))
        else:
            process = rng.choice(context.free)
            f, value = self.workload.final
        return Op(context.number, process, f, self.key, value)


# --- limits --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Limit:
    """At most ``count`` operations from the generator ``of``."""

    count: int
    of: Generator

    def next(self, rng: Random, context: Context) -> Step:
        """Delegate, and count each operation."""
        if self.count <= 0:
            return DONE, self
        step, after = self.of.next(rng, context)
        return step, Limit(self.count - isinstance(step, Op), after)


@dataclass(frozen=True, slots=True)
class TimeLimit:
    """Generates operations from the generator ``of`` until ``seconds`` after the first call."""

    seconds: float
    of: Generator
    until_s: float | None = None

    def next(self, rng: Random, context: Context) -> Step:
        """Delegate until the time limit expires."""
        until = context.now_s + self.seconds if self.until_s is None else self.until_s
        if context.now_s >= until:
            return DONE, replace(self, until_s=until)
        step, after = self.of.next(rng, context)
        if isinstance(step, Pending):
            step = Pending(min(step.until_s, until))
        return step, TimeLimit(self.seconds, after, until)


@dataclass(frozen=True, slots=True)
class Stagger:
    """A rate limit on the generator ``of``.

    Operations start at random intervals that average ``interval_s``. After a stall, the generator
    catches up by at most ``CATCH_UP_S``, so no long burst follows.
    """

    interval_s: float
    of: Generator
    at_s: float = 0.0

    def next(self, rng: Random, context: Context) -> Step:
        """Delegate if the next operation is due."""
        if context.now_s < self.at_s:
            return Pending(self.at_s), self
        step, after = self.of.next(rng, context)
        at = self.at_s
        if isinstance(step, Op):
            at = max(at, context.now_s - CATCH_UP_S) + rng.expovariate(1 / self.interval_s)
        return step, Stagger(self.interval_s, after, at)


# --- combinators ---------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Mix:
    """A uniform random mix of generators, which is done when all of them are."""

    of: Sequence[Generator]

    def next(self, rng: Random, context: Context) -> Step:
        """Poll the generators in random order until one returns an operation."""
        parts: list[Generator | None] = list(self.of)
        until = math.inf
        for position in rng.sample(range(len(parts)), len(parts)):
            part = parts[position]
            assert part is not None
            step, after = part.next(rng, context)
            parts[position] = None if isinstance(step, Done) else after
            if isinstance(step, Op):
                return step, Mix(_present(parts))
            if isinstance(step, Pending):
                until = min(until, step.until_s)
        left = _present(parts)
        return (Pending(until) if left else DONE), Mix(left)


@dataclass(frozen=True, slots=True)
class Phases:
    """Generators in sequence. Each starts when the previous one has no operation in flight."""

    of: Sequence[Generator]

    def next(self, rng: Random, context: Context) -> Step:
        """Poll the first generator that is not done."""
        left = tuple(self.of)
        while left:
            step, after = left[0].next(rng, context)
            if not isinstance(step, Done):
                return step, Phases((after, *left[1:]))
            left = left[1:]
            if left and context.busy:
                # Keep an empty generator in front until the last operation has ended.
                return Pending(), Phases((Mix(()), *left))
        return DONE, self


@dataclass(frozen=True, slots=True)
class Rotation:
    """An endless sequence of keys, each replaced by a new one when its generator is done.

    This limits the number of operations per key, however long the history is.

    Attributes:
        width: Number of keys in use at a time.
        make: Creates the generator for a key.
        begun: Number of keys so far. They are named k0, k1, ...
        active: The generators of the current keys.
    """

    width: int
    make: Callable[[str], Generator]
    begun: int = 0
    active: tuple[Generator, ...] = ()

    def next(self, rng: Random, context: Context) -> Step:
        """Poll the current keys' generators in random order."""
        begun, active = self.begun, list(self.active)
        while len(active) < self.width:
            active.append(self.make(f"k{begun}"))
            begun += 1
        until = math.inf
        for position in rng.sample(range(self.width), self.width):
            step, active[position] = active[position].next(rng, context)
            while isinstance(step, Done):
                step, active[position] = self.make(f"k{begun}").next(rng, context)
                begun += 1
            if isinstance(step, Op):
                return step, replace(self, begun=begun, active=tuple(active))
            until = min(until, step.until_s)
        return Pending(until), replace(self, begun=begun, active=tuple(active))


def _present(parts: Sequence[Generator | None]) -> tuple[Generator, ...]:
    return tuple(part for part in parts if part is not None)
