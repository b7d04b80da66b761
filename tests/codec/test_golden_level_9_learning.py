"""The bytes that feature level 9 added for follower learning. Never edit them."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.consensus.ballot import Ballot
from paxos.core.messages import BarrierAnswer, SubscribeResults, SubscribeVotes


@pytest.mark.parametrize(
    ("message", "frame"),
    [
        (SubscribeResults(5), "0e 91 05"),
        (SubscribeVotes(), "35 90"),
        (BarrierAnswer(4, Ballot(3, 1), 41, 43), "31 94 04 920301 29 2b"),
    ],
)
def test_message_bytes_are_unchanged(message, frame):
    assert codec.encode(message) == bytes.fromhex(frame)
    assert codec.decode(bytes.fromhex(frame)) == message


@pytest.mark.parametrize("frame", ["31 94 04 920301 29 00", "31 95 04 920301 29 2b 2c"])
def test_barrier_response_with_an_invalid_tail_is_rejected(frame):
    with pytest.raises(codec.ProtocolError):
        codec.decode(bytes.fromhex(frame))
