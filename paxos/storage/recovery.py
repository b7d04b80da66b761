"""Crash recovery for the segment log: validation of batches and detection of corruption.

Recovery distinguishes a torn last batch, which is discarded, from corruption, which is reported. It
opens no files and requests one segment at a time, so it needs memory only for one segment and the
records. Invariant: a slot whose record is lost is *unknown*, never empty.

- The last valid header names the oldest retained segment. Older segments are ignored and may be
  absent. Any other missing segment is corruption.
- Every block of a segment is checked, up to the end offset recorded in the next segment's header.
- An invalid batch followed by a valid one is corruption, and its slots become unknown. The next
  valid header records the range of those slots. If several batches are lost, every slot up to that
  header's highest slot becomes unknown.
- An invalid last batch is torn only if it looks like an interrupted write: either its header sector
  is all zeros, or its header is valid and a sector marked as nonzero is all zeros. Any other
  invalid last batch is corruption that may have destroyed a promise. So is a log that ends before
  its end mark, because the mark names a batch only once that batch is durable, and a log that has
  lost its mark, because nothing then shows that its end is whole.
- Each run of the process starts by rewriting the previous run's last batch. If that copy is invalid
  but the original is valid, nothing is lost.
- An unknown slot is restored by a later record for it, either decided or accepted again.
- Unknown slots are not recorded anywhere: every start must find the same gap again. So the scan
  says which segments show a gap, and the log neither deletes nor truncates those too early.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from paxos.codec import ProtocolError
from paxos.core.ids import Slot, Voter
from paxos.storage.base import SLOT_UNBOUNDED, Identity, StorageError
from paxos.storage.batch_body import describe_unreadable
from paxos.storage.end_mark import END_MARK_NAME, EndMark
from paxos.storage.log_replay import LogContents
from paxos.storage.rollback_detection import BatchLocation, LocationHistory
from paxos.storage.segment_format import (
    BLOCK_BYTES,
    SECTOR_BYTES,
    ZERO_BLOCK,
    BatchHeader,
    SegmentHeader,
    UnsupportedFormat,
    batch_segment_id,
    decode_batch_header,
    decode_segment_header,
    is_zero,
    lost_sectors,
    owner_digest,
)


class Segment(NamedTuple):
    """A segment file whose contents are read on demand.

    Attributes:
        name: The file name.
        number: The segment number, parsed from the name.
        size: The file size in bytes.
        head: The first block, or less if the file is shorter.
        read: Returns the whole file.
    """

    name: str
    number: int
    size: int
    head: bytes
    read: Callable[[], bytes]


class Batch(NamedTuple):
    """A valid batch and its location. ``body`` is a view into the segment's bytes."""

    segment: str
    number: int
    offset: int
    header: BatchHeader
    body: memoryview


class InvalidBatch(NamedTuple):
    """A location where a valid batch was expected but not found.

    Attributes:
        segment: The file name.
        offset: The offset in the file.
        problem: A description of the problem.
        header: The batch header, if it is valid.
        torn: Whether an interrupted write explains the problem.
        blocks: The number of blocks up to the next valid data, or 0 if unknown.
    """

    segment: str
    offset: int
    problem: str
    header: BatchHeader | None
    torn: bool
    blocks: int = 0

    def __str__(self) -> str:
        return f"{self.segment}: offset {self.offset}: {self.problem}"


@dataclass(slots=True)
class SegmentScan:
    """The result of scanning one segment.

    Attributes:
        name: The file name.
        number: The segment number, parsed from the name.
        bytes: The file size.
        batches: The number of valid batches.
        first_sequence: The sequence number of the first valid batch, or 0.
        last_sequence: The sequence number of the last valid batch, or 0.
        highest: An upper bound on the slots in this segment and all earlier ones.
        peers: The peers that have a ``PeerLogRecord`` in this segment.
    """

    name: str
    number: int
    bytes: int
    batches: int = 0
    first_sequence: int = 0
    last_sequence: int = 0
    highest: Slot = SLOT_UNBOUNDED
    peers: set[Voter] = field(default_factory=set)


