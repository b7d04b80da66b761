"""Configurations have one canonical encoding, and invalid input is rejected safely."""

from __future__ import annotations

import itertools
import tracemalloc
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos import codec
from paxos.codec import INTEGER_MAX, ProtocolError
from paxos.codec import configuration as configuration_codec
from paxos.codec.configuration import CONFIGURATION_BYTES_MAX, QUORUM_SETS_MAX, URL_BYTES_MAX
from paxos.core.config import NODES_MAX, Configuration, Governing, Member
from paxos.core.consensus.quorum import Quorums, QuorumSets
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Voter
from tests.codec.examples import (
    CONFIGURATION,
    SMALL_CONFIGURATION,
    configuration_sequences,
    configurations,
)
from tests.codec.type_check import type_errors

LARGE = configuration_codec.pack(CONFIGURATION)


def _bytes(*objects: object) -> bytes:
    return b"".join(msgpack.packb(each) for each in objects)


@pytest.mark.slow
@given(configurations())
def test_configuration_round_trips_with_exact_types(
    configuration: Configuration,
) -> None:
    back = configuration_codec.unpack(configuration_codec.pack(configuration))
    assert back == configuration
    assert type_errors(back) == []


@pytest.mark.slow
@given(configuration_sequences())
def test_configuration_sequence_round_trips(
    governing: tuple[Governing, ...],
) -> None:
    assert codec.decode_configurations(codec.encode_configurations(governing)) == governing


def _assert_rejected_or_canonical(packed: bytes) -> None:
    """Assert that unpacking raises ConfigurationInvalid or round-trips to the same bytes."""
    try:
        configuration = configuration_codec.unpack(packed)
    except ConfigurationInvalid:
        return
    assert type_errors(configuration) == []
    assert configuration_codec.pack(configuration) == packed


@given(st.binary(max_size=200))
def test_arbitrary_bytes_raise_only_configuration_invalid(packed: bytes) -> None:
    _assert_rejected_or_canonical(packed)
    _assert_rejected_or_canonical(b"\x96\x01\x01" + packed)


@pytest.mark.slow
@given(configurations(), st.integers(0), st.integers(1, 255))
def test_configuration_with_a_corrupt_byte_is_rejected_or_canonical(
    configuration: Configuration, position: int, change: int
) -> None:
    changed = bytearray(configuration_codec.pack(configuration))
    changed[position % len(changed)] ^= change
    _assert_rejected_or_canonical(bytes(changed))


def test_truncated_configuration_or_trailing_byte_is_rejected() -> None:
    for length in range(len(LARGE)):
        with pytest.raises(ConfigurationInvalid):
            configuration_codec.unpack(LARGE[:length])
    with pytest.raises(ConfigurationInvalid):
        configuration_codec.unpack(LARGE + b"\x00")


ONE = (1, 101, 1, "tcp://a:1", 0)
TWO = (2, 102, 1, "", 0)
HEAD = (1, 2, 3, 2, 1, 2)

