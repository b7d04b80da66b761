"""Framing a byte stream: any split gives the same frames, and bad input uses bounded memory."""

from __future__ import annotations

import contextlib
import itertools
import tracemalloc
from collections.abc import Callable, Iterator

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from transports.framing import FrameDecoder, encode_frames

SMALL = 1_000


def cut_all(pieces: list[bytes], limit: int = SMALL) -> tuple[list[bytes], str]:
    cutter = FrameDecoder(limit, max(map(len, pieces), default=1))
    frames = [frame for piece in pieces for frame in cutter.feed(piece)]
    return frames, cutter.error


@contextlib.contextmanager
def traced() -> Iterator[Callable[[], int]]:
    """Yield a function that returns the peak memory use since entry, in bytes."""
    running = tracemalloc.is_tracing()
    if not running:
        tracemalloc.start()
    tracemalloc.reset_peak()
    before, _ = tracemalloc.get_traced_memory()
    try:
        yield lambda: tracemalloc.get_traced_memory()[1] - before
    finally:
        if not running:
            tracemalloc.stop()


def test_stream_split_at_every_byte_gives_the_same_frames() -> None:
    frames = [b"", b"a", b"\xc4" * 31, b"b" * 255, b"c" * 256, b"d" * 999]
    stream = encode_frames(frames)
    for split in range(len(stream) + 1):
        assert cut_all([stream[:split], stream[split:]]) == (frames, "")
    assert cut_all([stream[i : i + 1] for i in range(len(stream))]) == (frames, "")


@pytest.mark.parametrize("size", [0, 255, 256, 65_535, 65_536, 200_000])
def test_frame_of_each_header_size_is_msgpack_bin(size: int) -> None:
    stream = encode_frames([b"x" * size])
    assert stream == msgpack.packb(b"x" * size)
    assert cut_all([stream], size) == ([b"x" * size], "")


@pytest.mark.parametrize("limit", [0, 10, 255, 256, 70_000])
def test_encoding_an_oversized_frame_raises(limit: int) -> None:
    assert encode_frames([b"x" * limit], limit)
    with pytest.raises(ValueError, match=f"{limit + 1} bytes; the limit is {limit}"):
        encode_frames([b"fits" * (limit > 3), b"x" * (limit + 1)], limit)


@pytest.mark.parametrize("limit", [0, 10, 255, 256, 70_000])
def test_decoding_an_oversized_frame_sets_an_error(limit: int) -> None:
    over = encode_frames([b"x" * (limit + 1)], limit + 1)
    assert cut_all([encode_frames([b""]) + over], limit)[0] == [b""]
    assert cut_all([encode_frames([b""]) + over], limit)[1] != ""
    assert cut_all([encode_frames([b"x" * limit])], limit) == ([b"x" * limit], "")


@pytest.mark.parametrize(
    "stranger",
    [
        msgpack.packb(each)
        for each in (None, True, 1, -1, 2**40, 1.5, "", "text", [], [b"x"], {}, {b"x": b"y"})
    ]
    + [
        msgpack.packb(msgpack.ExtType(1, b"x")),
        msgpack.packb(msgpack.ExtType(1, b"")),
        msgpack.packb(msgpack.Timestamp(1)),
        b"\xc7\x00\xff",  # a time stamp of no length
        b"\xc1",  # the one byte msgpack never uses
        b"\x81" * 600,  # nested deeper than any stack
    ],
)
def test_decoding_stops_at_the_first_non_binary_msgpack_value(stranger: bytes) -> None:
    cutter = FrameDecoder(SMALL)
    assert cutter.feed(encode_frames([b"before"]) + stranger + encode_frames([b"after"])) == [
        b"before"
    ]
    assert cutter.error
    assert cutter.feed(encode_frames([b"later"])) == []


@pytest.mark.parametrize(
    "header",
    [
        b"\xc6\xff\xff\xff\xff",
        b"\xdb\xff\xff\xff\xff",
        b"\xdd\xff\xff\xff\xff",
        b"\xdf\xff\xff\xff\xff",
        b"\xc9\xff\xff\xff\xff\x01",
    ],
)
def test_huge_declared_length_uses_bounded_memory(header: bytes) -> None:
    limit, piece = 100_000, 10_000
    cutter = FrameDecoder(limit, piece)
    zeros = bytes(piece)
    with traced() as peak_bytes:
        cutter.feed(header)
        for _ in range(1_000):
            cutter.feed(zeros)
        assert peak_bytes() <= 4 * limit
    assert cutter.error


def test_incomplete_frame_fails_at_the_size_limit() -> None:
    cutter = FrameDecoder(SMALL, 100)
    cutter.feed(b"\xc6\x00\x10\x00\x00")
    pieces = 0
    while not cutter.error:
        assert cutter.feed(bytes(100)) == []
        pieces += 1
    assert pieces * 100 <= SMALL + 200


def test_idle_decoder_uses_little_memory() -> None:
    with traced() as peak_bytes:
        cutters = [FrameDecoder() for _ in range(20)]
        for cutter in cutters:
            assert cutter.feed(encode_frames([b"hello", b"x" * 300])) == [b"hello", b"x" * 300]
        assert peak_bytes() < len(cutters) * 1024
        for cutter in cutters:
            assert cutter.feed(encode_frames([b"hello"])[:-1]) == []
        # Most of it is msgpack's own parse stack.
        assert peak_bytes() < len(cutters) * 64 * 1024


@pytest.mark.slow
@given(st.lists(st.lists(st.sampled_from(b"\x00\x01\x02\xc4\xc5"), max_size=8).map(bytes)))
def test_fast_path_decoder_matches_the_msgpack_unpacker(pieces: list[bytes]) -> None:
    by_hand, unpacking = FrameDecoder(), FrameDecoder()
    unpacking.feed(encode_frames([bytes(2000)]))
    for piece in pieces:
        assert (by_hand.feed(piece), by_hand.error) == (unpacking.feed(piece), unpacking.error)


@given(st.lists(st.binary(max_size=SMALL), max_size=20), st.data())
def test_frames_round_trip_under_arbitrary_splits(frames: list[bytes], data: st.DataObject) -> None:
    stream = encode_frames(frames, SMALL)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=8)))
    bounds = [0, *cuts, len(stream)]
    pieces = [stream[a:b] for a, b in itertools.pairwise(bounds)]
    assert cut_all(pieces) == (frames, "")


@given(st.lists(st.binary(max_size=300), max_size=10))
def test_arbitrary_bytes_yield_bounded_frames_or_an_error(
    pieces: list[bytes],
) -> None:
    cutter = FrameDecoder(50, 300)
    for piece in pieces:
        before = cutter.error
        frames = cutter.feed(piece)
        assert all(type(frame) is bytes and len(frame) <= 50 for frame in frames)
        assert not (before and frames)


@given(st.lists(st.binary(max_size=40), min_size=1, max_size=5), st.binary(max_size=60))
def test_trailing_garbage_does_not_affect_earlier_frames(frames: list[bytes], junk: bytes) -> None:
    arrived, _ = cut_all([encode_frames(frames, SMALL) + junk])
    assert arrived[: len(frames)] == frames


@pytest.mark.parametrize("said", [b"HTTP/1.1 400 Bad Request\r\n", b"GET / HTTP/1.1\r\n"])
def test_http_input_error_mentions_websocket_urls(said: bytes) -> None:
    assert cut_all([said]) == ([], "peer uses HTTP (ws:// or wss://), but this side does not")
