"""The record of everything that one log has ever synced, against which each start is checked.

No start replaces this expectation. A log that reports a loss at its first start, and has forgotten
it at the second, therefore fails the check.
"""

from __future__ import annotations

from collections.abc import Iterable

from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    IssuedRecord,
    PromisedRecord,
    Record,
    Recovered,
)
from paxos.core.ids import Slot


class SyncedVotes:
    """The promises and votes of one node, in all of its lives.

    Attributes:
        promised: The highest ballot that it has promised or voted at.
        issued: The highest ballot that it has issued.
        ballots: The highest ballot of its votes in each slot. Zero if it only learned the value.
    """

    def __init__(self) -> None:
        self.promised = self.issued = BALLOT_ZERO
        self.ballots: dict[Slot, Ballot] = {}

    def add(self, records: Iterable[Record]) -> None:
        """Remember records that a sync or a start has called durable."""
        for record in records:
            if isinstance(record, IssuedRecord):
                self.issued = max(self.issued, record.ballot)
            elif isinstance(record, PromisedRecord | AcceptedRecord):
                self.promised = max(self.promised, record.ballot)
            if isinstance(record, AcceptedRecord | DecidedRecord):
                ballot = record.ballot if isinstance(record, AcceptedRecord) else BALLOT_ZERO
                self.ballots[record.slot] = max(ballot, self.ballots.get(record.slot, ballot))

    def find_loss(self, state: Recovered) -> str:
        """Describe what a node that starts with this state has forgotten, or return "".

        Every vote must be held, compacted or reported as unknown.
        """
        if state.promised < self.promised:
            return f"forgot its promise of ballot {self.promised}"
        if state.issued < self.issued:
            return f"forgot that it issued ballot {self.issued}"
        for slot, ballot in self.ballots.items():
            entry = state.held.get(slot)
            if not (
                slot <= state.compacted_through
                or (entry is not None and (entry.decided or entry.ballot >= ballot))
                or any(first <= slot <= last for first, last in state.unknown)
            ):
                return f"forgot its vote {ballot} in slot {slot}"
        return ""
