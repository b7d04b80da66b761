"""The JSON formats of formation: the answer to a probe, and the ``candidate`` file.

A record comes from the network and ends up in ``cluster.toml``. It therefore never has class names,
paths, ``[tls]`` or ``[serving]``. Unknown fields are ignored, so later releases can add some.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from typing import Any, NamedTuple, TypeVar

from paxos.codec.configuration_json import configuration_fields, configuration_from_fields
from paxos.core.config import Configuration, Governing, Member, Part
from paxos.core.errors import ConfigurationInvalid, PaxosError
from paxos.core.ids import NodeId, Slot

T = TypeVar("T")

SettingValue = int | float | str


class FormatInvalid(PaxosError):
    """An answer or a ``candidate`` file is malformed."""


@dataclass(frozen=True, slots=True)
class BootstrapRecord:
    """The founding record: what a node must know to start a log of this cluster.

    Attributes:
        cluster: The cluster ID.
        founders: The members of the bootstrap configuration.
        settings: The storage back end, ``alpha``, the feature level, limits and timeouts, by key.
    """

    cluster: str
    founders: tuple[Member, ...]
    settings: Mapping[str, SettingValue]


class Candidate(NamedTuple):
    """The durable state of a node that has no log yet.

    Attributes:
        incarnation: The incarnation that its log will have.
        record: The cluster that it is bound to for good, or None while it is undecided.
        was_member: Whether it succeeds a member that ran in the same directory.
    """

    incarnation: int
    record: BootstrapRecord | None = None
    was_member: bool = False


@dataclass(frozen=True, slots=True)
class ClusterView:
    """What a running node knows about its cluster.

    Attributes:
        node: Its ID.
        configuration: The latest decided configuration.
        leader: The node that it takes for the leader, or 0.
        is_settled: On the leader, whether that configuration is settled.
        connected: The peers that it has a connection to.
        applied_through: The last slot that it has applied.
    """

    node: NodeId
    configuration: Configuration
    leader: NodeId
    is_settled: bool
    connected: tuple[NodeId, ...]
    applied_through: Slot


@dataclass(frozen=True, slots=True)
class ProbeResponse:
    """The answer to a probe.

    Attributes:
        url: The URL that the node advertises.
        incarnation: The incarnation of its log, or of the log that it will create.
        peers: Its peer list, while it has no log.
        record: Its cluster, or None while it is undecided.
        view: Set once it runs.
    """

    url: str
    incarnation: int
    peers: tuple[str, ...] = ()
    record: BootstrapRecord | None = None
    view: ClusterView | None = None


def encode_response(response: ProbeResponse) -> bytes:
    """Return the body of the frame that answers a probe."""
    view = response.view
    fields = {
        "url": response.url,
        "incarnation": response.incarnation,
        "peers": response.peers,
        "record": response.record and _record_fields(response.record),
        "view": view
        and {
            "node": view.node,
            "configuration": configuration_fields(Governing(0, view.configuration)),
            "leader": view.leader,
            "is_settled": view.is_settled,
            "connected": view.connected,
            "applied_through": view.applied_through,
        },
    }
    return json.dumps(fields, separators=(",", ":")).encode()


def decode_response(body: bytes) -> ProbeResponse:
    """Decode the answer to a probe.

    Raises:
        FormatInvalid: The body is malformed.
    """
    with _wrap_format_errors():
        fields = json.loads(body)
        record, view = fields["record"], fields["view"]
        if view is not None and record is None:
            raise ValueError("a running node without a record")
        return ProbeResponse(
            _validate_field(fields["url"], str),
            _validate_field(fields["incarnation"], int),
            tuple(_validate_field(url, str) for url in _validate_field(fields["peers"], list)),
            None if record is None else _decode_record(record),
            None if view is None else _decode_view(view),
        )


def encode_candidate(candidate: Candidate) -> str:
    """Return the text of a ``candidate`` file: one line of JSON, and one with its checksum."""
    fields = candidate._asdict() | {"record": candidate.record and _record_fields(candidate.record)}
    text = json.dumps(fields)
    return f"{text}\n{_checksum(text)}\n"


def decode_candidate(data: str) -> Candidate:
    """Decode a ``candidate`` file.

    Raises:
        FormatInvalid: The file is corrupt.
    """
    with _wrap_format_errors():
        text, _, checksum = data.partition("\n")
        if checksum.strip() != _checksum(text):
            raise ValueError("the checksum does not match")
        fields = json.loads(text)
        return Candidate(
            _validate_field(fields["incarnation"], int),
            None if fields["record"] is None else _decode_record(fields["record"]),
            _validate_field(fields["was_member"], bool),
        )


def _checksum(text: str) -> str:
    return f"crc32 {zlib.crc32(text.encode()):08x}"


def _record_fields(record: BootstrapRecord) -> dict[str, Any]:
    initial_members = [[m.node, m.incarnation, m.part.name.lower(), m.url] for m in record.founders]
    return asdict(record) | {"founders": initial_members}


def _decode_record(fields: Any) -> BootstrapRecord:
    initial_members = tuple(
        Member(
            _validate_field(node, int),
            _validate_field(incarnation, int),
            Part[role.upper()],
            _validate_field(url, str),
        )
        for node, incarnation, role, url in fields["founders"]
    )
    settings = {
        key: value if type(value) in (int, float) else _validate_field(value, str)
        for key, value in fields["settings"].items()
    }
    return BootstrapRecord(_validate_field(fields["cluster"], str), initial_members, settings)


def _decode_view(fields: Any) -> ClusterView:
    configuration = configuration_from_fields(fields["configuration"]).configuration
    for member in configuration.members:
        _validate_field(member.url, str)
    return ClusterView(
        _validate_field(fields["node"], int),
        configuration,
        _validate_field(fields["leader"], int),
        _validate_field(fields["is_settled"], bool),
        tuple(_validate_field(node, int) for node in fields["connected"]),
        _validate_field(fields["applied_through"], int),
    )


def _validate_field(value: object, kind: type[T]) -> T:
    if not isinstance(value, kind) or type(value) is not kind:
        raise TypeError(f"expected {kind.__name__}, not {type(value).__name__}")
    if isinstance(value, str) and not value.isprintable():
        raise ValueError("a text has unprintable characters")
    if isinstance(value, int) and not 0 <= value < 2**63:
        raise ValueError("a number is outside 0..2**63-1")
    return value


@contextmanager
def _wrap_format_errors() -> Iterator[None]:
    try:
        yield
    except (
        AttributeError,
        ConfigurationInvalid,
        LookupError,
        OverflowError,
        RecursionError,
        TypeError,
        ValueError,
    ) as error:
        raise FormatInvalid(f"{type(error).__name__}: {error}") from error