INVALID: dict[str, tuple[list[Any], str]] = {
    "nothing": ([], "not enough values"),
    "a head that is no array": ([7, ONE], "the header is not an array"),
    "a head of five": ([HEAD[:5], ONE], "not enough values"),
    "a head of eight": ([(*HEAD, True, 1), ONE], "exceeds"),
    "no members": ([HEAD], "0 members"),
    "a member too few": ([HEAD, ONE], "1 members, expected 2"),
    "a member too many": ([HEAD, ONE, TWO, (3, 103, 0, "", 0)], "3 members, expected 2"),
    "a number of members that is a float": ([(1, 2, 3, 2.0, 1, 2), ONE, TWO], "expected a number"),
    "a member that is no array": ([HEAD, 7, TWO], "a member is not an array"),
    "a member of four": ([HEAD, ONE[:4], TWO], "not enough values"),
    "too many members": ([HEAD, *[ONE] * (NODES_MAX + 1)], "1 to 99 allowed"),
    "a url that is bytes": ([HEAD, (1, 1, 1, b"", 0), TWO], "URL is not a string"),
    "a url that is too long": ([HEAD, (1, 1, 1, "u" * (URL_BYTES_MAX + 1), 0), TWO], "exceeds"),
    "a part that is none": ([HEAD, (1, 1, 3, "", 0), TWO], "3 is not a valid Part"),
    "a node that is true": ([HEAD, (True, 1, 1, "", 0), TWO], "expected a number"),
    "an incarnation that is negative": ([HEAD, (1, -1, 1, "", 0), TWO], "expected a number"),
    "a priority too high": ([HEAD, (1, 1, 1, "", INTEGER_MAX + 1), TWO], "expected a number"),
    "a version that is a text": ([("1", *HEAD[1:]), ONE, TWO], "expected a number"),
    "a version of 0": ([(0, *HEAD[1:]), ONE, TWO], "numbered from 1"),
    "a feature of 0": ([(1, 0, *HEAD[2:]), ONE, TWO], "numbered from 1"),
    "node 0": ([HEAD, (0, 1, 1, "", 0), ONE], "from 1"),
    "the same node twice": ([HEAD, ONE, (1, 102, 1, "", 0)], "share a node id"),
    "members out of order": ([HEAD, TWO, ONE], "in order"),
    "the next node a member's": ([(1, 2, 2, 2, 1, 2), ONE, TWO], "next_node must be above"),
    "the next node left out": ([(1, 2, 0, 2, 1, 2), ONE, TWO], "not in canonical encoding"),
    "quorums that need not meet": ([(1, 2, 3, 2, 1, 1), ONE, TWO], "might not intersect"),
    "a size and names": ([(1, 2, 3, 2, b"\x01\x00", 2), ONE, TWO], "expected a number"),
    "no voters": ([(1, 2, 3, 1, 1, 1), (1, 1, 0, "", 0)], "at least one voter"),
    "only witnesses": ([(1, 2, 3, 1, 1, 1), (1, 1, 2, "", 0)], "full voters"),
    "no named quorums": ([(1, 2, 3, 2, b"", b""), ONE, TWO], "at least one quorum"),
    "an empty quorum": ([(1, 2, 3, 2, b"\x00", b"\x01\x00"), ONE, TWO], "at least one voter"),
    "named quorums apart": ([(1, 2, 3, 2, b"\x01\x00", b"\x01\x01"), ONE, TWO], "do not intersect"),
    "a quorum of nobody there": (
        [(1, 2, 3, 2, b"\x01\x02", b"\x01\x00"), ONE, TWO],
        "an unknown member",
    ),
    "a quorum with a learner": (
        [(1, 2, 3, 2, b"\x01\x01", b"\x01\x01"), ONE, (2, 102, 0, "", 0)],
        "does not vote",
    ),
    "a quorum cut short": (
        [(1, 2, 3, 2, b"\x02\x00", b"\x01\x00"), ONE, TWO],
        "not in canonical encoding",
    ),
    "a quorum named twice": (
        [(1, 2, 3, 2, b"\x01\x00\x01\x00", b"\x01\x00"), ONE, TWO],
        "not in canonical encoding",
    ),
    "a quorum out of order": (
        [(1, 2, 3, 2, b"\x02\x01\x00", b"\x01\x00"), ONE, TWO],
        "not in canonical encoding",
    ),
}


@pytest.mark.parametrize(("objects", "says"), INVALID.values(), ids=INVALID.keys())
def test_invalid_configuration_is_rejected_with_the_reason(objects: list[Any], says: str) -> None:
    packed = _bytes(*objects)
    with pytest.raises(ConfigurationInvalid, match=says):
        configuration_codec.unpack(packed)
    # The same within a message, which a peer or a client may send.
    for frame in (
        b"\x07" + _bytes((4, packed)),
        b"\x13" + _bytes(((1, 2), 3, (None, b"", packed), 4)),
        b"\x12" + _bytes(((1, 2), 3, None, 4, 5, 6), (7, None, (None, b"", packed))),
    ):
        with pytest.raises(ProtocolError, match=says):
            codec.decode(frame)


def test_noncanonical_integer_is_rejected() -> None:
    assert SMALL_CONFIGURATION.version == 5
    packed = configuration_codec.pack(SMALL_CONFIGURATION)
    with pytest.raises(ConfigurationInvalid, match="not in canonical encoding"):
        configuration_codec.unpack(packed.replace(b"\x96\x05", b"\x96\xcc\x05", 1))


def test_oversized_configuration_is_rejected_before_parsing() -> None:
    with pytest.raises(ConfigurationInvalid, match="configuration is too large"):
        configuration_codec.unpack(LARGE + bytes(CONFIGURATION_BYTES_MAX))


