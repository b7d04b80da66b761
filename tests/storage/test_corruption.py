"""How arbitrary corruption of a data directory is reported and repaired.

The tests locate each batch in an intact directory, derive independently which slots a corruption
affects, and compare that with the log's report.
"""

from __future__ import annotations

from functools import lru_cache
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    Held,
    IssuedRecord,
    PromisedRecord,
    Record,
    WatermarkRecord,
    replay,
)
from paxos.core.consensus.value import Value
from paxos.core.ids import Slot
from paxos.core.messages import LogEnd, SnapshotName
from paxos.storage.base import DataDamaged, Identity, Loaded
from paxos.storage.batch_body import read_records
from paxos.storage.end_mark import END_MARK_NAME
from paxos.storage.read_only import read_directory
from paxos.storage.scrub import scrub
from paxos.storage.segment_file import segment_name
from paxos.storage.segment_format import (
    BLOCK_BYTES,
    SECTOR_BYTES,
    decode_batch_header,
    decode_segment_header,
)
from paxos.storage.segments import SegmentStorage, create, open_segments
from paxos.storage.snapshots import parse_snapshot_name
from paxos.testing.disk import ModelDisk
from paxos.testing.snapshot_checks import compact, save

IDENTITY = Identity("c0ffee", 3, 99)
DIRECTORY = Path("/data")
SEGMENT_BYTES = 6 * BLOCK_BYTES


class BatchLocation(NamedTuple):
    """The location and records of a batch."""

    name: str
    start: int
    stop: int
    records: tuple[Record, ...]

    @property
    def slots(self) -> list[Slot]:
        return [each.slot for each in self.records if isinstance(each, SLOTTED)]


SLOTTED = AcceptedRecord | DecidedRecord


def opened(disk: ModelDisk) -> tuple[SegmentStorage, Loaded]:
    storage = open_segments(DIRECTORY, segment_bytes=SEGMENT_BYTES, disk=disk)
    return storage, storage.load()


