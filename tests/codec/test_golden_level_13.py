"""The bytes that feature level 13 added. Never edit them."""

from __future__ import annotations

from paxos import codec
from paxos.codec import snapshot
from paxos.core.config import Governing
from paxos.core.snapshot import Snapshot, SnapshotHead
from tests.codec.examples import LEVEL_12, LEVEL_13, RECORDS_13


def test_change_to_level_13_is_in_a_record_format_that_release_1_1_refuses():
    frames = [codec.encode_record(record) for record in RECORDS_13]
    assert [frame[0] for frame in frames] == [0x83, 0x84]
    assert tuple(map(codec.decode_record, frames)) == RECORDS_13


def test_snapshot_with_a_change_to_level_13_is_in_a_format_that_release_1_1_refuses():
    head = SnapshotHead(7, 3, 4096, b"", (Governing(1, LEVEL_12), Governing(70, LEVEL_13)), 5)
    data = b"".join(snapshot.encode(Snapshot(head, tuple)))
    assert data.startswith(b"paxsnap\x06")
    assert snapshot.verify([data]) == head
