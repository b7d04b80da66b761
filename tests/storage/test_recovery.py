"""Log recovery after torn writes and each kind of corruption."""

from __future__ import annotations

import zlib
from dataclasses import replace
from itertools import chain, combinations
from pathlib import Path

import pytest

from paxos.codec import ProtocolError
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    IssuedRecord,
    PromisedRecord,
    Record,
    WatermarkRecord,
    replay,
)
from paxos.core.consensus.value import Value
from paxos.storage.base import (
    SLOT_UNBOUNDED,
    Damage,
    DataDamaged,
    Identity,
    Loaded,
    StorageError,
)
from paxos.storage.batch_body import frame_record, read_records
from paxos.storage.end_mark import END_MARK_NAME
from paxos.storage.segment_format import (
    BLOCK_BYTES,
    SECTOR_BYTES,
    decode_batch_header,
    decode_segment_header,
    encode_batch_header,
    encode_segment_header,
)
from paxos.storage.segments import create, open_segments
from paxos.testing.disk import Crashed, ModelDisk

IDENTITY = Identity("c0ffee", 3, 99)
DIRECTORY = Path("/data")
LAST = DIRECTORY / "segment-0000000002.log"
FIRST = DIRECTORY / "segment-0000000001.log"


BALLOT = Ballot(2, 1)


def accepted(slot: int, size: int = 100, ballot: Ballot = BALLOT) -> AcceptedRecord:
    return AcceptedRecord(ballot, slot, Value(slot, bytes([slot % 255 + 1]) * size))


def write(disk: ModelDisk, *batches: list[Record], segment_bytes: int = 16 * BLOCK_BYTES) -> None:
    """Start, write the batches, one block each, and be killed."""
    storage = open_segments(DIRECTORY, IDENTITY, segment_bytes=segment_bytes, disk=disk)
    storage.load()
    for batch in batches:
        storage.append(batch)
        storage.sync()
    disk.kill()


def log(*batches: list[Record], segment_bytes: int = 16 * BLOCK_BYTES) -> ModelDisk:
    """Return a disk with a log of two segments; ``at(i)`` is where ``batches[i]`` begins."""
    disk = ModelDisk()
    create(DIRECTORY, IDENTITY, disk=disk)
    write(disk, *batches, segment_bytes=segment_bytes)
    return disk


def interrupted_log(*batches: list[Record]) -> ModelDisk:
    """Like ``log``, but the process dies in the last write, so that the batch may be torn."""
    disk = log(*batches[:-1])
    end_mark = disk.read(DIRECTORY / END_MARK_NAME)
    disk = log(*batches)
    disk.overwrite(DIRECTORY / END_MARK_NAME, 0, end_mark)
    return disk


def at(index: int) -> int:
    return BLOCK_BYTES * (2 + index)  # behind the segment's header and batch 1


def load(disk: ModelDisk) -> Loaded:
    """Load the log in a new process, which is then killed."""
    loaded = open_segments(DIRECTORY, segment_bytes=16 * BLOCK_BYTES, disk=disk).load()
    disk.kill()
    return loaded


def corruption_report(disk: ModelDisk) -> Damage:
    found = load(disk).damage
    assert found is not None
    assert found.findings
    return found


def zero(disk: ModelDisk, path: Path, offset: int, size: int = SECTOR_BYTES) -> None:
    disk.overwrite(path, offset, bytes(size))


THREE: tuple[list[Record], ...] = ([accepted(1)], [accepted(2), accepted(3)], [accepted(4)])


# --- the last batch: torn or corrupt --------------------------------------------------------------


LAST_BATCH: list[Record] = [accepted(9, 700), accepted(10, 0), accepted(11, 900)]
SECTORS = range(5)  # the header's, and four of the body
LOSSES = [lost for size in range(6) for lost in combinations(SECTORS, size)]


@pytest.mark.parametrize("lost", LOSSES, ids=str)
def test_torn_last_batch_is_discarded_and_earlier_batches_are_kept(
    lost: tuple[int, ...],
) -> None:
    disk = interrupted_log(*THREE, LAST_BATCH)
    for sector in lost:
        zero(disk, LAST, at(3) + sector * SECTOR_BYTES)
    loaded = load(disk)
    kept = list(chain(*THREE, [] if lost else LAST_BATCH))
    assert loaded == Loaded(kept, None)
    assert load(disk) == Loaded(kept, None)