@dataclass(slots=True)
class LogScan:
    """The result of scanning a log.

    Attributes:
        contents: The records and the lost slots.
        segments: The retained segments, in order.
        gaps: The highest lost slot, by the number of the segment in which the loss begins. That
            segment may be missing. It must count as retained until that slot is compacted.
        obsolete_segments: Compacted segments that still exist and can be deleted.
        batches: The number of valid batches.
        last: The last valid batch, at the location of its latest copy. That copy may be corrupt.
        torn_after_gap: A torn batch whose header is the only evidence of a gap after ``last``.
        last_header: The header of the newest segment, if it is valid.
        torn: One line per discarded torn batch.
        findings: One line per corrupt location.
        is_tail_corrupt: Whether the last batch is corrupt rather than torn, so a promise may be
            lost.
        oldest_segment: Segments before this one may have been deleted.
        durable_oldest_segment: The same, according to a batch that is known to be durable. The last
            batch may be only in the page cache, and a power failure would then undo its compaction.
        compacted_through: The compaction point recorded in the last header.
        deleted_through: No record of a slot above this one has been deleted.
        history: The batch locations, for rollback detection. Empty if the log is corrupt.
        headers: The valid segment headers by number. Empty if the log is corrupt.
    """

    contents: LogContents
    segments: list[SegmentScan] = field(default_factory=list)
    gaps: dict[int, Slot] = field(default_factory=dict)
    obsolete_segments: list[Segment] = field(default_factory=list)
    batches: int = 0
    last: Batch | None = None
    torn_after_gap: Batch | None = None
    last_header: SegmentHeader | None = None
    torn: list[str] = field(default_factory=list)
    findings: list[str] = field(default_factory=list)
    is_tail_corrupt: bool = False
    oldest_segment: int = 1
    durable_oldest_segment: int = 1
    compacted_through: Slot = 0
    deleted_through: Slot = 0
    history: LocationHistory = field(default_factory=LocationHistory)
    headers: dict[int, SegmentHeader] = field(default_factory=dict)


def scan_log(
    segments: Sequence[Segment], identity: Identity, end_mark: EndMark, *, keep: bool = True
) -> LogScan:
    """Scan and validate every block of a log.

    Args:
        segments: All segments, sorted by number.
        identity: The log's owner.
        end_mark: The log's end mark, as read before the segments.
        keep: Whether to keep the records in memory.

    Raises:
        StorageError: The log is in the format of another version.
    """
    scan = LogScan(LogContents(identity.node, keep=keep))
    headers, corrupt_segments = _read_segment_headers(segments, owner_digest(identity))
    _read_compaction_point(segments, headers, scan)
    oldest = scan.oldest_segment
    scan.obsolete_segments = [segment for segment in segments if segment.number < oldest]
    chain = _BatchChainValidator(scan)
    expected = oldest
    for index, segment in enumerate(segments):
        header = headers[index]
        if segment.number < oldest:
            continue
        if segment.number != expected and not _replaces_missing_segment(segment, header, expected):
            scan.findings.append(f"{segment.name}: the previous segment is missing")
            chain.mark_segment_missing()
        expected = segment.number + 1
        next_header = headers[index + 1] if index + 1 < len(segments) else None
        is_last = index == len(segments) - 1
        chain.start_segment(segment)
        if segment.name in corrupt_segments and header is not None:
            if is_last and not chain.continues_chain(segment, header):
                header = headers[-1] = None
            else:
                problem = "the segment's header is corrupt"
                scan.findings.append(f"{segment.name}: offset 0: {problem}")
        if header is None:
            problem = "the segment's header is corrupt, or belongs to another log"
            chain.add_invalid_batch(InvalidBatch(segment.name, 0, problem, None, torn=False))
            continue
        end = _recorded_end_offset(segment, header, next_header)
        _add_segment(chain, segment, header, end, is_last)
        if is_last and segment.size != header.size:
            problem = (
                f"the file ends here instead of at {header.size}: it is truncated, or the next"
                " segment is missing"
            )
            chain.add_invalid_batch(
                InvalidBatch(segment.name, segment.size, problem, None, torn=False)
            )
    if headers:
        scan.last_header = headers[-1]
    chain.finish(end_mark.batch)
    if end_mark.is_corrupt or (
        end_mark.is_missing and any(each and each.has_end_mark for each in headers)
    ):
        state = "corrupt" if end_mark.is_corrupt else "missing"
        scan.findings.append(f"{END_MARK_NAME}: the file is {state}, so the log's end is unknown")
        chain.lose_tail(SLOT_UNBOUNDED)
    if not scan.findings:
        # A compacted segment may be corrupt. Its reconstructed header names no predecessor, so
        # the positions in earlier segments would look like those of another copy of the log.
        scan.headers = {
            segment.number: header
            for segment, header in zip(segments, headers, strict=True)
            if header is not None and segment.name not in corrupt_segments
        }
        scan.history = LocationHistory(
            segment_location(scan.headers[each.number], each.first_sequence, scan.headers)
            for each in scan.segments
            if each.first_sequence
        )
    return scan


