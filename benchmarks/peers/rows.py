"""The typed state machine of ``benchmarks.large_state``."""

from __future__ import annotations

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass(frozen=True)
class Row:
    """One entry."""

    count: int
    note: str


@dataclass
class Rows(typed.State):
    """All entries."""

    rows: dict[str, Row] = field(default_factory=dict)


@dataclass(frozen=True)
class Put(typed.Command[Rows, int]):
    """Write an entry."""

    key: str
    note: str

    def apply(self, state: Rows, at: paxos.Stamp) -> int:
        """Return the version in force."""
        state.rows[self.key] = Row(1, self.note)
        return at.version


def version_1() -> typed.Machine[Rows]:
    """Return the machine that the cluster starts with."""
    return typed.Machine(Rows, Put)


def version_2() -> typed.Machine[Rows]:
    """Return its successor, which needs no migration."""
    return typed.Machine(Rows, Put, version=2)
