"""The bytes that feature level 10 added. Never edit them."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.codec import snapshot
from paxos.core.config import Governing
from paxos.core.consensus.ballot import Ballot
from paxos.core.messages import Archived, Busy, HeartbeatAnswer, Purged, StateDigest
from paxos.core.snapshot import Snapshot, SnapshotHead
from tests.codec.examples import LEVEL_10, RECORDS_10


@pytest.mark.parametrize(
    ("message", "frame"),
    [
        (Busy(), "36 95 920000 00 a0 c400 c2"),
        (Busy(Ballot(3, 1), 41, "m", b"Q"), "36 95 920301 29 a16d c40151 c2"),
        (Busy(Ballot(3, 1), is_candidate=True), "36 95 920301 00 a0 c400 c3"),
        (Purged(41), "38 91 29"),
        (Archived(7, 1, 41, 5, 6), "39 95 07 01 29 05 06"),
    ],
)
def test_message_bytes_are_unchanged(message, frame):
    assert codec.encode(message) == bytes.fromhex(frame)
    assert codec.decode(bytes.fromhex(frame)) == message


@pytest.mark.parametrize(
    "frame", ["36 90", "36 92 920301 29", "36 94 920301 ff a0 c400", "36 94 920301 29 a0 a0"]
)
def test_busy_with_invalid_fields_is_rejected(frame):
    with pytest.raises(codec.ProtocolError):
        codec.decode(bytes.fromhex(frame))


@pytest.mark.parametrize(
    ("tail", "frame"),
    [
        ({"missing_slot": 42}, "37 93 96 07 920301 920000 c2 29 05 2a 00"),
        ({"fsync_ms": 1000}, "37 93 96 07 920301 920000 c2 29 05 00 cd03e8"),
        (
            {"results": StateDigest(9, b"d" * 16), "missing_slot": 42, "fsync_ms": 20},
            "37 93 98 07 920301 920000 c2 29 05 c0 9209c410" + "64" * 16 + "2a 14",
        ),
    ],
)
def test_disk_report_bytes_are_unchanged(tail, frame):
    message = HeartbeatAnswer(7, Ballot(3, 1), Ballot(0, 0), False, 41, 5, **tail)
    assert codec.encode(message) == bytes.fromhex(frame)
    assert codec.decode(bytes.fromhex(frame)) == message


@pytest.mark.parametrize(
    "frame",
    [
        "37 93 96 07 920301 920000 c2 29 05 00 00",
        "37 93 96 07 920301 920000 c2 29 05 ff 00",
        "37 93 96 07 920301 920000 c2 29 05 2a c0",
        "37 92 96 07 920301 920000 c2 29 05 2a",
        "37 93 07 2a 00",
    ],
)
def test_disk_report_with_invalid_fields_is_rejected(frame):
    with pytest.raises(codec.ProtocolError):
        codec.decode(bytes.fromhex(frame))


def test_change_to_level_10_is_in_a_record_format_that_release_0_8_refuses():
    frames = [codec.encode_record(record) for record in RECORDS_10]
    assert [frame[0] for frame in frames] == [0x53, 0x54]
    assert tuple(map(codec.decode_record, frames)) == RECORDS_10


@pytest.mark.parametrize("calendar", [None, 5])
def test_snapshot_at_level_10_is_in_a_format_that_release_0_8_refuses(calendar):
    head = SnapshotHead(7, 3, 4096, b"", (Governing(1, LEVEL_10),), calendar)
    data = b"".join(snapshot.encode(Snapshot(head, tuple)))
    assert data.startswith(b"paxsnap\x03")
    assert data[42:50] == (b"\xff" * 8 if calendar is None else calendar.to_bytes(8))
    assert snapshot.verify([data]) == head
