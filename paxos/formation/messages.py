"""The JSON formats of formation: a probe, its answer, and the files ``candidate`` and ``home``.

A record comes from the network and ends up in ``cluster.toml``. It therefore never has class names,
paths, ``[tls]`` or ``[serving]``. Unknown fields are ignored, so later releases can add some.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any, NamedTuple

from paxos.cluster.lineage import Lineage, Origin
from paxos.codec.configuration_json import configuration_fields, configuration_from_fields
from paxos.core.config import Configuration, Governing, Member, Part
from paxos.core.errors import ConfigurationInvalid, PaxosError
from paxos.core.ids import NodeId, Slot

SettingValue = int | float | str

PROBE_BYTES_MAX = 1024
"""The size limit of a probe. A node repeats the URLs of recent probes in its answers."""


class FormatInvalid(PaxosError):
    """An answer or a file is malformed."""


@dataclass(frozen=True, slots=True)
class BootstrapRecord:
    """The founding record: what a node must know to start a log of this cluster.

    Attributes:
        cluster: The cluster ID.
        founders: The members of the bootstrap configuration.
        settings: The storage back end, ``alpha``, the feature level, limits and timeouts, by key.
        origin: What the cluster was restored from, if anything.
    """

    cluster: str
    founders: tuple[Member, ...]
    settings: Mapping[str, SettingValue]
    origin: Origin | None = None

    @property
    def lineage(self) -> Lineage:
        """The cluster's ID and origin."""
        return Lineage(self.cluster, self.origin)


class Candidate(NamedTuple):
    """The durable state of a node that has no log yet.

    Attributes:
        incarnation: The incarnation that its log will have.
        record: The cluster that it is bound to for good, or None while it is undecided.
        was_member: Whether its directory was a member's. It may then only replace a member.
        is_successor: Whether it replaces a voter, rather than adding to the cluster.
        url: The URL at which it drew its incarnation, or "" if its file has none.
        uses_tls: Whether it has listened with TLS.
        file_id: The ID of the file that this was written to, or "". A copy of the file has another.
    """

    incarnation: int
    record: BootstrapRecord | None = None
    was_member: bool = False
    is_successor: bool = False
    url: str = ""
    uses_tls: bool = False
    file_id: str = ""


class Home(NamedTuple):
    """Where a log belongs.

    Attributes:
        url: The only URL at which it may be opened.
        is_moving: Whether the cluster has yet to record that URL.
        original: The URL at which its node was found running, if this log is a copy.
        is_replaced: Whether a successor has its place, so that the next start sets it aside.
        is_restored: Whether it is its cluster's only log, and has never been opened with peers.
        is_unopened: Whether it is a successor's only log, and has never been opened at all.
    """

    url: str
    is_moving: bool = False
    original: str = ""
    is_replaced: bool = False
    is_restored: bool = False
    is_unopened: bool = False


class Phase(StrEnum):
    """How far a node is from its place in the cluster."""

    MEMBER = "member"
    JOINING = "joining"
    ELIGIBLE = "eligible"
    """It is a learner that has served long enough to become a voter."""
    MOVING = "moving"
    """It runs at a new URL, so the URLs in its log may be those of another deployment."""
    DISPLACED = "displaced"
    """It does not open its log, which belongs at another URL or is a file copy."""