def segment_location(
    header: SegmentHeader, first: int, older_headers: Mapping[int, SegmentHeader]
) -> BatchLocation:
    """Return the ``BatchLocation`` of a segment whose first batch has sequence number ``first``.

    Each run of the process starts by rewriting the previous run's last batch, so a segment's first
    batch may also have been stored in the previous segment. If that segment held no other batch,
    the batch may also have been stored in the segment before it, and so on.
    """
    previous_ids = {header.previous_id}
    previous = header
    while previous.previous_end_offset == BLOCK_BYTES:
        predecessor = older_headers.get(previous.previous_number)
        if predecessor is None:
            return BatchLocation(first, header.id, None)
        previous = predecessor
        previous_ids.add(previous.previous_id)
    return BatchLocation(first, header.id, frozenset(previous_ids))


def _read_segment_headers(
    segments: Sequence[Segment], owner: bytes
) -> tuple[list[SegmentHeader | None], set[str]]:
    """Return each segment's header, and the names of the files whose header is corrupt.

    A corrupt header is reconstructed from the next segment's reference to it. The newest segment
    has no successor, so its ID is taken from its first batch. This is done only if the newest
    segment has the same size as the previous one, because otherwise it may have been truncated. The
    caller checks that the newest segment continues the log.
    """
    headers: list[SegmentHeader | None] = []
    corrupt_segments: set[str] = set()
    for segment in segments:
        try:
            header = decode_segment_header(segment.head)
        except UnsupportedFormat as error:
            raise StorageError(f"{segment.name}: {error}") from None
        if header is None:
            corrupt_segments.add(segment.name)
        elif header.number != segment.number or header.owner != owner:
            header = None
        headers.append(header)
    if len(segments) > 1 and segments[-1].name in corrupt_segments:
        newest, previous = segments[-1], headers[-2]
        if previous is not None and previous.size == newest.size:
            headers[-1] = _reconstruct_header(newest, owner)
    for index, next_header in enumerate(headers[1:]):
        segment = segments[index]
        if (
            segment.name in corrupt_segments
            and next_header is not None
            and next_header.previous_number == segment.number
        ):
            headers[index] = SegmentHeader(
                segment.number, next_header.previous_id, segment.size, 0, b"", 0, owner
            )
    return headers, corrupt_segments


def _reconstruct_header(segment: Segment, owner: bytes) -> SegmentHeader | None:
    try:
        id_ = batch_segment_id(segment.read()[BLOCK_BYTES : BLOCK_BYTES + SECTOR_BYTES])
    except UnsupportedFormat as error:
        raise StorageError(f"{segment.name}, offset {BLOCK_BYTES}: {error}") from None
    if id_ is None:
        return None
    return SegmentHeader(segment.number, id_, segment.size, 0, b"", 0, owner)


def _read_compaction_point(
    segments: Sequence[Segment], headers: Sequence[SegmentHeader | None], scan: LogScan
) -> None:
    """Read the compaction point and oldest segment from the last valid batch header."""
    for index in range(len(segments) - 1, -1, -1):
        segment, header = segments[index], headers[index]
        if header is None:
            continue
        next_header = headers[index + 1] if index + 1 < len(segments) else None
        last: BatchHeader | None = None
        for item in _scan_segment(
            segment, header, _recorded_end_offset(segment, header, next_header)
        ):
            if isinstance(item, Batch) or not item.torn:
                last = item.header or last
        if last is not None:
            scan.oldest_segment = min(last.oldest_segment, segment.number)
            scan.compacted_through = last.compacted_through
            return


def _add_segment(
    chain: _BatchChainValidator,
    segment: Segment,
    header: SegmentHeader,
    end: int | None,
    is_last: bool,
) -> None:
    if end is None and not is_last and segment.size <= BLOCK_BYTES and chain.has_started:
        # The next segment repeats this one's only batch, but cannot record that. If this segment
        # had more batches, their numbers are missing from the chain.
        return
    for item in _scan_segment(segment, header, end):
        if isinstance(item, Batch):
            chain.add_batch(item)
        else:
            # The first batch cannot be torn: a segment is published only once it is durable.
            torn = item.torn and item.offset != BLOCK_BYTES
            chain.add_invalid_batch(item._replace(torn=torn))


