"""Golden bytes of feature level 3. A failure means incompatibility with old logs or nodes.

Never edit the bytes: a later feature level gets its own table.
"""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.consensus.records import Record
from paxos.core.messages import Message
from tests.codec.examples import (
    MESSAGE_TYPES,
    MESSAGES,
    MESSAGES_2,
    MESSAGES_3,
    MESSAGES_4,
    MESSAGES_6,
    MESSAGES_8,
    MESSAGES_9,
    MESSAGES_10,
    MESSAGES_11,
    MESSAGES_12,
    MESSAGES_FOLLOWER_READS,
    RECORD_TYPES,
    RECORDS,
    RECORDS_2,
    RECORDS_3,
)

END = "92 cd01f4 c410 000102030405060708090a0b0c0d0e0f"

FRAMES_3 = [
    ("Heartbeat", f"16 97 cd012c 920702 c3 29 c0 c0 {END}"),
    ("Heartbeat", "16 97 cd012c 920702 c3 29 c0 92 29 c407 726573756c7473 92 01 c401 70"),
]

ENTRIES_3 = {"PeerLogRecord": f"36 92 92 03 67 {END}"}


def test_golden_bytes_cover_every_message_and_record_type() -> None:
    assert [name for name, _ in FRAMES_3] == [type(message).__name__ for message in MESSAGES_3]
    assert list(ENTRIES_3) == [type(record).__name__ for record in RECORDS_3]
    messages = (
        *MESSAGES,
        *MESSAGES_2,
        *MESSAGES_3,
        *MESSAGES_FOLLOWER_READS,
        *MESSAGES_4,
        *MESSAGES_6,
        *MESSAGES_8,
        *MESSAGES_9,
        *MESSAGES_10,
        *MESSAGES_11,
        *MESSAGES_12,
    )
    assert {type(message) for message in messages} == set(MESSAGE_TYPES)
    records = (*RECORDS, *RECORDS_2, *RECORDS_3)
    assert {type(record) for record in records} == set(RECORD_TYPES)


@pytest.mark.parametrize(
    ("message", "frame"),
    [(message, frame) for message, (_, frame) in zip(MESSAGES_3, FRAMES_3, strict=True)],
    ids=[name for name, _ in FRAMES_3],
)
def test_level_3_message_bytes_are_unchanged(message: Message, frame: str) -> None:
    golden = bytes.fromhex(frame)
    assert codec.encode(message).hex(" ") == golden.hex(" ")
    assert codec.decode(golden) == message


@pytest.mark.parametrize("record", RECORDS_3, ids=lambda record: type(record).__name__)
def test_format_3_record_bytes_are_unchanged(record: Record) -> None:
    golden = bytes.fromhex(ENTRIES_3[type(record).__name__])
    assert codec.encode_record(record).hex(" ") == golden.hex(" ")
    assert codec.decode_record(golden) == record


def test_peer_log_records_are_tagged_as_format_3() -> None:
    versions = {codec.encode_record(record)[0] >> 4 for record in RECORDS_3}
    assert versions == {codec.RECORD_VERSION_PEER_LOGS} == {3}
