"""The bytes that feature level 6 added. Never edit them: add a file for the next level."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.messages import Activate, Malformed, OpenSession
from paxos.core.serving.results import REJECTED_PLACEHOLDER
from paxos.core.serving.versions import encode_batch_item
from paxos.core.state_machine import CRASH_PREFIX
from tests.codec.examples import MESSAGES_6

FRAMES = ["33 91 c3 94 a3696e76 01 02 c402 7b7d", "33 91 c2"]

ENTRY = Activate("inv", 3, 2, b"{}")
ENTRY_BYTES = "91 c6 00000017 0000000000000003 0000000000000002 0003 696e76 7b7d"


@pytest.mark.parametrize(("message", "frame"), list(zip(MESSAGES_6, FRAMES, strict=True)), ids=str)
def test_level_6_message_bytes_are_unchanged(message, frame):
    assert codec.encode(message) == bytes.fromhex(frame)
    assert codec.decode(bytes.fromhex(frame)) == message


def test_activation_bytes_are_unchanged():
    opening = codec.wrap_submission(codec.encode_submission(OpenSession(7)))
    assert encode_batch_item(ENTRY) == bytes.fromhex(ENTRY_BYTES)
    assert codec.unpack_batch(bytes.fromhex(ENTRY_BYTES) + opening) == [ENTRY, OpenSession(7)]


def test_replicated_error_texts_are_unchanged():
    assert REJECTED_PLACEHOLDER == b"<rejected with CommandFailed>"
    assert CRASH_PREFIX == "unhandled exception in the state machine: "


def test_client_cannot_forge_an_activation():
    forged = codec.wrap_submission(bytes.fromhex(ENTRY_BYTES))
    assert codec.unpack_batch(forged) == [Malformed(0, 0)]


@pytest.mark.parametrize(
    "item",
    [
        "91 c401 00",  # truncated header
        "91 c412 0000000000000003 0000000000000002 0003",  # truncated name
        "91 c412 0000000000000003 0000000000000000 0000",  # version 0
        "91 c413 0000000000000003 0000000000000002 0001 ff",  # the name is not UTF-8
        "91 07",
        "92 c400 c400",
    ],
)
def test_malformed_activation_stops_batch_decoding(item):
    assert codec.unpack_batch(bytes.fromhex(item)) == [Malformed(0, 0)]


@pytest.mark.parametrize("frame", ["33 91 c3 07", "33 91 c3 94 a0 00 01 c400", "33 91 01"])
def test_malformed_version_report_is_rejected(frame):
    with pytest.raises(codec.ProtocolError):
        codec.decode(bytes.fromhex(frame))
