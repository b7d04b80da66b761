"""The bytes that feature level 11 added. Never edit them."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.codec import snapshot
from paxos.core.config import Governing
from paxos.core.messages import SNAPSHOT_MARK_ITEM, Busy, Malformed, SnapshotMark
from paxos.core.snapshot import Snapshot, SnapshotHead
from tests.codec.examples import LEVEL_10, LEVEL_11, MESSAGES_11, RECORDS_11


def test_change_to_level_11_is_in_a_record_format_that_release_0_9_refuses():
    frames = [codec.encode_record(record) for record in RECORDS_11]
    assert [frame[0] for frame in frames] == [0x63, 0x64]
    assert tuple(map(codec.decode_record, frames)) == RECORDS_11


def test_snapshot_with_a_change_to_level_11_is_in_a_format_that_release_0_9_refuses():
    head = SnapshotHead(7, 3, 4096, b"", (Governing(1, LEVEL_10), Governing(70, LEVEL_11)), 5)
    data = b"".join(snapshot.encode(Snapshot(head, tuple)))
    assert data.startswith(b"paxsnap\x04")
    assert snapshot.verify([data]) == head


def test_vote_on_results_keeps_its_bytes():
    frames = [codec.encode(message) for message in MESSAGES_11]
    assert [frame.hex() for frame in frames] == [
        "3a9607922ac408766f7465766f74659229c4086d616a6f72697479039200c40028",
        "3a96009200c4009200c40000c000",
    ]
    assert tuple(map(codec.decode_peer, frames)) == MESSAGES_11


def test_snapshot_mark_is_an_array_that_no_client_frame_can_be():
    assert SNAPSHOT_MARK_ITEM == b"\x91\x01"
    assert codec.unpack_batch(b"\x91\x01") == [SnapshotMark()]
    assert str(SnapshotMark()) == "SnapshotMark"
    assert codec.unpack_batch(b"\xc4\x02\x91\x01") == [Malformed(0, 0)]


def test_busy_appends_its_reason():
    frame = bytes.fromhex("36 96 920000 00 a0 c400 c2 c3")
    assert codec.encode(Busy(is_receiving=True)) == frame
    assert codec.decode_peer(frame) == Busy(is_receiving=True)


@pytest.mark.parametrize(("array", "tail"), [("96", "c2"), ("96", "01"), ("97", "c3 c3")])
def test_busy_with_an_invalid_reason_is_rejected(array, tail):
    with pytest.raises(codec.ProtocolError):
        codec.decode_peer(bytes.fromhex(f"36 {array} 920000 00 a0 c400 c2 {tail}"))
