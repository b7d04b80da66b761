"""State machines with replaceable hooks, and an executor that hosts them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from paxos.core.consensus.value import Value
from paxos.core.errors import MachineIncompatible
from paxos.core.messages import OpenSession, Proved, Status, Submit
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import CommandFailed
from tests.core.serving.executor_helpers import ACTIVE_CONFIGURATIONS


class Custom(BaseException):
    pass


class Unprintable(Exception):
    def __str__(self) -> str:
        raise SystemExit


class UnprintableRejection(CommandFailed):
    def __str__(self) -> str:
        return self.reason  # never set


ERRORS = [
    ValueError,
    StopIteration,
    SystemExit,
    KeyboardInterrupt,
    GeneratorExit,
    asyncio.CancelledError,
    Custom,
    Unprintable,
    UnprintableRejection,
    MachineIncompatible,
]
each_error = pytest.mark.parametrize("error", ERRORS)


def raising(error: type[BaseException] | BaseException) -> Callable[..., Any]:
    def hook(*_: object) -> None:
        raise error

    return hook


def returning(value: object) -> Callable[..., Any]:
    return lambda *_: value


def machine_with(**methods: Callable[..., Any]) -> Any:
    required = {
        "apply": lambda self, command, at: command,
        "query": returning(b""),
        "snapshot": returning(()),
        "restore": returning(None),
    }
    return type("Machine", (), required | methods)()


class Replica:
    """An executor with one session, whose state machine has the given methods."""

    def __init__(self, **methods: Callable[..., Any]) -> None:
        self.machine = machine_with(**methods)
        self.batch: list[Any] = [Proved("ann"), OpenSession(1)]
        self.executor = Executor({"m": self.machine}, lambda *_: self.batch, 10, 100)
        self.noted: list[BaseException] = []
        self.executor.on_error = lambda _machine, _slot, error: self.noted.append(error)
        self.executor.apply(1, Value(1, b"x"))
        self.requests = 0

    def submit(self, *commands: bytes, to: str = "m") -> list[tuple[Status, bytes]]:
        self.batch = [Proved("ann"), Submit(1, self.requests + 1, 0, to, commands)]
        self.requests += len(commands)
        slot = self.executor.applied_through + 1
        applied = self.executor.apply(slot, Value(slot, b"x"))
        return [(each.status, each.data) for each in applied.results_for(1, "ann")]

    def chunks(self) -> list[bytes]:
        return [
            p.chunk
            for p in self.executor.snapshot(ACTIVE_CONFIGURATIONS).parts()
            if p.section == "m"
        ]
