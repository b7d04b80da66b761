"""The register workload on a typed state machine whose commands and queries are sometimes slow.

A slow read overruns in the event loop, so the node interrupts it and runs it again in the
background, on a copy of the state. Its result must be linearizable like any other.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any

from jepsen_like.history import Entry
from jepsen_like.workload import generators
from jepsen_like.workload.base import (
    REJECTED_PREFIX,
    GeneratedOperation,
    InvalidResponse,
    Reply,
    Request,
    View,
    Workload,
    was_done,
)
from jepsen_like.workload.config import next_register_value
from jepsen_like.workload.machines import CAS_MISMATCH_ERROR
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines import typed
from statemachines.typed.requests.base import decode_request_result
from statemachines.typed.values.encoding import Mismatch

SLOW_READ = "slow"
"""The argument that marks a slow read in the history."""

SCAN_RATE = 0.01
"""The fraction of reads that are slow."""

SCAN_STEPS = 150
STEP_ITERATIONS = 15_000
"""The work of one step: about a millisecond. A workload has no clock, so it cannot sleep."""

COMMAND_STEPS = ((3000, 700), (200, 30))
"""One in so many commands takes so many steps. The first outlasts the election timeout."""

TORN_READ_ERROR = "the state changed during a query"


@dataclass
class SlowRegisters(typed.State):
    """The value of each key that was written."""

    values: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Write(typed.Command[SlowRegisters, None]):
    """Set a register."""

    key: str
    value: int

    def apply(self, state: SlowRegisters, at: Stamp) -> None:
        """Take the time that the value determines, which is the same on every replica."""
        _compute(command_steps(self.value))
        state.values[self.key] = self.value


@dataclass(frozen=True)
class CompareAndSet(typed.Command[SlowRegisters, None]):
    """Set a register if it has the expected value."""

    key: str
    expected: int | None
    value: int

    def apply(self, state: SlowRegisters, at: Stamp) -> None:
        """Compare, and then write like ``Write``."""
        if state.values.get(self.key) != self.expected:
            raise CommandFailed(CAS_MISMATCH_ERROR)
        Write(self.key, self.value).apply(state, at)


@dataclass(frozen=True)
class Read(typed.Query[SlowRegisters, int | None]):
    """Read a register."""

    key: str

    def answer(self, state: SlowRegisters) -> int | None:
        """Return the value."""
        return state.values.get(self.key)


@dataclass(frozen=True)
class Scan(typed.Query[SlowRegisters, int | None]):
    """Read a register slowly. It is a class of its own because nodes schedule queries by class."""

    key: str

    def answer(self, state: SlowRegisters) -> int | None:
        """Return the value, and fail if a command changes it during the query."""
        value = state.values.get(self.key)
        for _ in range(SCAN_STEPS):
            _compute(1)
            if state.values.get(self.key) != value:
                raise CommandFailed(TORN_READ_ERROR)
        return value


def command_steps(value: int) -> int:
    """Return how many steps it takes to write a value."""
    checksum = zlib.crc32(b"%d" % value)
    return next((steps for one_in, steps in COMMAND_STEPS if checksum % one_in == 0), 0)


def _compute(steps: int) -> int:
    return sum(number * number for number in range(steps * STEP_ITERATIONS))


def machine() -> typed.Machine[SlowRegisters]:
    """Return the state machine."""
    return typed.Machine(SlowRegisters, Write, CompareAndSet, Read, Scan)


def _generate(rng: Random, view: View) -> GeneratedOperation:
    operation = generators.generate_register_op(rng, view)
    if operation.f == "read" and rng.random() < SCAN_RATE:
        return operation._replace(value=SLOW_READ)
    return operation


def _encode_request(f: str, key: str | None, value: Any) -> Request:
    assert key is not None
    if f == "read":
        return Request("query", typed.request_bytes((Scan if value == SLOW_READ else Read)(key)))
    command = Write(key, value) if f == "write" else CompareAndSet(key, *value)
    return Request("command", typed.request_bytes(command))


def _decode_reply(f: str, value: Any, response: bytes) -> Reply:
    try:
        result = decode_request_result(Read("") if f == "read" else Write("", 0), response)
    except Mismatch, ValueError:
        raise InvalidResponse(f"{f} returned {response!r}") from None
    return Reply(True, result if f == "read" else value)


def _decode_rejection(f: str, reason: str) -> Reply:
    if f == "cas" and reason == CAS_MISMATCH_ERROR:
        return Reply(False)
    if f == "read":
        raise InvalidResponse(f"a read failed: {reason}")
    return Reply(False, None, REJECTED_PREFIX + reason)


def _coverage_gaps(history: Sequence[Entry]) -> list[str]:
    arguments: dict[int | str, Any] = {}
    has_slow_read = has_slow_write = False
    for entry in history:
        if entry.type == "invoke":
            arguments[entry.process] = entry.value
        elif entry.type == "ok":
            has_slow_read |= arguments[entry.process] == SLOW_READ
            has_slow_write |= entry.f == "write" and command_steps(entry.value) > 0
    found = {"read": has_slow_read, "write": has_slow_write}
    return [f"no slow {f} completed" for f, is_found in found.items() if not is_found]


SLOW_WORKLOAD = Workload(
    name="slow",
    summary="like register, with slow commands and with slow reads that run in the background",
    model="cas-register",
    machine=f"{__name__}:machine",
    draw=_generate,
    request=_encode_request,
    reply=_decode_reply,
    refusal=_decode_rejection,
    observed=lambda f, value: f == "read" and value is not None,
    learn=next_register_value,
    final=("read", None),
    settled=was_done,
    lacking=_coverage_gaps,
    has_slow_commands=True,
)
