"""Batch decoding is deterministic for both valid and malformed submissions."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from paxos import codec
from paxos.core.acl import ACCESS
from paxos.core.events import Submission
from paxos.core.messages import LeaderEntry, Malformed, OpenSession, Proved, Redirect, Submit
from tests.codec.examples import blobs, numbers, rows, start_numbers, texts
from tests.codec.malformed_submissions import HEADER, MALFORMED_SUBMISSIONS

GOOD = Submit(5, 9, 8, "config", (b"put", b""))
OPENING = OpenSession(77)

submissions = st.one_of(
    st.builds(Submit, numbers, start_numbers, numbers, texts, rows(blobs, 1)),
    st.builds(OpenSession, numbers),
)


def wrapped(*found: Submit | OpenSession) -> bytes:
    return b"".join(codec.wrap_submission(codec.encode_submission(each)) for each in found)


def complete_submissions_before(found: list[Submit | OpenSession], place: int) -> tuple[int, int]:
    """Return how many wrapped submissions end at or before a byte, and their size together."""
    count = size = 0
    for each in found:
        more = len(wrapped(each))
        if size + more > place:
            break
        count, size = count + 1, size + more
    return count, size


@pytest.mark.slow
@given(st.lists(submissions, max_size=8))
def test_batch_round_trips_in_order(
    found: list[Submit | OpenSession],
) -> None:
    assert codec.unpack_batch(wrapped(*found)) == found


@pytest.mark.slow
@given(st.lists(submissions, max_size=3), st.binary(max_size=60), st.lists(submissions, max_size=3))
def test_garbage_submission_does_not_affect_the_rest_of_the_batch(
    before: list[Submit | OpenSession], nonsense: bytes, after: list[Submit | OpenSession]
) -> None:
    batch = wrapped(*before) + codec.wrap_submission(nonsense) + wrapped(*after)
    unpacked = codec.unpack_batch(batch)
    assert len(unpacked) == len(before) + 1 + len(after)
    assert unpacked[: len(before)] == before
    assert unpacked[len(before) + 1 :] == after


@pytest.mark.parametrize(
    "payload", MALFORMED_SUBMISSIONS.values(), ids=MALFORMED_SUBMISSIONS.keys()
)
def test_malformed_submission_is_identified_and_the_rest_is_decoded(payload: bytes) -> None:
    batch = wrapped(GOOD) + codec.wrap_submission(payload) + wrapped(OPENING, GOOD)
    header = (0, 0) if len(payload) < len(HEADER) else codec.submission_header(payload)
    assert codec.unpack_batch(batch) == [GOOD, Malformed(*header), OPENING, GOOD]


@pytest.mark.parametrize("payload", [b"", b"\x13", b"\x03" + HEADER[1:] + b"\x00\xa1m\xc4\x00"])
def test_batch_item_that_is_not_a_submission_is_malformed(payload: bytes) -> None:
    batch = codec.wrap_submission(payload) + wrapped(GOOD)
    assert codec.unpack_batch(batch) == [Malformed(0, 0), GOOD]


TAILS = {
    "a number": b"\x07",
    "nil": b"\xc0",
    "nil, then a sound submission": b"\xc0" + wrapped(GOOD),
    "a text": b"\xa1x",
    "a text cut short": b"\xa1",
    "a text that is too long": b"\xda\x04\x01" + b"x" * 1025,
    "a text that is not UTF-8": b"\xa1\xff",
    "an array": b"\x91\x07",
    "an array cut short": b"\x92\x07",
    "arrays without end": b"\x91" * 3000,
    "a map": b"\x81\x01\x02",
    "an extension": b"\xd4\x01\x02",
    "a byte that msgpack never uses": b"\xc1",
    "a header cut short": b"\xc6\x00",
    "bytes cut short": wrapped(GOOD)[:-1],
    "bytes cut short where a nil would do": wrapped(Submit(5, 9, 8, "m", (b"\xc0",)))[:-1],
    "bytes that claim the most": b"\xc6\xff\xff\xff\xff" + wrapped(GOOD),
}


@pytest.mark.parametrize("tail", TAILS.values(), ids=TAILS.keys())
def test_trailing_garbage_ends_the_batch_with_one_malformed_item(tail: bytes) -> None:
    expected = [GOOD, OPENING, Malformed(0, 0)]
    assert codec.unpack_batch(wrapped(GOOD, OPENING) + tail) == expected


@given(st.binary(max_size=120) | st.lists(st.integers(0x80, 0xDF), max_size=5).map(bytes))
@example(b"\x91\x01")  # a valid entry of the leader
@example(b"\xd8\x00")  # truncated entropy
def test_batch_of_arbitrary_bytes_never_raises(commands: bytes) -> None:
    unpacked = codec.unpack_batch(commands)
    assert bool(unpacked) == bool(commands)
    kinds = Submit | OpenSession | Malformed | Proved | LeaderEntry
    assert all(isinstance(each, kinds) for each in unpacked)


@pytest.mark.slow
@given(st.lists(submissions, min_size=1, max_size=4), st.integers(0), st.integers(1, 255))
def test_batch_with_a_corrupt_byte_keeps_the_earlier_submissions(
    found: list[Submit | OpenSession], position: int, change: int
) -> None:
    batch = bytearray(wrapped(*found))
    place = position % len(batch)
    batch[place] ^= change
    unpacked = codec.unpack_batch(bytes(batch))
    untouched, _ = complete_submissions_before(found, place)
    assert unpacked[:untouched] == found[:untouched]


@pytest.mark.slow
@given(st.lists(submissions, min_size=1, max_size=4), st.data())
def test_truncated_batch_keeps_the_complete_submissions(
    found: list[Submit | OpenSession], data: st.DataObject
) -> None:
    batch = wrapped(*found)
    length = data.draw(st.integers(0, len(batch) - 1))
    whole, size = complete_submissions_before(found, length)
    expected: list[object] = [*found[:whole]]
    if size < length:
        expected.append(Malformed(0, 0))
    assert codec.unpack_batch(batch[:length]) == expected


def test_batch_of_a_noop_is_empty() -> None:
    assert codec.unpack_batch(b"") == []


@pytest.mark.parametrize(
    ("sent", "header", "needs_name"),
    [
        (GOOD, (5, 9), False),
        (OPENING, (77, 0), False),
        (Submit(5, 9, 8, ACCESS, (b"grant",)), (5, 9), True),
        (Submit(5, 9, 8, "config", (bytes(300),)), (5, 9), False),
        (Submit(5, 9, 8, "config", (bytes(70_000),)), (5, 9), False),
    ],
    ids=["submit", "open session", "acl", "medium", "large"],
)
def test_submission_extracted_from_a_frame_can_be_batched(sent, header, needs_name) -> None:
    submission = codec.read_submission(3, codec.encode(sent))
    assert (submission.client, submission.session, submission.first) == (3, *header)
    assert submission.needs_name is needs_name
    assert codec.unpack_batch(submission.payload) == [sent]


def test_extracting_a_submission_from_another_frame_type_raises() -> None:
    with pytest.raises(codec.ProtocolError, match="neither a Submit nor an OpenSession"):
        codec.read_submission(3, codec.encode(Redirect(1)).ljust(20))


@pytest.mark.parametrize("payload", [codec.encode(GOOD), codec.encode(OPENING), b"", b"put"])
def test_submission_with_an_unwrapped_payload_raises_and_suggests_a_fix(payload: bytes) -> None:
    with pytest.raises(ValueError, match=r"paxos\.codec\.read_submission"):
        Submission(3, 5, 9, payload)


@pytest.mark.parametrize("tail", ["c0 c4 05", "c0 92", "c0 93 c0", "c0 cd", "c4 05", "91", "c0"])
def test_submission_with_an_invalid_tail_is_refused_alone_and_never_split(tail: str) -> None:
    frame = codec.encode(GOOD) + bytes.fromhex(tail)
    batch = codec.wrap_submission(frame) + wrapped(GOOD, GOOD)
    assert codec.unpack_batch(batch) == [Malformed(5, 9), GOOD, GOOD]
    work = codec.read_submission(1, frame).work
    assert work is not None
    assert work.commands == 1


def test_truncated_submission_is_malformed_below_level_13() -> None:
    batch = codec.wrap_submission(codec.encode(GOOD) + b"\x91") + wrapped(GOOD)
    assert codec.unpack_batch(batch, 12) == [Malformed(5, 9), GOOD]


@pytest.mark.parametrize("feature", [12, 13])
@pytest.mark.parametrize("tail", [b"\xc0\xc4\x09", b"\xc4\x09", b"\x92\x01", b"\xc1"])
@pytest.mark.parametrize("size", [1, 100_000])
def test_malformed_input_does_not_affect_a_later_call(feature: int, tail: bytes, size: int) -> None:
    submit = Submit(7, 1, 0, "kv", (bytes(size),))
    frame = codec.encode_submission(submit)
    batch = codec.wrap_submission(frame)
    for malformed in (codec.wrap_submission(frame + tail), batch + tail):
        codec.unpack_batch(malformed, feature)
        assert codec.unpack_batch(batch, 13) == [submit]
    with pytest.raises(codec.ProtocolError):
        codec.decode(frame + tail)
    assert codec.decode(frame) == submit