def test_last_batch_with_all_zero_sectors_is_not_mistaken_for_torn() -> None:
    zeros: list[Record] = [AcceptedRecord(Ballot(2, 1), 9, Value(1, b"x" + bytes(2100) + b"y"))]
    disk = log(*THREE, zeros)
    for sector in (2, 3):  # all zero as written: nothing is lost with them
        zero(disk, LAST, at(3) + sector * SECTOR_BYTES)
    assert load(disk) == Loaded([*chain(*THREE), *zeros], None)


def test_torn_last_batch_is_reported() -> None:
    disk = interrupted_log(*THREE, LAST_BATCH)
    zero(disk, LAST, at(3) + 2 * SECTOR_BYTES)
    storage = open_segments(DIRECTORY, disk=disk, segment_bytes=16 * BLOCK_BYTES)
    storage.load()
    (line,) = storage.torn
    assert line == (
        f"{LAST.name}: offset {at(3)}: sector 1 of the batch is missing: torn write, discarded"
    )


@pytest.mark.parametrize("offset", range(0, SECTOR_BYTES, 3))
def test_bit_flip_in_the_last_batch_header_means_a_possibly_lost_promise(offset: int) -> None:
    disk = log(*THREE, LAST_BATCH)
    disk.flip(LAST, at(3) + offset, offset % 8)
    found = corruption_report(disk)
    assert found.hides_promise
    assert found.unknown == ((1, SLOT_UNBOUNDED),)
    assert f"{LAST.name}: offset {at(3)}" in found.findings[0]


@pytest.mark.parametrize("offset", range(SECTOR_BYTES, SECTOR_BYTES + 1600, 61))
def test_bit_flip_in_the_last_batch_body_means_a_possibly_lost_promise(offset: int) -> None:
    disk = log(*THREE, LAST_BATCH)
    disk.flip(LAST, at(3) + offset, offset % 8)
    found = corruption_report(disk)
    assert found.hides_promise
    assert found.unknown == ((1, 11),)


def test_lost_sectors_in_an_earlier_batch_are_corruption_not_a_torn_write() -> None:
    for sector in (0, 1):
        disk = log(*THREE)
        zero(disk, LAST, at(1) + sector * SECTOR_BYTES)
        assert corruption_report(disk).unknown == ((2, 3),)


def test_two_bad_batches_at_the_end_are_corruption_not_a_torn_write() -> None:
    disk = interrupted_log(*THREE, LAST_BATCH)
    zero(disk, LAST, at(3))
    disk.flip(LAST, at(2) + SECTOR_BYTES)
    found = corruption_report(disk)
    assert found.hides_promise
    assert len(found.findings) == 2


@pytest.mark.parametrize("corrupt", [20, SECTOR_BYTES], ids=["header", "body"])
def test_corrupt_batch_before_a_torn_one_stays_unknown_until_it_is_repaired(corrupt: int) -> None:
    disk = interrupted_log(*THREE, LAST_BATCH)
    zero(disk, LAST, at(3) + SECTOR_BYTES)
    disk.flip(LAST, at(2) + corrupt)
    for _ in range(3):
        found = corruption_report(disk)
        assert (found.unknown, found.hides_promise) == (((4, 4),), False)
    write(disk, [accepted(4)])
    assert corruption_report(disk).unknown == ()


@pytest.mark.parametrize("lost", LOSSES[1:], ids=str)
def test_zeroed_sectors_of_a_batch_that_was_durable_are_not_a_torn_write(
    lost: tuple[int, ...],
) -> None:
    disk = log(*THREE, LAST_BATCH)
    for sector in lost:
        zero(disk, LAST, at(3) + sector * SECTOR_BYTES)
    for _ in range(2):
        found = corruption_report(disk)
        assert found.hides_promise
        assert found.unknown == ((1, SLOT_UNBOUNDED),)
        assert "batch 5 was durable" in found.findings[-1]


def test_bad_first_batch_of_a_segment_is_corruption_not_a_torn_write() -> None:
    disk = log()
    zero(disk, LAST, BLOCK_BYTES)
    zero(disk, FIRST, BLOCK_BYTES)
    with pytest.raises(DataDamaged, match="no valid batch"):
        load(disk)
    disk = log(*THREE)
    write(disk)
    newest = DIRECTORY / "segment-0000000003.log"
    for size in (SECTOR_BYTES, BLOCK_BYTES):
        zero(disk, newest, BLOCK_BYTES, size)
        assert corruption_report(disk).hides_promise


