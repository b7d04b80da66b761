"""The bytes that feature level 13 added. Never edit them."""

from __future__ import annotations

from paxos import codec
from paxos.codec import snapshot
from paxos.core.config import Governing
from paxos.core.entropy import EntropyPool
from paxos.core.messages import Malformed, OpenSession, Submit
from paxos.core.snapshot import Snapshot, SnapshotHead
from paxos.core.state_machine import Stamp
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


ENTROPY = bytes.fromhex("d8 00 000102030405060708090a0b0c0d0e0f")


def test_batch_starts_with_an_extension_of_random_bytes():
    assert EntropyPool(lambda count: bytes(range(16)) * (count // 16)).take() == ENTROPY
    batch = ENTROPY + codec.wrap_submission(codec.encode(OpenSession(7)))
    assert codec.unpack_batch(batch, 13) == [OpenSession(7)]
    assert codec.unpack_batch(batch, 12) == [Malformed(0, 0)]


def test_random_values_of_a_command():
    at = Stamp(7, 2, 1000)
    at._entropy = ENTROPY
    assert str(at.uuid()) == "f3fc5bf7-7767-49f8-b19b-4f4777de383b"
    assert (at.random.getrandbits(70), at.random.random()) == (
        350067369302534434881,
        0.6699222678164977,
    )


def test_truncated_submission_spoils_its_neighbor_only_below_level_13():
    first, second = Submit(1, 1, 0, "config", (b"a",)), Submit(2, 1, 0, "config", (b"b",))
    broken = codec.wrap_submission(codec.encode(first) + bytes.fromhex("c0 c4 05"))
    batch = broken + codec.wrap_submission(codec.encode(second))
    assert codec.unpack_batch(batch, 13) == [Malformed(1, 1), second]
    assert codec.unpack_logged_batch(ENTROPY + batch) == [Malformed(1, 1), second]
    assert codec.unpack_batch(batch, 12) == [first, Malformed(2, 1)]
    assert codec.unpack_logged_batch(batch) == [first, Malformed(2, 1)]
