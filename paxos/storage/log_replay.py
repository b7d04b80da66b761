"""An accumulator for the records and lost slot ranges found while reading a log.

Invariant: a slot whose record is lost is *unknown*, never empty. It stays unknown until a later
record or a snapshot supplies its value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    IssuedRecord,
    PeerLogRecord,
    PromisedRecord,
    Record,
)
from paxos.core.ids import NodeId, Slot, Voter
from paxos.storage.batch_body import read_records
from paxos.storage.segment_format import FLAG_CONTINUATION, BatchHeader


class LogContents:
    """The records of a log, collected in order as its batches are read.

    Args:
        node: The node that owns the log.
        keep: Whether to keep the records. If False, even a long log needs little memory.

    Attributes:
        records: The records of all valid batches so far. Ballots that a header preserves from lost
            or compacted batches are included as records.
    """

    __slots__ = (
        "_keep_records",
        "_lost_ranges",
        "_node",
        "_partial_record",
        "_slots_after_loss",
        "records",
    )

    def __init__(self, node: NodeId, *, keep: bool = True) -> None:
        self.records: list[Record] = []
        self._node = node
        self._keep_records = keep
        self._partial_record = b""  # start of a record that continues in the next batch
        # For each loss: the length of _slots_after_loss at that point, and the lowest and highest
        # lost slot.
        self._lost_ranges: list[tuple[int, Slot, Slot]] = []
        self._slots_after_loss: list[Slot] = []  # slots accepted or decided after the first loss

    def add_batch(self, header: BatchHeader, body: memoryview) -> set[Voter]:
        """Add the next valid batch.

        Returns:
            The peers that have a ``PeerLogRecord`` in the batch.

        Raises:
            ProtocolError: A record cannot be decoded.
        """
        if header.flags & FLAG_CONTINUATION:
            if not self._partial_record:
                return set()  # the record's start is lost, so its slot is already unknown
            records, self._partial_record = read_records(self._partial_record + body)
        else:
            records, self._partial_record = read_records(body)
        if self._keep_records:
            self.records += records
        if self._lost_ranges:
            self._slots_after_loss += [
                record.slot
                for record in records
                if isinstance(record, AcceptedRecord | DecidedRecord)
            ]
        return {record.peer for record in records if type(record) is PeerLogRecord}

    def mark_slots_lost(self, lowest_slot: Slot, highest_slot: Slot) -> None:
        """Note that records for this slot range were lost at the current position."""
        self._lost_ranges.append((len(self._slots_after_loss), lowest_slot, highest_slot))
        self._partial_record = b""

    def add_header_ballots(self, header: BatchHeader) -> None:
        """Add the promised and issued ballots from a batch header as records."""
        if header.promised > BALLOT_ZERO:
            self.records.append(PromisedRecord(header.promised))
        if header.issued_round:
            self.records.append(IssuedRecord(Ballot(header.issued_round, self._node)))

    def unknown_ranges(self, compacted_slot: Slot) -> tuple[tuple[Slot, Slot], ...]:
        """Return the ranges of lost slots that no later record or snapshot has restored.

        Args:
            compacted_slot: Slots at or below this one are decided and may have been compacted.
        """
        parts = [
            part
            for position, lowest_slot, highest_slot in self._lost_ranges
            for part in _unrestored_ranges(
                self._slots_after_loss[position:],
                max(lowest_slot, compacted_slot + 1),
                highest_slot,
            )
        ]
        return _merge_ranges(parts)


def _unrestored_ranges(
    restored: Sequence[Slot], lowest_slot: Slot, highest_slot: Slot
) -> Iterator[tuple[Slot, Slot]]:
    """Yield the parts of a range that no record after the loss restores."""
    if not highest_slot:
        return
    for slot in sorted({slot for slot in restored if lowest_slot <= slot <= highest_slot}):
        if lowest_slot < slot:
            yield lowest_slot, slot - 1
        lowest_slot = slot + 1
    if lowest_slot <= highest_slot:
        yield lowest_slot, highest_slot


def _merge_ranges(ranges: Sequence[tuple[Slot, Slot]]) -> tuple[tuple[Slot, Slot], ...]:
    merged: list[tuple[Slot, Slot]] = []
    for lowest_slot, highest in sorted(ranges):
        if merged and lowest_slot <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(merged[-1][1], highest))
        else:
            merged.append((lowest_slot, highest))
    return tuple(merged)