def test_truncated_segment_is_corruption() -> None:
    disk = log(*THREE)
    disk.truncate(LAST, at(2))
    found = corruption_report(disk)
    assert found.hides_promise
    assert "ends here" in found.findings[0]


def test_log_with_a_corrupt_tail_rejects_writes_and_stays_corrupt() -> None:
    disk = log(*THREE, LAST_BATCH)
    disk.flip(LAST, at(3) + SECTOR_BYTES)
    first = corruption_report(disk)
    storage = open_segments(DIRECTORY, disk=disk, segment_bytes=16 * BLOCK_BYTES)
    storage.load()
    with pytest.raises(DataDamaged, match="never vote again"):
        storage.append([accepted(12)])
    with pytest.raises(DataDamaged, match="never vote again"):
        storage.sync()
    assert storage.room_bytes == 0
    disk.kill()
    assert corruption_report(disk) == first


# --- corruption in the middle ---------------------------------------------------------------------


@pytest.mark.parametrize(
    "offset", [*range(0, SECTOR_BYTES, 7), *range(SECTOR_BYTES, SECTOR_BYTES + 200, 13)]
)
def test_bit_flip_in_an_earlier_batch_affects_only_its_slots(offset: int) -> None:
    disk = log(*THREE)
    disk.flip(LAST, at(1) + offset, offset % 8)
    loaded = load(disk)
    assert loaded.damage is not None
    assert loaded.damage.unknown == ((2, 3),)
    assert not loaded.damage.hides_promise
    assert sorted(replay(loaded.records).held) == [1, 4]


def test_promise_in_a_corrupt_batch_is_recovered_from_the_next_header() -> None:
    disk = log(
        [PromisedRecord(Ballot(7, 2)), IssuedRecord(Ballot(6, 3))],
        [PromisedRecord(Ballot(8, 1)), IssuedRecord(Ballot(9, 3))],
        [WatermarkRecord(Ballot(2, 1), 0)],
    )
    disk.flip(LAST, at(1) + SECTOR_BYTES)
    loaded = load(disk)
    recovered = replay(loaded.records)
    assert recovered.promised == Ballot(8, 1)
    assert recovered.issued == Ballot(9, 3)
    assert loaded.damage is not None
    assert loaded.damage.unknown == ()


def test_consecutive_corrupt_headers_affect_all_slots_not_written_later() -> None:
    disk = log([accepted(1)], [accepted(8)], [accepted(3)], [accepted(5)])
    disk.flip(LAST, at(1))
    disk.flip(LAST, at(2))
    # Slot 5 follows the loss. Slot 1 might have been accepted again in the lost batches.
    assert corruption_report(disk).unknown == ((1, 4), (6, 8))


def test_consecutive_corrupt_bodies_affect_only_their_slots() -> None:
    disk = log([accepted(1)], [accepted(8)], [accepted(3)], [accepted(5)])
    disk.flip(LAST, at(1) + SECTOR_BYTES)
    disk.flip(LAST, at(2) + SECTOR_BYTES)
    assert corruption_report(disk).unknown == ((3, 3), (8, 8))


def test_corrupt_header_followed_by_a_corrupt_body_affects_only_their_slots() -> None:
    disk = log([accepted(1)], [accepted(8)], [accepted(3)], [accepted(5)])
    disk.flip(LAST, at(1))
    disk.flip(LAST, at(2) + SECTOR_BYTES)
    assert corruption_report(disk).unknown == ((3, 3), (8, 8))


def test_corrupt_slot_is_repaired_by_a_later_record() -> None:
    disk = log([accepted(1)], [accepted(2), accepted(3), accepted(4)], [accepted(5)])
    disk.flip(LAST, at(1) + SECTOR_BYTES)
    write(disk, [DecidedRecord(3, Value(1, b"decided"))])
    assert corruption_report(disk).unknown == ((2, 2), (4, 4))
    write(disk, [accepted(2, ballot=Ballot(3, 1)), accepted(4, ballot=Ballot(3, 1))])
    found = corruption_report(disk)
    assert found.unknown == ()
    assert found.findings


