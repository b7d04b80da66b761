"""Golden bytes of ACL log entries. A failure means incompatibility with old logs or nodes.

Never edit the bytes: a later feature level gets its own table.
"""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.acl import ACCESS
from paxos.core.config import Change, Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, Record
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.core.messages import OpenSession, Proved, Submit

GRANT = Submit(5, 9, 8, ACCESS, (b"grant",))
GRANT_BYTES = "0b 0000000000000005 0000000000000009 08 a7 2e616363657373 c405 6772616e74"
OPENING_BYTES = "02 000000000000004d 0000000000000000"
BATCH = f"a4 616e6e61 c421 {GRANT_BYTES} a3 626f62 c411 {OPENING_BYTES}"

CHANGED = Value(None, b"anna", Change(Configuration(2, Quorums.majority([Voter(1, 1)]), feature=3)))
CHANGED_BYTES = "93 c0 c404 616e6e61 c40d 9602030201010195010101a000"

RECORDS: list[tuple[Record, str]] = [
    (AcceptedRecord(Ballot(7, 2), 42, CHANGED), f"33 93 920702 2a {CHANGED_BYTES}"),
    (DecidedRecord(42, CHANGED), f"34 92 2a {CHANGED_BYTES}"),
]


def test_acl_submission_bytes_are_unchanged() -> None:
    golden = bytes.fromhex(GRANT_BYTES)
    assert codec.encode(GRANT).hex(" ") == golden.hex(" ")
    assert codec.decode(golden) == GRANT


def test_batch_bytes_with_sender_identities_are_unchanged() -> None:
    sent = [("anna", GRANT), ("bob", OpenSession(77))]
    batch = b"".join(
        codec.encode_sender(name) + codec.wrap_submission(codec.encode_submission(each))
        for name, each in sent
    )
    assert batch.hex(" ") == bytes.fromhex(BATCH).hex(" ")
    assert codec.unpack_batch(batch) == [Proved("anna"), GRANT, Proved("bob"), OpenSession(77)]


@pytest.mark.parametrize(("record", "entry"), RECORDS, ids=lambda each: type(each).__name__)
def test_change_record_bytes_with_requester_identity_are_unchanged(
    record: Record, entry: str
) -> None:
    golden = bytes.fromhex(entry)
    assert codec.encode_record(record).hex(" ") == golden.hex(" ")
    assert codec.decode_record(golden) == record


def test_overlong_sender_name_is_rejected() -> None:
    with pytest.raises(ValueError, match="at most 1024 bytes"):
        codec.encode_sender("x" * 1025)