class Probe(NamedTuple):
    """What the sender of a probe says about itself.

    Attributes:
        may_bootstrap: Whether it may form a new cluster.
        url: Its URL.
        cluster: Its cluster, if it runs and expects that cluster at the probed URL.
        is_new: Whether it wants to become an additional voter.
        permit: From ``paxos bootstrap``, the ``boot`` of the process that may form a cluster.
    """

    may_bootstrap: bool = False
    url: str = ""
    cluster: str = ""
    is_new: bool = False
    permit: int = 0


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
        peers: Its peer list, if it has one.
        record: Its cluster, or None while it is undecided.
        view: Set once it runs.
        boot: A random number that identifies the process, or 0.
        phase: How far it is from its place in the cluster.
        newcomers: The URLs of the new nodes that are probing it.
        called_by: Another cluster whose members expect a member at its URL.
        retired: Why its cluster has stopped for good, if it has.
        restore: Its ``restore`` setting, while it is undecided.
        objection: Why its archive forbids a new, empty cluster, while it is undecided.
        needs_permit: Whether only ``paxos bootstrap`` may make it part of a new, empty cluster.
    """

    url: str
    incarnation: int
    peers: tuple[str, ...] = ()
    record: BootstrapRecord | None = None
    view: ClusterView | None = None
    boot: int = 0
    phase: Phase = Phase.MEMBER
    newcomers: tuple[str, ...] = ()
    called_by: str = ""
    retired: str = ""
    restore: str = ""
    objection: str = ""
    needs_permit: bool = False


def encode_probe(probe: Probe) -> bytes:
    """Return the body of a probe."""
    fields: dict[str, object] = {"url": probe.url, "cluster": probe.cluster, "is_new": probe.is_new}
    if probe.permit:
        fields["permit"] = probe.permit
    return bytes([probe.may_bootstrap]) + json.dumps(fields, separators=(",", ":")).encode()


def decode_probe(body: bytes) -> Probe:
    """Decode a probe.

    Raises:
        FormatInvalid: The body is malformed.
    """
    with _wrap_format_errors():
        if len(body) > PROBE_BYTES_MAX:
            raise ValueError(f"a probe of {len(body)} bytes")
        # A probe has no feature level. A node that is too old is refused at its first ``Hello``.
        fields = json.loads(body[1:] or "{}")
        return Probe(
            body.startswith(b"\x01"),
            _validate_field(fields.get("url", ""), str),
            _validate_field(fields.get("cluster", ""), str),
            _validate_field(fields.get("is_new", False), bool),
            _validate_field(fields.get("permit", 0), int),
        )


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
        "boot": response.boot,
        "phase": response.phase,
        "newcomers": response.newcomers,
        "called_by": response.called_by,
        "retired": response.retired,
        "restore": response.restore,
        "objection": response.objection,
    }
    if response.needs_permit:
        fields["needs_permit"] = True
    return json.dumps(fields, separators=(",", ":")).encode()


def decode_response(body: bytes) -> ProbeResponse:
    """Decode the answer to a probe.

    Raises:
        FormatInvalid: The body is malformed.
    """
    with _wrap_format_errors():
        fields = json.loads(body)
        record = fields["record"]
        view = fields["view"]
        if view is not None and record is None:
            raise ValueError("a running node without a record")
        return ProbeResponse(
            _validate_field(fields["url"], str),
            _validate_field(fields["incarnation"], int),
            tuple(_validate_field(url, str) for url in _validate_field(fields["peers"], list)),
            None if record is None else _decode_record(record),
            None if view is None else _decode_view(view),
            _validate_field(fields.get("boot", 0), int),
            Phase(fields.get("phase", Phase.MEMBER)),
            tuple(_validate_field(url, str) for url in fields.get("newcomers", ())),
            _validate_field(fields.get("called_by", ""), str),
            _validate_field(fields.get("retired", ""), str),
            _validate_field(fields.get("restore", ""), str),
            _validate_field(fields.get("objection", ""), str),
            _validate_field(fields.get("needs_permit", False), bool),
        )


def encode_candidate(candidate: Candidate) -> str:
    """Return the text of a ``candidate`` file."""
    record = candidate.record and _record_fields(candidate.record)
    return _encode_file(candidate._asdict() | {"record": record})


def decode_candidate(data: str) -> Candidate:
    """Decode a ``candidate`` file.

    Raises:
        FormatInvalid: The file is corrupt.
    """
    with _wrap_format_errors():
        fields = _decode_file(data)
        record = fields["record"]
        return Candidate(
            _validate_field(fields["incarnation"], int),
            None if record is None else _decode_record(record),
            _validate_field(fields["was_member"], bool),
            # Without this field, every bound node takes the vote of a voter without a URL.
            _validate_field(fields.get("is_successor", record is not None), bool),
            _validate_field(fields.get("url", ""), str),
            _validate_field(fields.get("uses_tls", False), bool),
            _validate_field(fields.get("file_id", ""), str),
        )


def encode_home(home: Home) -> str:
    """Return the text of a ``home`` file."""
    return _encode_file(home._asdict())


def decode_home(data: str) -> Home:
    """Decode a ``home`` file.

    Raises:
        FormatInvalid: The file is corrupt.
    """
    with _wrap_format_errors():
        fields = _decode_file(data)
        return Home(
            _validate_field(fields["url"], str),
            _validate_field(fields["is_moving"], bool),
            _validate_field(fields["original"], str),
            _validate_field(fields["is_replaced"], bool),
            _validate_field(fields.get("is_restored", False), bool),
            _validate_field(fields.get("is_unopened", False), bool),
        )


def printable(text: str) -> str:
    """Return a text that an answer may contain."""
    return "".join(each if each.isprintable() else " " for each in text)


def _encode_file(fields: Mapping[str, Any]) -> str:
    """Return one line of JSON, and one with its checksum."""
    text = json.dumps(fields)
    return f"{text}\n{_checksum(text)}\n"


def _decode_file(data: str) -> Any:
    text, _, checksum = data.partition("\n")
    if checksum.strip() != _checksum(text):
        raise ValueError("the checksum does not match")
    return json.loads(text)


def _checksum(text: str) -> str:
    return f"crc32 {zlib.crc32(text.encode()):08x}"


def _record_fields(record: BootstrapRecord) -> dict[str, Any]:
    initial_members = [[m.node, m.incarnation, m.part.name.lower(), m.url] for m in record.founders]
    fields = {"cluster": record.cluster, "founders": initial_members}
    origin = {"origin": asdict(record.origin)} if record.origin else {}
    return fields | {"settings": dict(record.settings)} | origin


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
    origin = _decode_origin(fields["origin"]) if "origin" in fields else None
    cluster = _validate_field(fields["cluster"], str)
    return BootstrapRecord(cluster, initial_members, settings, origin)


def _decode_origin(fields: Any) -> Origin:
    def texts(key: str) -> tuple[str, ...]:
        return tuple(_validate_field(each, str) for each in _validate_field(fields[key], list))

    return Origin(
        _validate_field(fields["cluster"], str),
        _validate_field(fields["slot"], int),
        texts("urls"),
        _validate_field(fields["is_successor"], bool),
        _validate_field(fields["created_at"], int),
        texts("line"),
        _validate_field(fields["root"], str),
        texts("points"),
    )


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


def _validate_field[T](value: object, kind: type[T]) -> T:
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
