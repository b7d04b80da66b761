"""Bit rot injection: choosing target bytes in a data directory, and corrupting them."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen_like.live.disk_corruption import (
    ByteRange,
    Corruption,
    CorruptionTarget,
    corrupt,
    find_batches,
    iter_record_ranges,
    latest_snapshot_slot,
    pick_range,
)
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord, PromisedRecord, WatermarkRecord
from paxos.core.consensus.value import Value
from paxos.storage.base import Identity
from paxos.storage.directory import IDENTITY_FILE_NAME
from paxos.storage.scrub import scrub
from paxos.storage.segments import create, open_segments

IDENTITY = Identity("ab" * 16, 1, 7)
BALLOT = Ballot(3, 1)
SLOTS = 12
SNAPSHOT_AT = 6


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    """A running node with twelve slots, one per batch, and a snapshot at the sixth."""
    home = tmp_path / "node"
    create(home, IDENTITY)
    log = open_segments(home, IDENTITY)
    log.load()
    log.append([PromisedRecord(BALLOT)])
    log.sync()
    for slot in range(1, SLOTS + 1):
        value = Value(1, b"%d" % slot * 300)
        log.append([AcceptedRecord(BALLOT, slot, value), WatermarkRecord(BALLOT, slot - 1)])
        log.sync()
        if slot == SNAPSHOT_AT:
            writer = log.begin_snapshot(slot)
            writer.write(b"state" * 1000)
            writer.finish()
    yield home
    log.close()


def _target(
    directory: Path, aim: CorruptionTarget, seed: int, decided_through: int = SLOTS - 1
) -> ByteRange:
    place = pick_range(directory, aim, decided_through, random.Random(seed))
    assert place is not None
    return place


def _slots_at(directory: Path, place: ByteRange) -> list[int]:
    """Return the slots whose records contain the whole target."""
    return [
        slot
        for slot in range(1, SLOTS + 1)
        for batch in find_batches(directory)
        for each in iter_record_ranges(batch, slot - 1, slot)
        if each.file == place.file
        and each.offset <= place.offset
        and place.offset + place.length <= each.offset + each.length
    ]


@pytest.mark.parametrize("seed", range(20))
def test_corruption_targets_a_decided_record_between_snapshot_and_log_tail(
    seed: int, directory: Path
) -> None:
    place = _target(directory, "decided", seed)
    assert place.decided
    (slot,) = set(_slots_at(directory, place))
    assert SNAPSHOT_AT < slot < SLOTS


def test_scrub_detects_a_corrupted_decided_record_and_reports_its_slot(
    directory: Path,
) -> None:
    rng = random.Random(1)
    place = _target(directory, "decided", 1)
    (slot,) = set(_slots_at(directory, place))
    assert scrub(directory).is_intact
    done = corrupt(place, rng)
    assert done.is_present()
    damage = scrub(directory).damage
    assert damage is not None
    assert damage.unknown == ((slot, slot),)
    assert not damage.hides_promise


def test_corrupt_log_tail_is_reported_as_a_possibly_lost_promise(directory: Path) -> None:
    place = _target(directory, "end", 3)
    assert not place.decided  # the last slot is not known decided
    corrupt(place, random.Random(1))
    damage = scrub(directory).damage
    assert damage is not None
    assert damage.hides_promise


def test_scrub_detects_a_corrupted_snapshot(directory: Path) -> None:
    assert latest_snapshot_slot(directory) == SNAPSHOT_AT
    place = _target(directory, "snapshot", 1)
    # Past the header's fields, where the file has data.
    corrupt(place._replace(offset=4096 + 100), random.Random(1))
    report = scrub(directory)
    assert [name.through for name in report.corrupt] == [SNAPSHOT_AT]


def test_random_targets_cover_every_file_type_and_stay_in_bounds(
    directory: Path,
) -> None:
    places = [_target(directory, "anywhere", seed) for seed in range(60)]
    assert {place.file.name.split("-")[0] for place in places} == {
        "segment",
        "snapshot",
        "identity",
    }
    for place in places:
        assert place.offset + place.length <= place.file.stat().st_size
        if place.decided:
            assert _slots_at(directory, place)
    assert any(place.decided for place in places)


def test_corrupted_records_and_snapshots_are_not_targeted_again(directory: Path) -> None:
    rng = random.Random(1)
    hit_slots: list[int] = []
    while (place := pick_range(directory, "decided", SLOTS - 1, rng)) is not None:
        hit_slots += set(_slots_at(directory, place))
        corrupt(place, rng)
    assert sorted(hit_slots) == list(range(SNAPSHOT_AT + 1, SLOTS))
    snapshot = _target(directory, "snapshot", 1)
    corrupt(snapshot._replace(offset=4096 + 100), rng)
    assert pick_range(directory, "snapshot", SLOTS, rng) is None


def test_snapshot_is_not_targeted_once_the_identity_file_is_corrupt(directory: Path) -> None:
    rng = random.Random(1)
    corrupt(ByteRange(directory / IDENTITY_FILE_NAME, 0, 8, decided=False), rng)
    assert pick_range(directory, "snapshot", SLOTS, rng) is None
    assert pick_range(directory, "decided", SLOTS, rng) is not None


def test_new_data_directory_has_no_snapshot_or_record_target(tmp_path: Path) -> None:
    create(tmp_path / "node", IDENTITY)
    rng = random.Random(1)
    assert pick_range(tmp_path / "node", "snapshot", 5, rng) is None
    assert pick_range(tmp_path / "node", "decided", 5, rng) is None
    assert latest_snapshot_slot(tmp_path / "node") == 0


def test_injected_corruption_is_cleared_by_overwrite_or_deletion(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"x" * 100)
    done = corrupt(ByteRange(file, 10, 4, decided=False), random.Random(1))
    assert file.read_bytes()[10:14] == done.data != b"xxxx"
    assert file.read_bytes()[:10] + file.read_bytes()[14:] == b"x" * 96
    assert done.is_present()
    assert not Corruption(done.byte_range, b"xxxx").is_present()
    file.unlink()
    assert not done.is_present()
    with pytest.raises(FileNotFoundError):
        corrupt(done.byte_range, random.Random(1))