def test_corruption_is_reported_at_every_start() -> None:
    disk = log(*THREE)
    disk.flip(LAST, at(1) + SECTOR_BYTES)
    for slot in range(10, 13):
        assert corruption_report(disk).unknown == ((2, 3),)
        write(disk, [accepted(slot)])


def test_slots_of_a_corrupt_batch_rewritten_at_startup_are_identified() -> None:
    disk = log(*THREE, [accepted(9), accepted(7)])
    write(disk, [accepted(12)])
    disk.flip(DIRECTORY / "segment-0000000003.log", BLOCK_BYTES + SECTOR_BYTES)
    assert corruption_report(disk).unknown == ((7, 9),)


def test_corrupt_rewritten_record_fragment_marks_its_slot_as_unknown() -> None:
    disk = log([accepted(1)], segment_bytes=4 * BLOCK_BYTES)
    storage = open_segments(DIRECTORY, disk=disk, segment_bytes=4 * BLOCK_BYTES)
    storage.load()
    storage.append([accepted(6, 15_000)])  # two batches
    storage.reserve()
    disk.crash_at(disk.steps + 3)  # after the first
    with pytest.raises(Crashed):
        storage.sync()
    disk.kill()
    write(disk, [accepted(2)], segment_bytes=4 * BLOCK_BYTES)
    repeated = disk.names(DIRECTORY)[-2]  # too large for the next batch to follow it there
    disk.flip(DIRECTORY / repeated, BLOCK_BYTES + SECTOR_BYTES)
    assert corruption_report(disk).unknown == ((1, 1), (3, 6))


@pytest.mark.parametrize("lost", range(4))
@pytest.mark.parametrize("fill", [0, 0xC1, 0xC4])
def test_record_with_a_corrupt_fragment_marks_its_slot_as_unknown(lost: int, fill: int) -> None:
    large = AcceptedRecord(Ballot(2, 1), 6, Value(1, bytes([fill]) * 40_000))  # four pieces
    disk = log([accepted(1)], [large], [accepted(7)], segment_bytes=4 * BLOCK_BYTES)
    pieces = [DIRECTORY / f"segment-000000000{number}.log" for number in range(3, 7)]
    disk.flip(pieces[lost], BLOCK_BYTES + SECTOR_BYTES)
    loaded = load(disk)
    assert loaded.records[0] == accepted(1)
    assert loaded.records[-1] == accepted(7)
    assert sorted(replay(loaded.records).held) == [1, 7]
    assert loaded.damage is not None
    assert loaded.damage.unknown == ((6, 6),)


def twice_repeated() -> tuple[ModelDisk, Path, Path]:
    """Return a disk on which two runs began with the last batch, and their segments."""
    disk = log(*THREE)
    for _ in range(2):
        load(disk)
        disk.power_cut()  # undoes the truncation of the previous segments
    older, newest = (DIRECTORY / name for name in disk.names(DIRECTORY)[-2:])
    return disk, older, newest


def test_corrupt_copy_of_a_batch_loses_nothing_if_the_original_is_readable() -> None:
    disk, older, newest = twice_repeated()
    disk.flip(older, 0)  # the end of the previous segment is now unknown
    disk.flip(newest, BLOCK_BYTES + SECTOR_BYTES)
    for slot in (5, 6):
        loaded = load(disk)
        assert loaded.damage is not None
        assert (loaded.damage.unknown, loaded.damage.hides_promise) == ((), False)
        assert loaded.records[-1] == accepted(slot - 1)
        write(disk, [accepted(slot)])


def test_batches_after_a_corrupt_copy_are_recovered() -> None:
    disk = log(*THREE)
    load(disk)
    disk.power_cut()
    write(disk, [accepted(5)])
    older, newest = (DIRECTORY / name for name in disk.names(DIRECTORY)[-2:])
    disk.flip(older, 0)
    disk.flip(newest, BLOCK_BYTES + SECTOR_BYTES)
    loaded = load(disk)
    assert loaded.records == [*chain(*THREE), accepted(5)]
    assert loaded.damage is not None
    assert (loaded.damage.unknown, loaded.damage.hides_promise) == ((), False)


def test_newest_segment_starting_with_an_old_batch_means_a_possibly_lost_promise() -> None:
    disk = log(*THREE)
    load(disk)
    newest = DIRECTORY / "segment-0000000003.log"
    replace_batch(disk, -1, [accepted(1)], sequence=1, path=newest)
    found = corruption_report(disk)
    assert found.hides_promise
    assert found.unknown == ((1, SLOT_UNBOUNDED),)


