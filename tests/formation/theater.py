"""A state machine with a command that its node cannot finish, in the way that ``FAULT`` selects."""

import os
import signal
import threading
from dataclasses import dataclass, field

import paxos
from paxos import typed

TOO_MANY = 2**62


def allocate(seats: int) -> None:
    if seats < TOO_MANY:
        return
    match os.environ["FAULT"]:
        case "memory":
            _ = [None] * seats
        case "hang":
            threading.Event().wait()
        case "killed":  # as by the kernel, so the node can report nothing
            signal.raise_signal(signal.SIGKILL)
        case "rejected":  # the corrected code
            raise paxos.CommandFailed("too many seats")


@dataclass
class Theater(typed.State):
    shows: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class AddShow(typed.Command[Theater, list[int]]):
    seats: int

    def apply(self, state: Theater, at: paxos.Stamp) -> list[int]:
        allocate(self.seats)
        state.shows.append(self.seats)
        return list(state.shows)


def machine() -> typed.Machine[Theater]:
    return typed.Machine(Theater, AddShow, check_determinism=False)
