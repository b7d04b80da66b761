"""The binary format of a membership configuration in the log, messages and snapshots.

The format has no version number; later releases extend it under a higher feature level. The
encoding is canonical and no other encoding is accepted, so equal configurations give equal
snapshots. For any input, ``unpack`` uses bounded memory and raises only ``ConfigurationInvalid``.

The encoding is a sequence of msgpack objects. The first is ``[version, feature, next_node, number
of members, phase1, phase2]``, with a trailing ``true`` while versions are held. Each member follows
as ``[node, incarnation, part, url, priority]``. A phase is either a quorum size, or bytes that list
its quorums: for each one, its size and then the index of each of its members.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from msgpack import Unpacker, UnpackException

from paxos.codec.packer import packer
from paxos.core.config import NODES_MAX, Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums, QuorumSets, QuorumSystem
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Voter

CONFIGURATION_BYTES_MAX = 96 * 1024
"""Enough for the maximum number of members and explicit quorums, with the longest URLs."""

URL_BYTES_MAX = 512
"""Maximum length of a member's URL in UTF-8."""

QUORUM_SETS_MAX = 256
"""Maximum number of explicit quorums per phase; enough to list all five-voter subsets of ten.

The limit exists because the intersection check is quadratic.
"""

_INTEGER_MAX = 2**63 - 1
_FIELDS_MAX = 7


def pack(configuration: Configuration) -> bytes:
    """Return the canonical encoding of ``configuration``.

    Raises:
        ValueError: The configuration exceeds a limit of the format. This is a bug in the caller.
    """
    try:
        packed = _encode(configuration)
        unpack(packed)
    except (ConfigurationInvalid, OverflowError) as error:
        raise ValueError(f"the configuration cannot be encoded: {error}") from error
    return packed


def unpack(packed: bytes) -> Configuration:
    """Decode a membership configuration.

    Raises:
        ConfigurationInvalid: The bytes are malformed, not canonical, or describe an invalid
            configuration. No other exception is raised for any input.
    """
    if len(packed) > CONFIGURATION_BYTES_MAX:
        raise ConfigurationInvalid(f"the configuration is too large: {len(packed)} bytes")
    try:
        configuration = _decode(packed)
    except (ValueError, UnpackException) as error:
        raise ConfigurationInvalid(
            f"not a configuration: {error or type(error).__name__}"
        ) from error
    if configuration.holds_versions and configuration.feature < 8:
        raise ConfigurationInvalid("holding versions needs feature level 8")
    if _encode(configuration) != packed:
        raise ConfigurationInvalid("the configuration is not in canonical encoding")
    return configuration


def _encode(configuration: Configuration) -> bytes:
    voter_indexes = {member.voter: index for index, member in enumerate(configuration.members)}
    phase1, phase2 = _encode_quorums(configuration.quorums, voter_indexes)
    head = (
        configuration.version,
        configuration.feature,
        configuration.next_node,
        len(configuration.members),
        phase1,
        phase2,
        *[True] * configuration.holds_versions,
    )
    return packer.pack(head) + b"".join(map(packer.pack, configuration.members))


def _encode_quorums(
    quorums: QuorumSystem, voter_indexes: dict[Voter, int]
) -> tuple[int | bytes, int | bytes]:
    if isinstance(quorums, Quorums):
        return quorums.phase1, quorums.phase2
    return _encode_quorum_sets(quorums.phase1_sets, voter_indexes), _encode_quorum_sets(
        quorums.phase2_sets, voter_indexes
    )


def _encode_quorum_sets(
    quorum_sets: Collection[Collection[Voter]], voter_indexes: dict[Voter, int]
) -> bytes:
    rows = sorted(sorted(voter_indexes[voter] for voter in quorum) for quorum in quorum_sets)
    return b"".join(bytes([len(row), *row]) for row in rows)


def _decode(packed: bytes) -> Configuration:
    unpacker = Unpacker(
        None,
        max_buffer_size=CONFIGURATION_BYTES_MAX,
        use_list=False,
        max_array_len=_FIELDS_MAX,
        max_map_len=0,
        max_ext_len=0,
        max_str_len=URL_BYTES_MAX,
    )
    unpacker.feed(packed)
    head, *rows = unpacker
    if type(head) is not tuple:
        raise ValueError("the header is not an array")
    version, feature, next_node, count, phase1, phase2, *holds_versions_flag = head
    if not 1 <= len(rows) <= NODES_MAX or len(rows) != _check_integer(count):
        raise ValueError(f"found {len(rows)} members, expected {count} (1 to {NODES_MAX} allowed)")
    members = tuple(map(_decode_member, rows))
    return Configuration(
        _check_integer(version),
        _decode_quorums(phase1, phase2, members),
        members,
        _check_integer(feature),
        _check_integer(next_node),
        bool(holds_versions_flag),
    )


def _decode_member(row: object) -> Member:
    if type(row) is not tuple:
        raise ValueError("a member is not an array")
    node, incarnation, role, url, priority = row
    if type(url) is not str:
        raise ValueError("a member's URL is not a string")
    return Member(
        _check_integer(node),
        _check_integer(incarnation),
        Part(_check_integer(role)),
        url,
        _check_integer(priority),
    )


def _decode_quorums(phase1: Any, phase2: Any, members: Sequence[Member]) -> QuorumSystem:
    voters = frozenset(member.voter for member in members if member.part)
    if type(phase1) is bytes and type(phase2) is bytes:
        return QuorumSets(
            voters, _decode_quorum_sets(phase1, members), _decode_quorum_sets(phase2, members)
        )
    return Quorums(voters, _check_integer(phase1), _check_integer(phase2))


def _decode_quorum_sets(encoded: bytes, members: Sequence[Member]) -> frozenset[frozenset[Voter]]:
    quorums: set[frozenset[Voter]] = set()
    start = 0
    while start < len(encoded):
        if len(quorums) == QUORUM_SETS_MAX:
            raise ValueError(f"one phase lists more than {QUORUM_SETS_MAX} quorums")
        end = start + 1 + encoded[start]
        voter_indexes = encoded[start + 1 : end]
        if any(index >= len(members) for index in voter_indexes):
            raise ValueError("a quorum refers to an unknown member")
        quorums.add(frozenset(members[index].voter for index in voter_indexes))
        start = end
    return frozenset(quorums)


def _check_integer(value: object) -> int:
    # isinstance would also accept bool.
    if type(value) is not int or not 0 <= value <= _INTEGER_MAX:
        raise ValueError(f"expected a number from 0 to 2**63-1, found {value!r:.40}")
    return value