def test_promise_from_before_a_restart_is_recovered_from_later_headers() -> None:
    disk = log([PromisedRecord(Ballot(7, 2)), IssuedRecord(Ballot(6, 3))], [accepted(30)])
    write(disk, [accepted(2)], [accepted(3)])
    disk.flip(LAST, at(0))
    newest = DIRECTORY / "segment-0000000003.log"
    disk.flip(newest, BLOCK_BYTES)  # the second batch, again
    disk.flip(newest, 2 * BLOCK_BYTES)
    loaded = load(disk)
    recovered = replay(loaded.records)
    assert recovered.promised == Ballot(7, 2)
    assert recovered.issued == Ballot(6, 3)
    assert loaded.damage is not None
    assert loaded.damage.unknown == ((1, 2), (4, 30))


# --- segments -----------------------------------------------------------------------------------


@pytest.mark.parametrize("offset", range(0, SECTOR_BYTES, 5))
def test_bit_flip_in_a_segment_header_is_reported_but_loses_no_records(
    offset: int,
) -> None:
    disk = log(*THREE)
    write(disk, [accepted(5)])
    newest = disk.copy()
    disk.flip(LAST, offset, offset % 8)
    loaded = load(disk)
    assert loaded.records == [*chain(*THREE), accepted(5)]
    assert loaded.damage is not None
    assert not loaded.damage.hides_promise
    assert loaded.damage.unknown == ()
    assert loaded.damage.findings == (f"{LAST.name}: offset 0: the segment's header is corrupt",)
    path = DIRECTORY / "segment-0000000003.log"
    newest.flip(path, offset, offset % 8)
    assert load(newest.copy()).records == loaded.records
    assert not corruption_report(newest.copy()).hides_promise
    # A segment shorter than its predecessor's original size may have lost its tail.
    newest.truncate(path, 15 * BLOCK_BYTES)
    assert corruption_report(newest).hides_promise


def test_newest_segment_with_a_corrupt_header_needs_an_intact_predecessor() -> None:
    disk = log(*THREE)
    write(disk, [accepted(5)])
    path = DIRECTORY / "segment-0000000003.log"
    disk.flip(path, 100)
    disk.flip(LAST, at(1))  # and what it should follow is lost
    assert corruption_report(disk).hides_promise


def test_missing_segment_is_reported_as_corruption() -> None:
    disk = log(*THREE)
    write(disk, [accepted(5)])
    disk.remove(LAST)
    found = corruption_report(disk)
    assert found.unknown == ((1, 3),)
    assert "segment-0000000003.log: the previous segment is missing" in found.findings


def test_missing_first_segment_is_corruption() -> None:
    disk = log(*THREE)
    disk.remove(FIRST)
    assert any("missing" in finding for finding in corruption_report(disk).findings)


def test_segment_of_another_log_is_corruption() -> None:
    disk = log(*THREE)
    write(disk, [accepted(5)])
    newest = DIRECTORY / "segment-0000000003.log"
    header = decode_segment_header(disk.read(newest))
    assert header is not None
    disk.overwrite(newest, 0, encode_segment_header(replace(header, owner=bytes(16))))
    found = corruption_report(disk)
    assert found.hides_promise
    assert "belongs to another log" in found.findings[0]


def test_bytes_after_the_recorded_end_of_a_segment_are_ignored() -> None:
    disk = log(*THREE)
    write(disk, [accepted(5)])
    # The next segment has a copy of the third batch.
    for offset in (at(2), at(2) + 1, at(2) + SECTOR_BYTES, at(3)):
        disk.overwrite(LAST, offset, b"\xff" * 9)
    assert load(disk) == Loaded([*chain(*THREE), accepted(5)], None)


def replace_batch(
    disk: ModelDisk, index: int, records: list[Record], sequence: int, path: Path = LAST
) -> None:
    """Overwrite ``batches[index]`` with another well-formed batch."""
    header = decode_segment_header(disk.read(path))
    assert header is not None
    old = decode_batch_header(disk.read(path)[at(index) : at(index) + SECTOR_BYTES], header.id)
    assert old is not None
    body = b"".join(map(frame_record, records))
    sector, _ = encode_batch_header(
        body,
        flags=0,
        segment_id=header.id,
        sequence=sequence,
        previous_checksum=old.previous_checksum,
        previous_slot_range=(old.previous_lowest, old.previous_highest),
        highest=old.highest,
        promised=old.promised,
        issued_round=old.issued_round,
    )
    disk.overwrite(path, at(index), (sector + body).ljust(BLOCK_BYTES, b"\0"))


