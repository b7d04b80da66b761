"""A state machine and a task that cost little, so that the link decides the time."""

from __future__ import annotations

import time
from dataclasses import dataclass

import paxos
from paxos import typed
from paxos.tasks import task

TASK_MS = 30


@dataclass
class Meter(typed.State):
    """The number of readings."""

    count: int = 0


@dataclass(frozen=True)
class Record(typed.Command[Meter, None]):
    """A reading."""

    note: str

    def apply(self, meter: Meter, at: paxos.Stamp) -> None:
        """Count it."""
        meter.count += 1


def machine() -> typed.Machine[Meter]:
    """Return a new state machine."""
    return typed.Machine(Meter, Record)


@task
def pause() -> None:
    """Take less time than a long round trip."""
    time.sleep(TASK_MS / 1000)