def batch(slot: Slot, rng: Random, size: int) -> list[Record]:
    """Records of a node at work: two slots accepted, an older one decided, all by one leader."""
    ballot = Ballot(2 + slot // 10, 1)
    records: list[Record] = [
        AcceptedRecord(ballot, slot + extra, Value(slot, rng.randbytes(rng.randint(0, size))))
        for extra in (0, 1)
    ]
    match rng.randrange(5):
        case 0:
            records.append(WatermarkRecord(ballot, slot - 1))
        case 1:
            records.append(DecidedRecord(max(1, slot - 3), Value(slot, b"decided")))
        case 2:
            records.append(PromisedRecord(Ballot(2 + slot // 10, 2)))
        case 3:
            records.append(IssuedRecord(Ballot(2 + slot // 10, 3)))
    return records


@lru_cache
def used_disk(seed: int, size: int) -> ModelDisk:
    """Return the directory of a node that has run three times, and was compacted in the second."""
    rng = Random(seed)
    disk = ModelDisk()
    create(DIRECTORY, IDENTITY, disk=disk)
    slot = 1
    for run in range(3):
        storage, _ = opened(disk)
        for _ in range(rng.randint(8, 12)):
            storage.append(batch(slot, rng, size))
            storage.sync()
            slot += rng.randint(1, 2)
        if run < 2:
            save(storage, max(1, slot - 12), 70_000)
        if run == 1:
            save(storage, slot - 8, 70_000)
            compact(storage, slot - 10)
        storage.close() if run else disk.kill()
    return disk


@lru_cache
def batch_locations(disk: ModelDisk) -> list[BatchLocation]:
    """Return all batches of an intact directory, in order, at the locations that recovery reads.

    Segments that the last batch marks as removable are excluded.
    """
    oldest = ""
    names = [name for name in disk.names(DIRECTORY) if name.startswith("segment-")]
    contents = {name: disk.read(DIRECTORY / name) for name in names}
    headers = [decode_segment_header(contents[name]) for name in names]
    found: list[BatchLocation] = []
    for index, name in enumerate(names):
        header, data = headers[index], contents[name]
        following = headers[index + 1] if index + 1 < len(names) else None
        end = len(data) if following is None else following.previous_end_offset
        assert header is not None
        offset = BLOCK_BYTES
        while offset < end:
            batch_ = decode_batch_header(data[offset : offset + SECTOR_BYTES], header.id)
            if batch_ is None:
                break
            stop = offset + SECTOR_BYTES + batch_.length
            records, rest = read_records(data[offset + SECTOR_BYTES : stop])
            assert not rest
            found.append(BatchLocation(name, offset, stop, tuple(records)))
            offset += batch_.span
            oldest = segment_name(batch_.oldest_segment)
    return [each for each in found if each.name >= oldest]


@lru_cache
def load_intact(disk: ModelDisk) -> Loaded:
    copied = disk.copy()
    loaded = opened(copied)[1]
    assert loaded.damage is None
    return loaded


def expected_corrupt_slots(
    disk: ModelDisk, hit: BatchLocation, loaded: Loaded
) -> tuple[tuple[Slot, Slot], ...]:
    """Return the slots whose contents become unknown when one batch is lost."""
    if not hit.slots:
        return ()
    all_of_them = batch_locations(disk)
    later = {s for each in all_of_them[all_of_them.index(hit) + 1 :] for s in each.slots}
    snapshot = loaded.snapshot
    assert snapshot is not None
    lost = range(max(min(hit.slots), snapshot.through + 1), max(hit.slots) + 1)
    ranges: list[tuple[Slot, Slot]] = []
    for slot in lost:
        if slot in later:
            continue
        if ranges and ranges[-1][1] == slot - 1:
            ranges[-1] = (ranges[-1][0], slot)
        else:
            ranges.append((slot, slot))
    return tuple(ranges)


def offsets_of(disk: ModelDisk) -> list[tuple[str, int]]:
    return [
        (name, disk.size(DIRECTORY / name))
        for name in disk.names(DIRECTORY)
        if not name.endswith(".tmp")
    ]


@st.composite
def bits(draw: st.DrawFn) -> tuple[int, str, int, int]:
    seed = draw(st.integers(0, 5))
    name, size = draw(st.sampled_from(offsets_of(used_disk(seed, 900))))
    return seed, name, draw(st.integers(0, size - 1)), draw(st.integers(0, 7))


@pytest.mark.slow
@given(bits())
def test_any_bit_flip_is_reported_with_exactly_the_affected_slots(
    where: tuple[int, str, int, int],
) -> None:
    check_bit_flip(*where)


@pytest.mark.parametrize("seed", range(6))
def test_bit_flip_in_each_batch_header_and_body_is_reported(seed: int) -> None:
    # Batches are a small part of the files, so random offsets can miss them all.
    for location in batch_locations(used_disk(seed, 900)):
        for offset in (location.start, location.stop - 1):
            check_bit_flip(seed, location.name, offset, 0)


def check_bit_flip(seed: int, name: str, offset: int, bit: int) -> None:
    before = used_disk(seed, 900)
    whole = load_intact(before)
    disk = before.copy()
    disk.flip(DIRECTORY / name, offset, bit)
    if name == "identity":
        with pytest.raises(DataDamaged, match="identity"):
            opened(disk)
        return
    report = scrub(DIRECTORY, disk=disk)
    loaded = opened(disk)[1]
    if report.damage is None:
        assert loaded.damage is None
    if (spoilt := parse_snapshot_name(name)) is not None:
        if offset < SECTOR_BYTES or offset >= BLOCK_BYTES:
            assert spoilt in report.corrupt
        check_corrupt_snapshot(whole, loaded, spoilt, offset)
        return
    if name == END_MARK_NAME:
        assert report.damage == loaded.damage is not None
        assert loaded.damage.hides_promise
        return
    all_of_them = batch_locations(before)
    hit = [each for each in all_of_them if each.name == name and each.start <= offset < each.stop]
    past = name == all_of_them[-1].name and offset >= all_of_them[-1].stop
    if hit == all_of_them[-1:] or (past and loaded.damage is not None):
        # Recovery cannot rule out that another batch followed the last one.
        assert loaded.damage is not None
        assert loaded.damage.hides_promise
    elif hit:
        assert loaded.damage is not None
        assert not loaded.damage.hides_promise
        assert loaded.damage.unknown == expected_corrupt_slots(before, hit[0], whole)
    elif offset < SECTOR_BYTES and name >= all_of_them[0].name:
        assert loaded.damage is not None
        assert (loaded.damage.unknown, loaded.damage.hides_promise) == ((), False)
        assert loaded.records == whole.records
    else:
        assert loaded == whole


def check_corrupt_snapshot(whole: Loaded, found: Loaded, spoilt: SnapshotName, offset: int) -> None:
    if offset in range(SECTOR_BYTES, BLOCK_BYTES):
        assert found == whole  # padding
        return
    if spoilt != whole.snapshot and offset >= SECTOR_BYTES:
        assert found == whole  # the older one; a start does not read all of it, a scrub does
        return
    assert found.damage is not None
    assert (found.damage.unknown, found.damage.hides_promise) == ((), False)
    if spoilt != whole.snapshot:
        assert (found.snapshot, found.compacted_through) == (
            whole.snapshot,
            whole.compacted_through,
        )
    else:
        # There is a gap between the older snapshot and the log.
        assert found.snapshot is None
        assert found.compacted_through == whole.compacted_through


def held_slots(loaded: Loaded) -> dict[Slot, Held]:
    """Return what is held in each slot."""
    return replay(loaded.records).held


def same(known: Held | None, told: Held | None) -> bool:
    """Whether two states of a slot agree on the decided value, or else on the accepted one.

    The decided flag may be lost, but an acceptance may not. The ballot of a decided slot is
    irrelevant.
    """
    if known is None or told is None:
        return known is told
    if known.decided and told.decided:
        return known.value == told.value
    return (known.ballot, known.value) == (told.ballot, told.value)


overwrites = st.tuples(
    st.integers(0, 5),
    st.sampled_from([100, 900, 9000]),
    st.randoms(use_true_random=False),
    st.sampled_from([1, 16, 500, 4096, 20_000]),
)


@pytest.mark.slow
@given(overwrites)
@example((0, 900, Random(0), 1))
def test_overwritten_bytes_leave_each_slot_intact_or_reported_as_corrupt(
    drawn: tuple[int, int, Random, int],
) -> None:
    seed, size, rng, length = drawn
    before = used_disk(seed, size)
    names = [each for each in offsets_of(before) if each[0].startswith("segment-")]
    name, file_bytes = rng.choice(names)
    start = rng.randrange(file_bytes)
    check_overwrite(before, name, start, rng.randbytes(min(length, file_bytes - start)))


@pytest.mark.parametrize("length", [SECTOR_BYTES, BLOCK_BYTES, 3 * BLOCK_BYTES])
def test_zeroed_sectors_of_the_newest_segment_are_corruption_or_a_rollback(length: int) -> None:
    # Random bytes almost never contain a sector of zeros.
    before = used_disk(0, 900)
    last = batch_locations(before)[-1]
    file_bytes = before.size(DIRECTORY / last.name)
    for start in range(0, last.stop, SECTOR_BYTES):
        check_overwrite(before, last.name, start, bytes(min(length, file_bytes - start)))


def check_overwrite(before: ModelDisk, name: str, start: int, noise: bytes) -> None:
    whole = load_intact(before)
    disk = before.copy()
    disk.overwrite(DIRECTORY / name, start, noise)
    last = batch_locations(before)[-1]
    intact, overwritten = (stored_sectors(each, last) for each in (before, disk))
    looks_torn = any(
        any(old) and not any(new) for old, new in zip(intact, overwritten, strict=True)
    )
    changed = [
        each
        for each in batch_locations(before)
        if stored_sectors(before, each) != stored_sectors(disk, each)
    ]
    storage, loaded = opened(disk)
    damage = loaded.damage
    if damage is None and looks_torn:
        # A power cut before the fsync leaves the same zeros, so the files cannot reveal this loss.
        # Only the overwritten batches may be missing, and a peer that saw them must expose that.
        lost = [record for each in changed for record in each.records]
        assert [*loaded.records, *lost] == whole.records
        assert loaded.snapshot == whole.snapshot
        assert storage.lacks(log_end(before))
        return
    if damage is None:
        assert loaded == whole
        return
    if damage.hides_promise:
        assert name == last.name
        assert start + len(noise) > last.start or start < SECTOR_BYTES
        return
    assert loaded.snapshot == whole.snapshot
    known, told = held_slots(whole), held_slots(loaded)
    assert whole.snapshot is not None
    for slot in {*known, *told}:
        doubted = any(first <= slot <= end for first, end in damage.unknown)
        if not doubted and slot > whole.snapshot.through:
            assert same(known.get(slot), told.get(slot)), slot
    found = replay(loaded.records)
    assert found.promised >= replay(whole.records).promised
    assert found.issued >= replay(whole.records).issued
    check_log_can_be_repaired(disk, damage.unknown)


def stored_sectors(disk: ModelDisk, location: BatchLocation) -> list[bytes]:
    data = disk.read(DIRECTORY / location.name)[location.start : location.stop]
    return [data[offset : offset + SECTOR_BYTES] for offset in range(0, len(data), SECTOR_BYTES)]


def log_end(disk: ModelDisk) -> LogEnd:
    """Return the position of the last batch, as the node reported it to its peers."""
    last = batch_locations(disk)[-1]
    data = disk.read(DIRECTORY / last.name)
    segment = decode_segment_header(data)
    return LogEnd(decode_batch_header(data[last.start :], segment.id).sequence, segment.id)


def check_log_can_be_repaired(disk: ModelDisk, unknown: tuple[tuple[Slot, Slot], ...]) -> None:
    """Repair each slot with a decided value, compact, and assert that no corruption remains."""
    disk.kill()
    storage, _ = opened(disk)
    mended = [slot for first, end in unknown for slot in range(first, end + 1)]
    for slot in mended:
        storage.append([DecidedRecord(slot, Value(1, b"from a peer"))])
    storage.sync()
    # No power cut: it could undo a segment's truncation. If the next segment's header is corrupt,
    # the true end is unknown, and more slots would correctly be reported as corrupt.
    disk.kill()
    storage, loaded = opened(disk)
    if loaded.damage is not None:  # or it was in a segment that has just become the oldest
        assert loaded.damage.unknown == ()
    assert {*mended} <= {slot for slot, held in replay(loaded.records).held.items() if held.decided}
    check_compaction_keeps_what_is_above(disk.copy(), loaded)
    highest = max([*held_slots(loaded), *mended])
    storage.append([AcceptedRecord(Ballot(99, 1), highest + 1, Value(1, b"on"))])
    storage.sync()
    save(storage, highest)
    compact(storage, highest)
    disk.power_cut()
    storage, loaded = opened(disk)
    assert loaded.damage is None
    assert sorted(held_slots(loaded)) == [highest + 1]
    storage.close()


def test_missing_middle_segment_is_reported_with_its_slots() -> None:
    before = used_disk(0, 900)
    whole = load_intact(before)
    all_of_them = batch_locations(before)
    names = sorted({each.name for each in all_of_them})
    for name in names[:-1]:
        disk = before.copy()
        disk.remove(DIRECTORY / name)
        loaded = opened(disk)[1]
        assert loaded.damage is not None
        assert not loaded.damage.hides_promise
        assert any("is missing" in finding for finding in loaded.damage.findings)
        lost = {slot for each in all_of_them if each.name == name for slot in each.slots}
        last = max(index for index, each in enumerate(all_of_them) if each.name == name)
        later = {slot for each in all_of_them[last + 1 :] for slot in each.slots}
        assert whole.snapshot is not None
        for slot in lost - later:
            if slot > whole.snapshot.through:
                assert any(first <= slot <= end for first, end in loaded.damage.unknown)
        check_log_can_be_repaired(disk, loaded.damage.unknown)


def check_compaction_keeps_what_is_above(disk: ModelDisk, before: Loaded) -> None:
    """Compact step by step, and assert that no later slot is lost despite the corruption."""
    disk.kill()
    storage, _ = opened(disk)
    known = held_slots(before)
    for through in range(before.compacted_through + 1, max(known), 3):
        save(storage, through, 10)
        compact(storage, through)
        left = held_slots(read_directory(DIRECTORY, disk=disk).loaded)
        assert left == {slot: held for slot, held in known.items() if slot > through}


@pytest.mark.parametrize("size", [0, 3500, 6000])
def test_missing_newest_segment_is_reported_as_a_possibly_lost_promise(size: int) -> None:
    disk = ModelDisk()
    create(DIRECTORY, IDENTITY, disk=disk)
    storage, _ = opened(disk)
    names = len(disk.names(DIRECTORY))
    for slot in range(1, 30):
        storage.append([AcceptedRecord(Ballot(2, 1), slot, Value(1, bytes(size)))])
        storage.sync()
        if len(disk.names(DIRECTORY)) == names:
            continue
        names = len(disk.names(DIRECTORY))
        lost = disk.copy()
        lost.remove(DIRECTORY / [each for each in disk.names(DIRECTORY) if "log" in each][-1])
        damage = opened(lost)[1].damage
        assert damage is not None
        assert damage.hides_promise
        assert any("the next segment is missing" in finding for finding in damage.findings)
    assert names >= 8


def test_truncated_snapshot_is_corrupt() -> None:
    before = used_disk(1, 900)
    latest = load_intact(before).snapshot
    (name,) = [each for each in before.names(DIRECTORY) if parse_snapshot_name(each) == latest]
    for size in (0, SECTOR_BYTES, BLOCK_BYTES, 66_000, before.size(DIRECTORY / name) - 1):
        disk = before.copy()
        disk.truncate(DIRECTORY / name, size)
        loaded = opened(disk)[1]
        assert loaded.damage is not None
        assert loaded.snapshot != latest
        assert not loaded.damage.hides_promise
