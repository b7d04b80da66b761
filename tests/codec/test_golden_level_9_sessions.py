"""The bytes that feature level 9 added for sessions. Never edit them."""

from __future__ import annotations

from paxos import codec
from paxos.core.ids import CLOSE_REQUEST
from paxos.core.messages import Submit
from paxos.core.serving.sessions import SessionTable


def test_close_request_bytes_are_unchanged():
    message = Submit(5, CLOSE_REQUEST, 3, "", (b"",))
    payload = bytes.fromhex("01 0000000000000005 7ffffffffffffffe 03 a0 c400")
    assert codec.encode(message) == payload
    assert codec.decode_client(payload) == message


def test_session_table_ends_with_the_slot_of_the_last_expiry():
    before = bytes.fromhex("0000000000000000 0000000000000000")
    after = before + bytes.fromhex("0000000000000009")
    table = SessionTable(1)
    table.expire_results(9)
    assert b"".join(table.chunks()) == after
    for payload in (before, after):
        table.restore([payload[:16], b"", payload[16:]])
        assert b"".join(table.chunks()) == payload