def _explicit_quorums(count: int) -> QuorumSets:
    """Return quorums of a hub and any half of the others."""
    voters = [Voter(node, 1) for node in range(1, 14)]
    halves = itertools.combinations(voters[1:], 6)
    sets = frozenset(frozenset((voters[0], *half)) for half in itertools.islice(halves, count))
    return QuorumSets(frozenset(voters), sets, sets)


def test_configuration_with_maximum_explicit_quorums_round_trips() -> None:
    configuration = Configuration(1, _explicit_quorums(QUORUM_SETS_MAX))
    packed = configuration_codec.pack(configuration)
    assert configuration_codec.unpack(packed) == configuration


def test_configuration_with_maximum_members_and_url_length_round_trips() -> None:
    url = "tcp://" + "h" * (URL_BYTES_MAX - 6)
    members = tuple(
        Member(2**62 + node, 2**63 - 1, url=url, priority=2**63 - 1) for node in range(NODES_MAX)
    )
    quorums = Quorums.majority([member.voter for member in members])
    configuration = Configuration(2**63 - 1, quorums, members)
    packed = configuration_codec.pack(configuration)
    assert len(packed) < CONFIGURATION_BYTES_MAX
    assert configuration_codec.unpack(packed) == configuration


@pytest.mark.parametrize(
    "configuration",
    [
        Configuration(1, _explicit_quorums(QUORUM_SETS_MAX + 1)),
        replace(SMALL_CONFIGURATION, members=(Member(1, 101, url="u" * 513),)),
        replace(SMALL_CONFIGURATION, members=(Member(1, 101, priority=-1),)),
        replace(SMALL_CONFIGURATION, next_node=2**64),
    ],
    ids=["quorums", "url", "priority", "next node"],
)
def test_encoding_a_configuration_over_a_limit_raises_value_error(
    configuration: Configuration,
) -> None:
    with pytest.raises(ValueError, match="cannot be encoded"):
        configuration_codec.pack(configuration)


ROW = (3, configuration_codec.pack(SMALL_CONFIGURATION))
NEXT = configuration_codec.pack(replace(SMALL_CONFIGURATION, version=6))

INVALID_SEQUENCES: dict[str, tuple[bytes, str]] = {
    "none": (b"", "configurations is empty"),
    "no array": (_bytes(7), "its first slot"),
    "one field": (_bytes((3,)), "not enough values"),
    "three fields": (_bytes((*ROW, 1)), "too many values"),
    "slot 0": (_bytes((0, ROW[1])), "from 1"),
    "a configuration that is a text": (_bytes((3, "x")), "expected bytes"),
    "a configuration that is none": (_bytes((3, b"x")), "not an array"),
    "cut short": (_bytes(ROW)[:-1], "is truncated"),
    "the same slot twice": (_bytes(ROW, (3, NEXT)), "not consecutive"),
    "the same version twice": (_bytes(ROW, (4, ROW[1])), "not consecutive"),
    "a version left out": (
        _bytes(ROW, (4, configuration_codec.pack(replace(SMALL_CONFIGURATION, version=7)))),
        "not consecutive",
    ),
}


@pytest.mark.parametrize(
    ("packed", "says"), INVALID_SEQUENCES.values(), ids=INVALID_SEQUENCES.keys()
)
def test_invalid_configuration_sequence_is_rejected_with_the_reason(
    packed: bytes, says: str
) -> None:
    with pytest.raises(ProtocolError, match=says):
        codec.decode_configurations(packed)


@given(st.binary(max_size=100))
def test_decoding_arbitrary_bytes_as_a_sequence_raises_only_protocol_error(packed: bytes) -> None:
    for each in (packed, _bytes(ROW) + packed):
        try:
            codec.decode_configurations(each)
        except ProtocolError:
            continue


@pytest.mark.parametrize("unit", ["dd", "dc0100", "95", "90", "c0", "9096", "db", "c6", "a0"])
def test_forged_lengths_use_memory_proportional_to_the_input(unit: str) -> None:
    size = CONFIGURATION_BYTES_MAX - 100
    body = bytes.fromhex(unit) * (size // (len(unit) // 2))
    for packed in (body, _bytes(HEAD) + body, _bytes(HEAD, ONE) + body):
        tracemalloc.start()
        try:
            _assert_rejected_or_canonical(packed)
            assert tracemalloc.get_traced_memory()[1] < 40 * size
        finally:
            tracemalloc.stop()
