"""The bytes that feature level 10 added. Never edit them."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.consensus.ballot import Ballot
from paxos.core.messages import Busy


@pytest.mark.parametrize(
    ("message", "frame"),
    [(Busy(), "36 92 920000 00"), (Busy(Ballot(3, 1), 41), "36 92 920301 29")],
)
def test_message_bytes_are_unchanged(message, frame):
    assert codec.encode(message) == bytes.fromhex(frame)
    assert codec.decode(bytes.fromhex(frame)) == message


@pytest.mark.parametrize(
    "frame", ["36 90", "36 91 920301", "36 92 920301 ff", "36 93 920301 29 00"]
)
def test_busy_with_invalid_fields_is_rejected(frame):
    with pytest.raises(codec.ProtocolError):
        codec.decode(bytes.fromhex(frame))
