"""A counter state machine and a configuration for executor tests."""

from __future__ import annotations

from collections.abc import Iterable

from paxos.core.config import Configuration, Governing
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.state_machine import Stamp

ACTIVE_CONFIGURATIONS = (Governing(1, Configuration(1, Quorums.majority([Voter(1, 1)]))),)


class Tally:
    """A counter whose snapshot is unaffected by later commands."""

    def __init__(self) -> None:
        self.total = 0

    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.total += int(command)
        return b"%d" % self.total

    def query(self, query: bytes) -> bytes:
        return b"%d" % self.total

    def snapshot(self) -> Iterable[bytes]:
        total = self.total
        return (b"%d" % digit for digit in [total] if total)

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.total = int(b"".join(chunks) or b"0")
