"""Golden bytes of calendar time. A failure means incompatibility with old logs or nodes.

Never edit the bytes: a later feature level gets its own table.
"""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import Record
from paxos.core.consensus.value import NOOP
from paxos.core.messages import Accept, Decided, Message, Promise, Report
from tests.codec.examples import DATED, RECORDS_DATED

BALLOT = Ballot(7, 2)
BYTES = "93 cd03e8 c408 636f6d6d616e6473 05"

FRAMES: list[tuple[Message, str]] = [
    (Accept(BALLOT, 42, DATED, 41), f"13 94 920702 2a {BYTES} 29"),
    (
        Promise(BALLOT, 41, None, 41, 0, 9, (Report(42, BALLOT, DATED),)),
        f"12 96 920702 29 c0 29 00 09 93 2a 920702 {BYTES}",
    ),
    (Decided(42, (DATED, NOOP), 43), f"19 92 2a 2b {BYTES} 92 c0 c400"),
]

ENTRIES = [f"33 93 920702 2a {BYTES}", f"34 92 2a {BYTES}"]


@pytest.mark.parametrize(("message", "frame"), FRAMES, ids=lambda each: type(each).__name__)
def test_message_bytes_with_calendar_time_are_unchanged(message: Message, frame: str) -> None:
    golden = bytes.fromhex(frame)
    assert codec.encode(message).hex(" ") == golden.hex(" ")
    assert codec.decode(golden) == message


@pytest.mark.parametrize(
    ("record", "entry"),
    list(zip(RECORDS_DATED, ENTRIES, strict=True)),
    ids=lambda each: type(each).__name__,
)
def test_record_bytes_with_calendar_time_are_unchanged(record: Record, entry: str) -> None:
    golden = bytes.fromhex(entry)
    assert codec.encode_record(record).hex(" ") == golden.hex(" ")
    assert codec.decode_record(golden) == record


def test_calendar_time_is_rejected_in_record_formats_before_3() -> None:
    for entry, tag in zip(ENTRIES, ("13", "24"), strict=True):
        with pytest.raises(codec.ProtocolError, match="is not allowed in a record"):
            codec.decode_record(bytes.fromhex(tag + entry[2:]))
