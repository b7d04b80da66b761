"""The bytes that feature level 8 added. Never edit them: add a file for the next level."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.codec import configuration
from paxos.core.config import Configuration
from paxos.core.consensus.quorum import Quorums
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Voter
from paxos.core.messages import Activate, Malformed, Rehearse, Rehearsed, UrgentSubmit
from paxos.core.serving.versions import MIGRATION_CHECK_BYTES, ResultHash, encode_batch_item


def test_rehearsal_report_bytes_are_unchanged():
    message, frame = Rehearsed("inv", 2, 41, 42, b"d"), "34 95 a3696e76 02 29 2a c40164"
    assert codec.encode(message) == bytes.fromhex(frame)
    assert codec.decode(bytes.fromhex(frame)) == message


@pytest.mark.parametrize(
    ("entry", "item"),
    [
        (
            Rehearse("inv", 2, b"d"),
            "93 c600000003 696e76 c600000008 0000000000000002 c600000001 64",
        ),
        (
            Activate("inv", 3, 2, b"{}", b"d"),
            "92 c600000017 0000000000000003 0000000000000002 0003 696e76 7b7d c600000001 64",
        ),
    ],
    ids=str,
)
def test_level_8_batch_item_bytes_are_unchanged(entry, item):
    assert encode_batch_item(entry) == bytes.fromhex(item)
    assert codec.unpack_batch(bytes.fromhex(item)) == [entry]


@pytest.mark.parametrize(
    "item", ["90", "93 c401ff c400 c400", "93 c400 01 c400", "94" + "c400" * 4]
)
def test_malformed_batch_item_stops_batch_decoding(item):
    assert codec.unpack_batch(bytes.fromhex(item)) == [Malformed(0, 0)]


def test_digest_of_a_migration_is_unchanged_and_ignores_chunk_boundaries():
    for chunks in ([b"a" * 300_000], [b"a" * 1000] * 300):
        result = ResultHash(MIGRATION_CHECK_BYTES)
        assert result.read(iter(chunks), MIGRATION_CHECK_BYTES)
        assert result.digest().hex() == "f8d96215976251d7e3e71cb90d0dfeb1"


def test_bytes_of_a_configuration_with_a_version_hold_are_unchanged():
    held = Configuration(2, Quorums.majority([Voter(1, 5)]), feature=8, holds_versions=True)
    packed = bytes.fromhex("97 02 08 02 01 01 01 c3 95 01 05 01 a0 00")
    assert configuration.pack(held) == packed
    assert configuration.unpack(packed) == held
    with pytest.raises(ConfigurationInvalid, match="canonical"):
        configuration.unpack(packed.replace(b"\xc3", b"\xc2"))
    with pytest.raises(ConfigurationInvalid, match="needs feature level 8"):
        configuration.unpack(packed.replace(b"\x08", b"\x07"))


def test_urgent_submit_bytes_are_unchanged():
    message = UrgentSubmit(7, 3, 1, "m", (b"r",))
    frame = "0d 0000000000000007 0000000000000003 01 a16d c40172"
    assert codec.encode(message) == bytes.fromhex(frame)
    assert codec.decode(bytes.fromhex(frame)) == message
