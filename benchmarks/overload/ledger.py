"""The typed state machine of the overload benchmark."""

import os
import time
from dataclasses import dataclass, field

from paxos import Stamp, typed

MIGRATION_S = 3.0


@dataclass
class Account:
    owner: str
    cents: int


@dataclass
class Ledger(typed.State):
    accounts: dict[int, Account] = field(default_factory=dict)
    attachment: bytes = b""
    writes: int = 0


@dataclass(frozen=True)
class SmallWrite(typed.Command[Ledger, None]):
    def apply(self, state: Ledger, at: Stamp) -> None:
        state.writes += 1


@dataclass(frozen=True)
class Attach(typed.Command[Ledger, None]):
    data: bytes

    def apply(self, state: Ledger, at: Stamp) -> None:
        state.attachment = self.data


@dataclass(frozen=True)
class OpenAccounts(typed.Command[Ledger, None]):
    first: int
    count: int

    def apply(self, state: Ledger, at: Stamp) -> None:
        for number in range(self.first, self.first + self.count):
            state.accounts[number] = Account(f"owner {number}", number * 7919 % 100_003)


@dataclass(frozen=True)
class Sleep(typed.Command[Ledger, None]):
    """Takes ``seconds`` on every replica, or only in the process ``pid``."""

    seconds: float
    pid: int | None = None

    def apply(self, state: Ledger, at: Stamp) -> None:
        if self.pid in (None, os.getpid()):
            time.sleep(self.seconds)


@dataclass(frozen=True)
class Total(typed.Query[Ledger, int]):
    def answer(self, state: Ledger) -> int:
        return sum(account.cents for account in state.accounts.values())


@dataclass(frozen=True)
class Statement(typed.Query[Ledger, int]):
    """Sorts and renders after its last access to the state. Returns the length of the text."""

    def answer(self, state: Ledger) -> int:
        rows = [(account.cents, account.owner) for account in state.accounts.values()]
        rows.sort()
        return len("\n".join(f"{owner:>20} {cents / 100:12,.2f}" for cents, owner in rows))


@dataclass(frozen=True)
class WriteCount(typed.Query[Ledger, int]):
    def answer(self, state: Ledger) -> int:
        return state.writes


@dataclass(frozen=True)
class TotalAfter(typed.Watch[Ledger, int]):
    """Scans on every poll, but responds only after a number of small writes."""

    writes: int

    def answer(self, state: Ledger) -> int | None:
        total = Total().answer(state)
        return total if state.writes >= self.writes else None


def _migrate(state: Ledger, at: Stamp) -> None:
    time.sleep(MIGRATION_S)


def machine(version: int = 1) -> typed.Machine[Ledger]:
    """Return the machine. Version 2 differs only in its slow migration."""
    return typed.Machine(
        Ledger,
        *(SmallWrite, Attach, OpenAccounts, Sleep, Total, Statement, WriteCount, TotalAfter),
        version=version,
        migrate=_migrate if version > 1 else None,
        check_determinism=False,  # the process ID affects only how long a command takes
    )
