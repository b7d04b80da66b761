"""Fragments carry a frame unchanged, or close the connection."""

import pytest

from paxos.net.fragments import Fragmenter
from paxos.transport import FRAME_BYTES_MAX, FrameInvalid

A1, A2, A3, B1, B2, B3 = Fragmenter(4).split([b"aaaaAAAAaa", b"bbbbBBBBbb"])


def test_fragment_format_is_stable():
    assert bytes.fromhex("c1 0000000000000002 0000000a 00000008") + b"bb" == B3


def test_frames_of_any_size_are_reassembled_in_order():
    frames, receiver = [bytes(range(size)) for size in range(20)], Fragmenter(100)
    fragments = Fragmenter(4).split(frames)
    assert receiver.reassemble(fragments) == frames
    assert [frame for each in fragments for frame in receiver.reassemble([each])] == frames


def test_oversized_frame_is_left_for_the_channel_to_reject():
    assert len(Fragmenter(4096).split([bytes(FRAME_BYTES_MAX + 1)])) == 1


@pytest.mark.parametrize(
    ("fragments", "problem"),
    [
        ([A2], "out of order"),
        ([A1, A3], "out of order"),
        ([A1, A1], "out of order"),
        ([A1, B2, B3], "out of order"),
        ([A1[:-4]], "no payload"),
        ([A1, A2, A3 + b"a"], "byte 11 of 10"),
        ([A1[:9] + b"\xff" + A1[10:]], "limit"),
    ],
)
def test_malformed_or_misplaced_fragment_is_rejected(fragments, problem):
    with pytest.raises(FrameInvalid, match=problem):
        Fragmenter(4).reassemble(fragments)
