"""The byte format of messages between replicas, and between clients and replicas."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Any

from paxos.codec.fields import (
    INTEGER_MAX,
    SNAPSHOT_CHUNK_BYTES_MAX,
    STATE_DIGEST_BYTES_MAX,
    STATUS_MAX,
    TEXT_BYTES_MAX,
    ProtocolError,
    Row,
    Wire,
    check_ballot,
    check_bool,
    check_bytes,
    check_configuration,
    check_integer,
    check_level,
    check_log_end,
    check_name,
    check_positive,
    check_status,
    check_text,
    check_text_length,
    check_value,
    decode_tagged,
    field_error,
    new_result,
    pack_items,
    read_fields,
    read_fields_and_items,
    table_decoders,
    table_encoders,
    wire_value,
)
from paxos.codec.packer import packer
from paxos.codec.submissions import (
    OPEN_SESSION,
    SUBMIT,
    SUBMIT_NAMED,
    SUBMIT_URGENT,
    decode_open_session,
    decode_submit,
    decode_urgent_submit,
    encode_open_session,
    encode_submit,
    encode_urgent_submit,
)
from paxos.core.ids import Slot
from paxos.core.messages import (
    NO_DIGEST,
    NO_LOG_END,
    Accept,
    Accepted,
    AdminAnswer,
    BarrierAnswer,
    BarrierRequest,
    CancelWatch,
    CatchUp,
    ClientAnswer,
    ClientMessage,
    Compacted,
    Decided,
    FindRequest,
    FreshAnswer,
    FreshRead,
    GaveResults,
    Heartbeat,
    HeartbeatAnswer,
    Level,
    LogEnd,
    Message,
    Nack,
    OpenSession,
    Overloaded,
    PeerMessage,
    Prepare,
    Promise,
    Read,
    ReadAnswer,
    Reconfigure,
    Redirect,
    Rehearsed,
    Report,
    Result,
    Results,
    SessionOpened,
    Settle,
    Settled,
    SnapshotChunk,
    SnapshotName,
    SnapshotOffer,
    SnapshotRequest,
    StateDigest,
    StatusAnswer,
    StatusRequest,
    Submit,
    Support,
    Supports,
    TakeOver,
    TakeSnapshot,
    TransferLeader,
    UrgentSubmit,
    Watch,
)

PROTOCOL_VERSION = 1
"""The message format version. Later additions are sent only to peers that support them."""


def _check_offset(offset: Wire, name: SnapshotName) -> int:
    if check_integer(offset) > name.size:
        raise ProtocolError(f"offset {offset} is beyond the end of a snapshot of {name.size} bytes")
    return int(offset)


def _wire_digests(m: Heartbeat | HeartbeatAnswer) -> tuple[object, ...]:
    """Return the trailing digest fields of a heartbeat or its response, if it has any."""
    snapshot = None if m.snapshot == NO_DIGEST else m.snapshot
    if m.results == NO_DIGEST:
        return () if snapshot is None else (snapshot,)
    return (snapshot, m.results)


def _wire_tail(m: Heartbeat) -> tuple[object, ...]:
    """Return the trailing fields of a heartbeat: the digests and the log end."""
    digests = _wire_digests(m)
    if m.log_end == NO_LOG_END:
        return digests
    return (*digests, *(None,) * (2 - len(digests)), m.log_end)


def _tail(raw: Sequence[Wire]) -> tuple[StateDigest, StateDigest, LogEnd]:
    if len(raw) < 3:
        return (*_digests(raw), NO_LOG_END)
    snapshot, results, end = raw
    return (
        NO_DIGEST if snapshot is None else _state_digest(snapshot),
        NO_DIGEST if results is None else _state_digest(results),
        check_log_end(end),
    )


def _digests(raw: Sequence[Wire]) -> tuple[StateDigest, StateDigest]:
    if not raw:
        return NO_DIGEST, NO_DIGEST
    if len(raw) == 1:
        return _state_digest(raw[0]), NO_DIGEST
    snapshot, results = raw
    return NO_DIGEST if snapshot is None else _state_digest(snapshot), _state_digest(results)


def _state_digest(raw: Wire) -> StateDigest:
    if type(raw) is not tuple:
        raise field_error("a state digest", raw)
    slot, digest = raw
    if not 1 <= len(check_bytes(digest)) <= STATE_DIGEST_BYTES_MAX:
        raise ProtocolError(f"invalid state digest length: {len(digest)} bytes")
    return StateDigest(check_positive(slot), digest)


_RANGE = struct.Struct(">QQ")


def _wire_ranges(ranges: Sequence[tuple[Slot, Slot]]) -> tuple[bytes, ...]:
    """Return the trailing field of a promise, which is omitted if no slots are unknown."""
    return (b"".join(_RANGE.pack(*each) for each in ranges),) if ranges else ()


def _ranges(raw: Sequence[Wire]) -> tuple[tuple[Slot, Slot], ...]:
    if not raw:
        return ()
    (packed,) = raw
    if not check_bytes(packed) or len(packed) % _RANGE.size:
        raise ProtocolError(f"invalid length for slot ranges: {len(packed)} bytes")
    ranges = tuple(_RANGE.iter_unpack(packed))
    previous_last = 0
    for first, last in ranges:
        if not previous_last < first <= last <= INTEGER_MAX:
            raise ProtocolError(
                f"slot range {first} to {last} is invalid or does not follow slot {previous_last}"
            )
        previous_last = last
    return ranges


def _report(raw: Wire) -> Report:
    if type(raw) is not tuple:
        raise field_error("a report", raw)
    slot, ballot, value = raw
    return Report(
        check_positive(slot), None if ballot is None else check_ballot(ballot), check_value(value)
    )


def _results(raw: list[Wire]) -> tuple[Result, ...]:
    for result in raw:
        if type(result) is not tuple:
            raise field_error("a result", result)
        request, status, slot, data = result
        if (
            type(request) is not int
            or type(status) is not int
            or type(slot) is not int
            or type(data) is not bytes
            or (request | slot) >> 63
            or not 0 <= status <= STATUS_MAX
        ):
            raise field_error("a result", result)
    return tuple(map(new_result, raw))


# Messages on the per-command hot path have dedicated functions below, which are faster than the
# table-driven ones.

_SNAPSHOT_ROWS: dict[int, Row] = {0x1B: (SnapshotOffer, (check_name, check_integer))}


_PEER_ROWS: dict[int, Row] = {
    0x10: (TakeOver, (check_ballot,)),
    0x11: (Prepare, (check_ballot, check_integer)),
    0x15: (Nack, (check_ballot, check_ballot, check_ballot, check_integer)),
    0x18: (CatchUp, (check_integer,)),
    0x1A: (Compacted, (check_ballot, check_ballot, check_integer, check_integer)),
    0x1E: (Settle, (check_integer,)),
    0x1F: (Settled, (check_integer,)),
    0x30: (BarrierRequest, (check_integer, check_ballot)),
    0x31: (BarrierAnswer, (check_integer, check_ballot, check_integer)),
    0x32: (GaveResults, (check_positive, check_bytes, check_integer, check_bytes)),
    0x34: (Rehearsed, (check_text, check_integer, check_integer, check_integer, check_bytes)),
    **_SNAPSHOT_ROWS,
}


_CLIENT_ROWS: dict[int, Row] = {
    0x04: (Watch, (check_integer, check_text, check_bytes, check_integer)),
    0x05: (CancelWatch, (check_integer,)),
    0x06: (StatusRequest, (check_integer,)),
    0x07: (Reconfigure, (check_integer, check_configuration)),
    0x08: (TransferLeader, (check_integer, check_integer)),
    0x09: (TakeSnapshot, (check_integer,)),
    0x0C: (FindRequest, (check_integer, check_integer, check_integer)),
}


_ANSWER_ROWS: dict[int, Row] = {
    0x21: (SessionOpened, (check_integer, check_integer)),
    0x23: (Redirect, (check_integer,)),
    0x24: (Overloaded, (check_integer, check_integer, check_integer, check_text)),
    0x26: (StatusAnswer, (check_integer, check_bytes)),
    **_SNAPSHOT_ROWS,
}


# --- between replicas ---------------------------------------------------------------------------


def _encode_promise(m: Promise) -> bytes:
    fields = (m.ballot, m.above, m.through)
    progress = (m.decided_through, m.compacted_through, m.clock)
    reports = [(r.slot, r.ballot, wire_value(r.value)) for r in m.reports]
    unknown = _wire_ranges(m.unknown)
    return b"".join((b"\x12", packer.pack(fields + progress + unknown), pack_items(reports)))


def _decode_promise(payload: bytes) -> Promise:
    fields, items = read_fields_and_items(payload)
    ballot, above, through, decided_through, compacted_through, clock, *unknown = fields
    if through is not None and check_integer(through) <= check_integer(above):
        raise ProtocolError(f"a partial promise covers no slot above {above}")
    return Promise(
        check_ballot(ballot),
        check_integer(above),
        through,
        check_integer(decided_through),
        check_integer(compacted_through),
        check_integer(clock),
        tuple(map(_report, items)),
        _ranges(unknown),
    )


def _encode_accept(m: Accept) -> bytes:
    return b"\x13" + packer.pack((m.ballot, m.slot, wire_value(m.value), m.decided_through))


def _decode_accept(payload: bytes) -> Accept:
    ballot, slot, value, decided_through = read_fields(payload)
    return Accept(
        check_ballot(ballot),
        check_positive(slot),
        check_value(value),
        check_integer(decided_through),
    )


def _encode_accepted(m: Accepted) -> bytes:
    return b"\x14" + packer.pack((m.ballot, m.slot, m.decided_through))


def _decode_accepted(payload: bytes) -> Accepted:
    ballot, slot, decided_through = read_fields(payload)
    return Accepted(check_ballot(ballot), check_positive(slot), check_integer(decided_through))


def _encode_heartbeat(m: Heartbeat) -> bytes:
    fields = (m.number, m.ballot, m.connected, m.decided_through)
    return b"\x16" + packer.pack(fields + _wire_tail(m))


def _decode_heartbeat(payload: bytes) -> Heartbeat:
    number, ballot, connected, decided_through, *tail = read_fields(payload)
    return Heartbeat(
        check_integer(number),
        check_ballot(ballot),
        check_bool(connected),
        check_integer(decided_through),
        *_tail(tail),
    )


def _encode_heartbeat_answer(m: HeartbeatAnswer) -> bytes:
    fields = (m.number, m.promised, m.leader, m.sound, m.decided_through, m.clock)
    return b"\x17" + packer.pack(fields + _wire_digests(m))


def _decode_heartbeat_answer(payload: bytes) -> HeartbeatAnswer:
    number, promised, leader, can_vote, decided_through, clock, *digests = read_fields(payload)
    return HeartbeatAnswer(
        check_integer(number),
        check_ballot(promised),
        check_ballot(leader),
        check_bool(can_vote),
        check_integer(decided_through),
        check_integer(clock),
        *_digests(digests),
    )


def _encode_decided(m: Decided) -> bytes:
    values = [wire_value(value) for value in m.values]
    return b"".join((b"\x19", packer.pack((m.first, m.decided_through)), pack_items(values)))


def _decode_decided(payload: bytes) -> Decided:
    (first, decided_through), items = read_fields_and_items(payload)
    if len(items) > INTEGER_MAX - check_positive(first):
        raise ProtocolError(
            f"{len(items)} slots starting at {first} exceed the maximum slot number"
        )
    return Decided(first, tuple(map(check_value, items)), check_integer(decided_through))


def _encode_supports(m: Supports) -> bytes:
    return b"".join((b"\x33", packer.pack((m.wants_answer,)), pack_items(m.machines)))


def _decode_supports(payload: bytes) -> Supports:
    (wants_answer,), items = read_fields_and_items(payload)
    return Supports(check_bool(wants_answer), tuple(map(_support, items)))


def _support(raw: Wire) -> Support:
    if type(raw) is not tuple:
        raise field_error("the versions of a state machine", raw)
    machine, oldest, newest, schema = raw
    return Support(
        check_text(machine), check_positive(oldest), check_positive(newest), check_bytes(schema)
    )


# --- snapshot transfer, to replicas and clients -------------------------------------------------


def _encode_snapshot_request(m: SnapshotRequest) -> bytes:
    return b"\x1c" + packer.pack((m.name, m.offset))


def _decode_snapshot_request(payload: bytes) -> SnapshotRequest:
    fields, offset = read_fields(payload)
    name = check_name(fields)
    return SnapshotRequest(name, _check_offset(offset, name))


def _encode_snapshot_chunk(m: SnapshotChunk) -> bytes:
    if len(m.data) > SNAPSHOT_CHUNK_BYTES_MAX:
        raise ValueError(f"the snapshot chunk is too large: {len(m.data)} bytes")
    return b"\x1d" + packer.pack((m.name, m.offset, m.data))


def _decode_snapshot_chunk(payload: bytes) -> SnapshotChunk:
    fields, offset, data = read_fields(payload)
    name = check_name(fields)
    if len(check_bytes(data)) > SNAPSHOT_CHUNK_BYTES_MAX:
        raise ProtocolError(f"the snapshot chunk is too large: {len(data)} bytes")
    _check_offset(check_integer(offset) + len(data), name)
    return SnapshotChunk(name, offset, data)


def _encode_read(m: Read) -> bytes:
    fields = (m.number, m.level, check_text_length(m.machine), m.query, m.at_least)
    return b"\x03" + packer.pack(fields)


def _decode_read(payload: bytes) -> Read:
    number, level, machine, query, at_least = read_fields(payload)
    return Read(
        check_integer(number),
        check_level(level),
        check_text(machine),
        check_bytes(query),
        check_integer(at_least),
    )


def _encode_fresh_read(m: FreshRead) -> bytes:
    fields = (m.number, m.max_age, check_text_length(m.machine), m.query, m.at_least)
    return b"\x0a" + packer.pack(fields)


def _decode_fresh_read(payload: bytes) -> FreshRead:
    number, max_age, machine, query, at_least = read_fields(payload)
    return FreshRead(
        check_integer(number),
        Level.LINEARIZABLE,
        check_text(machine),
        check_bytes(query),
        check_integer(at_least),
        check_integer(max_age),
    )


# --- from a replica to a client -----------------------------------------------------------------


def _encode_results(m: Results) -> bytes:
    return b"".join((b"\x22", packer.pack((m.session,)), pack_items(m.results)))


def _decode_results(payload: bytes) -> Results:
    (session,), items = read_fields_and_items(payload)
    return Results(check_integer(session), _results(items))


def _encode_read_answer(m: ReadAnswer) -> bytes:
    return b"\x25" + packer.pack((m.number, m.status, m.slot, m.data))


def _decode_read_answer(payload: bytes) -> ReadAnswer:
    number, status, slot, data = read_fields(payload)
    return ReadAnswer(
        check_integer(number), check_status(status), check_integer(slot), check_bytes(data)
    )


def _encode_fresh_answer(m: FreshAnswer) -> bytes:
    return b"\x28" + packer.pack((m.number, m.status, m.slot, m.data, m.age))


def _decode_fresh_answer(payload: bytes) -> FreshAnswer:
    number, status, slot, data, age = read_fields(payload)
    return FreshAnswer(
        check_integer(number),
        check_status(status),
        check_integer(slot),
        check_bytes(data),
        check_integer(age),
    )


def _encode_admin_answer(m: AdminAnswer) -> bytes:
    # Truncate instead of raising: the text is only for display, and may list many nodes.
    text = m.text.encode()[:TEXT_BYTES_MAX].decode(errors="ignore")
    return b"\x27" + packer.pack((m.number, m.status, m.slot, text))


def _decode_admin_answer(payload: bytes) -> AdminAnswer:
    number, status, slot, text = read_fields(payload)
    return AdminAnswer(
        check_integer(number), check_status(status), check_integer(slot), check_text(text)
    )


# --- dispatch tables ----------------------------------------------------------------------------

_ENCODE: dict[type[Message], Callable[[Any], bytes]] = {
    Promise: _encode_promise,
    Accept: _encode_accept,
    Accepted: _encode_accepted,
    Heartbeat: _encode_heartbeat,
    HeartbeatAnswer: _encode_heartbeat_answer,
    Decided: _encode_decided,
    Supports: _encode_supports,
    SnapshotRequest: _encode_snapshot_request,
    SnapshotChunk: _encode_snapshot_chunk,
    OpenSession: encode_open_session,
    Submit: encode_submit,
    UrgentSubmit: encode_urgent_submit,
    Read: _encode_read,
    FreshRead: _encode_fresh_read,
    Results: _encode_results,
    ReadAnswer: _encode_read_answer,
    FreshAnswer: _encode_fresh_answer,
    AdminAnswer: _encode_admin_answer,
    **table_encoders(_PEER_ROWS),
    **table_encoders(_CLIENT_ROWS),
    **table_encoders(_ANSWER_ROWS),
}


_DECODE_CLIENT: dict[int, Callable[[bytes], ClientMessage]] = {
    **table_decoders(_CLIENT_ROWS),
    SUBMIT: decode_submit,
    SUBMIT_NAMED: decode_submit,
    SUBMIT_URGENT: decode_urgent_submit,
    OPEN_SESSION: decode_open_session,
    0x03: _decode_read,
    0x0A: _decode_fresh_read,
    0x1C: _decode_snapshot_request,
}


_DECODE_PEER: dict[int, Callable[[bytes], PeerMessage]] = {
    **table_decoders(_PEER_ROWS),
    0x12: _decode_promise,
    0x13: _decode_accept,
    0x14: _decode_accepted,
    0x16: _decode_heartbeat,
    0x17: _decode_heartbeat_answer,
    0x19: _decode_decided,
    0x33: _decode_supports,
    0x1C: _decode_snapshot_request,
    0x1D: _decode_snapshot_chunk,
}


_DECODE_ANSWER: dict[int, Callable[[bytes], ClientAnswer]] = {
    **table_decoders(_ANSWER_ROWS),
    0x22: _decode_results,
    0x25: _decode_read_answer,
    0x27: _decode_admin_answer,
    0x28: _decode_fresh_answer,
    0x1D: _decode_snapshot_chunk,
}


_DECODE: dict[int, Callable[[bytes], Message]] = {
    **_DECODE_CLIENT,
    **_DECODE_PEER,
    **_DECODE_ANSWER,
}


# --- public functions ---------------------------------------------------------------------------


def encode(message: Message) -> bytes:
    """Encode a message. ``decode`` turns the result into an equal message.

    Raises:
        ValueError: A string exceeds ``TEXT_BYTES_MAX``. This is a bug in the caller.
    """
    return _ENCODE[type(message)](message)


def decode(payload: bytes) -> Message:
    """Decode a message of any kind.

    Raises:
        ProtocolError: The payload is invalid. No other exception is raised for any input.
    """
    return decode_tagged(_DECODE, payload, "message")


def decode_peer(payload: bytes) -> PeerMessage:
    """Decode a message between replicas.

    Raises:
        ProtocolError: The payload is invalid or is another kind of message.
    """
    return decode_tagged(_DECODE_PEER, payload, "message between replicas")


def decode_client(payload: bytes) -> ClientMessage:
    """Decode a request from a client to a replica.

    Raises:
        ProtocolError: The payload is invalid or is another kind of message.
    """
    return decode_tagged(_DECODE_CLIENT, payload, "client request")


def decode_answer(payload: bytes) -> ClientAnswer:
    """Decode a response from a replica to a client.

    Raises:
        ProtocolError: The payload is invalid or is another kind of message.
    """
    return decode_tagged(_DECODE_ANSWER, payload, "response to a client")