def _replaces_missing_segment(segment: Segment, header: SegmentHeader | None, missing: int) -> bool:
    """Return whether a segment starts with the only batch of a missing predecessor.

    The predecessor can go missing if a directory fsync failed, so that its file name never became
    durable. The next run of the process still finds the predecessor, and rewrites its only batch to
    a new segment. A later power loss can then remove the predecessor's file.
    """
    if header is None or segment.number != missing + 1 or missing == 1:
        return False
    return header.previous_number == missing and header.previous_end_offset == BLOCK_BYTES


def _recorded_end_offset(
    segment: Segment, header: SegmentHeader, next_header: SegmentHeader | None
) -> int | None:
    """Return the segment's end offset as recorded by the next segment, if there is one."""
    if next_header is None or next_header.previous_number != segment.number:
        return None
    return next_header.previous_end_offset if next_header.previous_id == header.id else None


def _scan_segment(
    segment: Segment, header: SegmentHeader, end: int | None
) -> Iterator[Batch | InvalidBatch]:
    """Yield the valid batches and invalid locations of a segment, up to its end."""
    data = segment.read()
    # Every segment has at least one batch.
    stop = max(_used_bytes(data), BLOCK_BYTES + 1) if end is None else end
    view = memoryview(data)[:end]
    offset = BLOCK_BYTES
    while offset < stop:
        sector = bytes(view[offset : offset + SECTOR_BYTES])
        batch = _parse_batch_header(sector, header.id, segment.name, offset)
        if batch is None:
            is_zeroed = is_zero(sector)
            problem = (
                "the batch's header is missing" if is_zeroed else "the batch's header is corrupt"
            )
            known = _find_next_header(view, offset + BLOCK_BYTES, header.id, segment.name) or end
            blocks = 0 if known is None else -(-(known - offset) // BLOCK_BYTES)
            yield InvalidBatch(segment.name, offset, problem, None, is_zeroed, blocks)
            offset = stop if known is None else known
            continue
        body = view[offset + SECTOR_BYTES : offset + SECTOR_BYTES + batch.length]
        if batch.matches(body):
            yield Batch(segment.name, segment.number, offset, batch, body)
        else:
            lost = lost_sectors(batch, bytes(body).ljust(batch.length, b"\0"))
            problem = (
                f"sector {lost[0]} of the batch is missing" if lost else "the batch is corrupt"
            )
            yield InvalidBatch(segment.name, offset, problem, batch, torn=bool(lost))
        offset += batch.span


def _used_bytes(data: bytes) -> int:
    """Return the offset where a segment's trailing zeros start, give or take one block."""
    end = len(data)
    while end and data.endswith(ZERO_BLOCK[: min(end, BLOCK_BYTES)], 0, end):
        end -= min(end, BLOCK_BYTES)
    return end


def _parse_batch_header(
    sector: bytes, segment_id: bytes, name: str, offset: int
) -> BatchHeader | None:
    try:
        return decode_batch_header(sector, segment_id)
    except UnsupportedFormat as error:
        raise StorageError(f"{name}: offset {offset}: {error}") from None


def _find_next_header(view: memoryview, start: int, segment_id: bytes, name: str) -> int | None:
    """Return the offset of the next valid batch header, or None if the file has no more."""
    for offset in range(start, len(view), BLOCK_BYTES):
        sector = bytes(view[offset : offset + SECTOR_BYTES])
        if _parse_batch_header(sector, segment_id, name, offset) is not None:
            return offset
    return None


class _BatchChainValidator:
    """Follows the chain of batch sequence numbers and checksums, and records every break."""

    def __init__(self, scan: LogScan) -> None:
        self._result = scan
        # The sequence number after the last valid header, even if its body is invalid. None until
        # the first header of a compacted log is found.
        self._next_sequence = 1 if scan.oldest_segment == 1 else None
        self._is_start_missing = False  # whether the oldest retained segment is missing
        self._checksum = 0  # of the last valid header
        self._header_segment = scan.oldest_segment  # the segment that has the last valid header
        self._has_gap_after_last = False  # whether batches are lost after the last valid one
        # Problems since the last valid header, including its body.
        self._invalid_batches: list[InvalidBatch] = []
        # Their highest slot comes from the next header.
        self._segments_missing_max_slot: list[SegmentScan] = []
        # Compaction point when the oldest segment was set.
        self._min_compacted_slot = SLOT_UNBOUNDED

    @property
    def has_started(self) -> bool:
        """Whether the number of the next batch is known."""
        return self._next_sequence is not None

    def start_segment(self, segment: Segment) -> None:
        """Start processing the next segment."""
        segment_scan = SegmentScan(segment.name, segment.number, segment.size)
        self._result.segments.append(segment_scan)
        self._segments_missing_max_slot.append(segment_scan)

    def mark_segment_missing(self) -> None:
        """Note that a segment is missing."""
        self._is_start_missing = True

    def continues_chain(self, segment: Segment, header: SegmentHeader) -> bool:
        """Return whether a segment's first batch continues the chain."""
        first = next(_scan_segment(segment, header, None))
        if not isinstance(first, Batch):
            return False
        is_next_batch = (
            first.header.sequence == self._next_sequence
            and first.header.previous_checksum == self._checksum
        )
        return is_next_batch or self._is_rewrite(first.header, first.offset)

    def _is_rewrite(self, header: BatchHeader, offset: int) -> bool:
        """Return whether this batch is a new run's copy of the previous batch."""
        last = self._result.last
        if last is None or offset != BLOCK_BYTES:
            return False
        previous = last.header
        return (header.sequence, header.length, header.body_checksum, header.previous_checksum) == (
            previous.sequence,
            previous.length,
            previous.body_checksum,
            previous.previous_checksum,
        )

    def add_batch(self, batch: Batch) -> None:
        """Process the next valid batch."""
        scan = self._result
        if self._is_rewrite(batch.header, batch.offset):
            self._add_rewrite(batch)
            return
        if not self._accept_header(batch.header, batch.segment, batch.offset):
            return
        segment_scan = scan.segments[-1]
        try:
            segment_scan.peers |= scan.contents.add_batch(batch.header, batch.body)
        except ProtocolError as error:
            reason = describe_unreadable(error)
            raise StorageError(f"{batch.segment}: offset {batch.offset}: {reason}") from None
        scan.batches += 1
        if scan.last is not None:  # a batch is written only once the previous one is durable
            scan.durable_oldest_segment = scan.last.header.oldest_segment
        scan.last = batch
        self._has_gap_after_last = False
        segment_scan.batches += 1
        segment_scan.first_sequence = segment_scan.first_sequence or batch.header.sequence
        segment_scan.last_sequence = batch.header.sequence

    def _add_rewrite(self, batch: Batch) -> None:
        # Earlier problems are irrelevant: they are in the abandoned tail of the previous segment,
        # where the original of this batch was stored.
        self._invalid_batches.clear()
        self._next_sequence = batch.header.sequence + 1
        self._checksum = batch.header.checksum
        self._result.last = batch
        self._header_segment = batch.number
        segment_scan = self._result.segments[-1]
        segment_scan.first_sequence = segment_scan.last_sequence = batch.header.sequence

    def add_invalid_batch(self, invalid: InvalidBatch) -> None:
        """Process a location where a valid batch was expected."""
        last, segment_scan = self._result.last, self._result.segments[-1]
        if (
            last is not None
            and invalid.header is not None
            and self._is_rewrite(invalid.header, invalid.offset)
        ):
            self._result.findings.append(str(invalid))
            self._add_rewrite(
                Batch(
                    segment_scan.name,
                    segment_scan.number,
                    invalid.offset,
                    invalid.header,
                    last.body,
                )
            )
            return
        if invalid.header is not None and not self._accept_header(
            invalid.header, invalid.segment, invalid.offset
        ):
            return
        self._invalid_batches.append(invalid)
        segment_scan.highest = SLOT_UNBOUNDED if invalid.header is None else invalid.header.highest
        if invalid.header is None and segment_scan not in self._segments_missing_max_slot:
            self._segments_missing_max_slot.append(segment_scan)

    def finish(self, durable: int) -> None:
        """Finish the scan, and classify an invalid end of the log as torn or corrupt.

        Args:
            durable: The number of a batch that is known to have been durable, or 0.
        """
        invalid, scan = self._invalid_batches, self._result
        header = invalid[-1].header if invalid else None
        is_torn = len(invalid) == 1 and invalid[0].torn
        # The last batch that the log accounts for, even if only by its header.
        end = (self._next_sequence or 1) - 1
        if durable > end or (is_torn and header is not None and durable == end):
            problem = f"the end of the log is missing, although batch {durable} was durable"
            scan.findings += [*map(str, invalid), f"{END_MARK_NAME}: {problem}"]
            self.lose_tail(SLOT_UNBOUNDED)
        elif invalid and not is_torn:
            scan.findings += map(str, invalid)
            # The lost batch cannot contain a slot above its header's highest slot.
            self.lose_tail(SLOT_UNBOUNDED if header is None else header.highest)
        elif self._has_gap_after_last and header is not None:
            newest = scan.segments[-1]
            scan.torn_after_gap = Batch(
                newest.name, newest.number, invalid[0].offset, header, memoryview(b"")
            )
        elif self._has_gap_after_last or (
            scan.last is not None and scan.last.number != scan.segments[-1].number
        ):
            # The newest data does not continue the log. That finding is already recorded.
            self.lose_tail(SLOT_UNBOUNDED)
        if is_torn and not scan.is_tail_corrupt:
            scan.torn.append(f"{invalid[0]}: torn write, discarded")
        # A segment's first batch may be a new copy of a durable one, which compacts more.
        if (last := scan.last) and last.header.sequence <= durable and last.offset > BLOCK_BYTES:
            scan.durable_oldest_segment = last.header.oldest_segment
        if scan.oldest_segment > 1:
            scan.deleted_through = min(self._min_compacted_slot, scan.compacted_through)

    def lose_tail(self, highest_slot: Slot) -> None:
        """Record that the last batches may be lost, with any slot up to ``highest_slot``."""
        self._result.is_tail_corrupt = True
        self._result.contents.mark_slots_lost(1, highest_slot)

    def _accept_header(self, header: BatchHeader, segment: str, offset: int) -> bool:
        """Record any gap before a valid header. Return False if the header must be ignored."""
        scan = self._result
        location = f"{segment}: offset {offset}"
        if self._next_sequence is None:
            self._start_chain(header)
        else:
            missing = header.sequence - self._next_sequence
            if missing < 0:
                scan.findings.append(f"{location}: batch {header.sequence} is a duplicate")
                self._record_gap(header, 1, header.highest)
                return False
            self._check_gap(header, missing, location)
        scan.findings += map(str, self._invalid_batches)
        self._invalid_batches.clear()
        for segment_scan in self._segments_missing_max_slot:
            segment_scan.highest = header.highest
        self._segments_missing_max_slot.clear()
        scan.segments[-1].highest = header.highest
        if header.oldest_segment == scan.oldest_segment:
            self._min_compacted_slot = min(self._min_compacted_slot, header.compacted_through)
        self._next_sequence = header.sequence + 1
        self._checksum = header.checksum
        self._header_segment = scan.segments[-1].number
        return True

    def _start_chain(self, header: BatchHeader) -> None:
        """Process the first valid header of a compacted log, whose sequence number is arbitrary."""
        self._result.contents.add_header_ballots(header)
        invalid = self._invalid_batches
        if len(invalid) == 1 and invalid[0].blocks == 1 and not self._is_start_missing:
            self._record_gap(header, header.previous_lowest, header.previous_highest)
        elif invalid or self._is_start_missing:
            self._record_gap(header, 1, header.highest)

    def _check_gap(self, header: BatchHeader, missing: int, location: str) -> None:
        scan = self._result
        lost = missing + sum(invalid.header is not None for invalid in self._invalid_batches)
        is_chain_broken = missing == 0 and header.previous_checksum != self._checksum
        # One lost batch cannot explain two invalid locations, as a misdirected write leaves them.
        if lost == 1 and len(self._invalid_batches) <= 1 and not is_chain_broken:
            self._record_gap(header, header.previous_lowest, header.previous_highest)
        elif lost or is_chain_broken:
            self._record_gap(header, 1, header.highest)
        if missing and not self._invalid_batches:
            scan.findings.append(f"{location}: {missing} batches are missing before this one")
        if is_chain_broken:
            scan.findings.append(
                f"{location}: the checksum chain from the previous batch is broken"
            )

    def _record_gap(self, header: BatchHeader, lowest_slot: Slot, highest_slot: Slot) -> None:
        scan, number = self._result, self._header_segment
        scan.contents.add_header_ballots(header)
        scan.contents.mark_slots_lost(lowest_slot, highest_slot)
        scan.gaps[number] = max(scan.gaps.get(number, 0), highest_slot)
        self._has_gap_after_last = True
