"""The bytes that feature level 12 added. Never edit them."""

from __future__ import annotations

from paxos import codec
from paxos.codec import snapshot
from paxos.core.config import Governing
from paxos.core.messages import TakeTemporarySnapshot
from paxos.core.snapshot import Snapshot, SnapshotHead
from tests.codec.examples import LEVEL_11, LEVEL_12, RECORDS_12


def test_change_to_level_12_is_in_a_record_format_that_release_0_10_refuses():
    frames = [codec.encode_record(record) for record in RECORDS_12]
    assert [frame[0] for frame in frames] == [0x73, 0x74]
    assert tuple(map(codec.decode_record, frames)) == RECORDS_12


def test_snapshot_with_a_change_to_level_12_is_in_a_format_that_release_0_10_refuses():
    head = SnapshotHead(7, 3, 4096, b"", (Governing(1, LEVEL_11), Governing(70, LEVEL_12)), 5)
    data = b"".join(snapshot.encode(Snapshot(head, tuple)))
    assert data.startswith(b"paxsnap\x05")
    assert snapshot.verify([data]) == head


def test_request_for_a_temporary_snapshot_has_its_own_tag():
    assert codec.encode(TakeTemporarySnapshot(3)) == bytes.fromhex("0f 91 03")
    assert codec.decode_client(bytes.fromhex("0f 91 03")) == TakeTemporarySnapshot(3)