def test_broken_checksum_chain_is_corruption() -> None:
    disk = log(*THREE)
    replace_batch(disk, 1, [accepted(2, 7)], sequence=3)
    found = corruption_report(disk)
    assert found.unknown == ((1, 3),)
    assert "checksum chain from the previous batch is broken" in found.findings[0]


def test_duplicate_sequence_number_is_corruption() -> None:
    disk = log(*THREE)
    replace_batch(disk, 1, [accepted(2)], sequence=2)
    assert any("is a duplicate" in finding for finding in corruption_report(disk).findings)


def test_sequence_gap_is_reported_as_missing_batches() -> None:
    disk = log(*THREE)
    replace_batch(disk, 2, [accepted(4)], sequence=9)
    found = corruption_report(disk)
    assert found.unknown == ((1, 3),)
    assert "5 batches are missing before this one" in found.findings[0]


# --- other versions -----------------------------------------------------------------------------


def test_unsupported_record_version_is_not_reported_as_corruption() -> None:
    disk = log(*THREE)
    header = decode_segment_header(disk.read(LAST))
    assert header is not None
    old = decode_batch_header(disk.read(LAST)[at(2) : at(2) + SECTOR_BYTES], header.id)
    assert old is not None
    body = b"\xc4\x02\xf1\x90"
    sector, _ = encode_batch_header(
        body,
        flags=0,
        segment_id=header.id,
        sequence=old.sequence,
        previous_checksum=old.previous_checksum,
        previous_slot_range=(2, 3),
        highest=4,
        promised=old.promised,
        issued_round=0,
    )
    disk.overwrite(LAST, at(2), (sector + body).ljust(BLOCK_BYTES, b"\0"))
    with pytest.raises(StorageError, match="run the version that wrote it") as caught:
        load(disk)
    assert not isinstance(caught.value, DataDamaged)


def test_record_is_framed_as_a_msgpack_bin() -> None:
    assert frame_record(PromisedRecord(Ballot(5, 2))).hex() == "c4051191920502"


@pytest.mark.parametrize("body", [b"\x07", b"\xc1", b"\xc4\x01\x13", b"\x93\x01\x02\x03", bytes(9)])
def test_malformed_batch_body_raises_protocol_error(body: bytes) -> None:
    with pytest.raises(ProtocolError):
        read_records(frame_record(accepted(1)) + body)


def test_truncated_body_returns_the_complete_records_and_the_remainder() -> None:
    whole, cut = frame_record(accepted(1)), frame_record(accepted(2))
    for length in range(len(cut)):
        assert read_records(whole + cut[:length]) == ([accepted(1)], cut[:length])


def test_unsupported_header_format_is_not_reported_as_corruption() -> None:
    for offset in (0, at(1)):
        disk = log(*THREE)
        sector = disk.read(LAST)[offset : offset + SECTOR_BYTES]
        fields = b"\x00\x03" + sector[10:]
        disk.overwrite(LAST, offset, sector[:4] + zlib.crc32(fields).to_bytes(4, "big") + fields)
        with pytest.raises(StorageError, match=r"format 3.*run the version") as caught:
            load(disk)
        assert not isinstance(caught.value, DataDamaged)


def test_earlier_corruption_is_reported_together_with_a_corrupt_tail() -> None:
    disk = log(*THREE)
    disk.flip(LAST, at(1) + SECTOR_BYTES)
    disk.flip(LAST, at(2) + SECTOR_BYTES)
    loaded = load(disk)
    assert loaded.records == [accepted(1), PromisedRecord(BALLOT)]
    assert loaded.damage is not None
    assert loaded.damage.hides_promise
    assert len(loaded.damage.findings) == 2


def test_corrupt_batch_with_a_duplicate_sequence_number_is_reported_as_duplicate() -> None:
    disk = log(*THREE)
    replace_batch(disk, 1, [accepted(2)], sequence=2)
    disk.flip(LAST, at(1) + SECTOR_BYTES)
    assert any("is a duplicate" in finding for finding in corruption_report(disk).findings)
