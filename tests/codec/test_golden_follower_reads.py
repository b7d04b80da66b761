"""Golden bytes of follower reads. A failure means incompatibility with nodes or clients.

Never edit the bytes: a later feature level gets its own table.
"""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.messages import Message
from tests.codec.examples import MESSAGES_FOLLOWER_READS

FRAMES = [
    "30 92 cd012c 920702",
    "31 93 cd012c 920702 29",
    "0a 95 04 ce0007a120 a6636f6e666967 c4036b6579 29",
    "28 95 04 00 2a c40576616c7565 cd06a4",
]


@pytest.mark.parametrize(
    ("message", "frame"),
    list(zip(MESSAGES_FOLLOWER_READS, FRAMES, strict=True)),
    ids=lambda each: type(each).__name__,
)
def test_follower_read_message_bytes_are_unchanged(message: Message, frame: str) -> None:
    golden = bytes.fromhex(frame)
    assert codec.encode(message).hex(" ") == golden.hex(" ")
    assert codec.decode(golden) == message
