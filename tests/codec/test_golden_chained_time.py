"""Golden bytes of values that name the timestamp that they follow. Never edit them."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.consensus.ballot import Ballot
from paxos.core.messages import Accept, Decided, Promise, Report
from tests.codec.examples import CHAINED, RECORDS_CHAINED

BALLOT = Ballot(7, 2)
BYTES = "94 cd03e8 c408 636f6d6d616e6473 05 09"


def test_message_bytes_with_a_chained_timestamp_are_unchanged() -> None:
    promise = Promise(BALLOT, 41, None, 41, 0, 9, (Report(42, BALLOT, CHAINED),))
    for message, frame in (
        (Accept(BALLOT, 42, CHAINED, 41), f"13 94 920702 2a {BYTES} 29"),
        (promise, f"12 96 920702 29 c0 29 00 09 93 2a 920702 {BYTES}"),
        (Decided(42, (CHAINED,), 43), f"19 92 2a 2b {BYTES}"),
    ):
        assert codec.encode(message) == bytes.fromhex(frame)
        assert codec.decode(bytes.fromhex(frame)) == message


def test_record_bytes_with_a_chained_timestamp_are_unchanged() -> None:
    entries = (f"43 93 920702 2a {BYTES}", f"44 92 2a {BYTES}")
    for record, entry in zip(RECORDS_CHAINED, entries, strict=True):
        assert codec.encode_record(record) == bytes.fromhex(entry)
        assert codec.decode_record(bytes.fromhex(entry)) == record


@pytest.mark.parametrize(
    "entry", [f"34 92 2a {BYTES}", "44 92 2a 94 c0 c400 05 09", "44 92 2a 94 01 c400 05 c0"]
)
def test_chained_timestamp_record_in_an_old_format_or_missing_a_field_is_rejected(
    entry: str,
) -> None:
    with pytest.raises(codec.ProtocolError):
        codec.decode_record(bytes.fromhex(entry))
