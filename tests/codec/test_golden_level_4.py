"""Golden bytes of feature level 4. A failure means incompatibility with nodes or clients.

Never edit the bytes: a later feature level gets its own table.
"""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.messages import Message
from tests.codec.examples import MESSAGES_4

FRAMES = ["0c 93 04 11 2a", "32 94 08 c408 6469676573747321 03 c401 78"]


@pytest.mark.parametrize(
    ("message", "frame"),
    list(zip(MESSAGES_4, FRAMES, strict=True)),
    ids=lambda each: type(each).__name__,
)
def test_level_4_message_bytes_are_unchanged(message: Message, frame: str) -> None:
    golden = bytes.fromhex(frame)
    assert codec.encode(message).hex(" ") == golden.hex(" ")
    assert codec.decode(golden) == message
