"""Bytes to messages and records, and back. The one place that knows how either looks on the wire.

Owns two formats, each with a number: messages (``PROTOCOL_VERSION``) and records
(``RECORD_VERSION``, the upper half of a record's first byte). Must never know where bytes come
from or go to, nor who understands them. Guards the gate: what leaves ``decode`` has exactly the
types and ranges that its class promises, whatever came in; anything else is ``ProtocolError``, and
costs no more memory than a small multiple of the bytes that were really there (no container is
sized by its header alone; maps, extensions and deep nesting are not read; nothing is ever
unpickled).

Format: one tag byte, then msgpack. A message is an array of its fields in the order of its class;
a ballot is [round, node], a value [stamp or nil, bytes]. Where a message has a list, the list's
items follow that array one by one to the end, so that no header announces how many there are.
What a later feature added (``paxos.core.config``) stands at the end of an array, and only where it
says something: a cluster that has not raised its feature sends and writes the very bytes of the
release before. A change of the configuration is such a value, [nil, changer, bytes], in a record
of format 2; state digests, slots in doubt (16 bytes for each range), and how far a log reaches, are
such fields. What a node keeps of the others' logs is a record of format 3.
Submissions, which a leader passes on unread, have a fixed header instead: ``submission_header``. In
front of one, as a text of its own, a batch may name who sent it.
"""

from __future__ import annotations

import dataclasses
import struct
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import Any, TypeAlias, TypeVar

from msgpack import Unpacker, UnpackException, unpackb

from paxos.codec import configuration as configuration_codec
from paxos.codec.packer import packer
from paxos.core.acl import ACCESS
from paxos.core.ballot import Ballot
from paxos.core.config import Change, Configuration, Governing
from paxos.core.errors import ConfigurationInvalid, PaxosError
from paxos.core.ids import RequestNumber, SessionId, Slot, Voter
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
    Malformed,
    Message,
    Nack,
    OpenSession,
    Overloaded,
    PeerMessage,
    Prepare,
    Promise,
    Proved,
    Read,
    ReadAnswer,
    Reconfigure,
    Redirect,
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
    Status,
    StatusAnswer,
    StatusRequest,
    Submit,
    TakeOver,
    TakeSnapshot,
    TransferLeader,
    Watch,
)
from paxos.core.records import (
    AcceptedRecord,
    DecidedRecord,
    IssuedRecord,
    PeerLogRecord,
    PromisedRecord,
    Record,
    WatermarkRecord,
)
from paxos.core.value import NOOP, Value

PROTOCOL_VERSION = 1
"""Number of the message format. Features add to it; what they add is sent to nobody without."""

RECORD_VERSION = 1
"""Number of the record format, 1 to 15. Stands in every record."""

RECORD_VERSION_CHANGES = 2
"""Number of the format of records that hold a change of the configuration, and only of those."""

RECORD_VERSION_PEER_LOGS = 3
"""Number of the format of records that say how far another node's log reached."""

RECORD_VERSION_CALENDAR = 3
"""Number of the format of records that hold a value with a calendar, or a change with a name."""

INTEGER_MAX = 2**63 - 1
"""Every number on the wire lies between 0 and this, both included."""

TEXT_BYTES_MAX = 1024
"""The longest text in UTF-8: a state machine's name, or a reason."""

DIGEST_BYTES = 16
"""A snapshot's digest, always."""

STATE_DIGEST_BYTES_MAX = 64
"""The longest digest of a state; none is empty."""

PLACE_BYTES_MAX = 16
"""The longest id of a place in a log; none is empty."""

SNAPSHOT_CHUNK_BYTES_MAX = 4 * 1024 * 1024
"""The largest piece of a snapshot in one frame."""

SUBMIT = 0x01
"""First byte of a Submit. It and OPEN_SESSION are what a leader takes without decoding."""

OPEN_SESSION = 0x02
"""First byte of an OpenSession."""

SUBMIT_NAMED = 0x0B
"""First byte of a Submit about rights: a leader puts the name of who sent it in front, always."""

_M = TypeVar("_M")
_Wire: TypeAlias = Any
"""What msgpack made of bytes that nobody has checked yet."""


class ProtocolError(PaxosError):
    """Bytes that are no message or record of this format; the text says what is wrong with them."""


# --- parts: each checks what came, and says what it wanted --------------------------------------

_ARRAY_MAX = 8
"""The longest array: the fields of a HeartbeatAnswer or Promise, with room. A header may claim no
more, so that nested headers cannot reserve room for elements that never come."""

_NIL = b"\xc0"
_BYTES_ONLY = {bytes}

_READ_BYTES = 64 * 1024
"""An Unpacker's first buffer; it grows with what is fed."""

_NONSENSE = (ProtocolError, ConfigurationInvalid, ValueError, UnpackException)
"""What we and configurations raise, Python at a wrong number of fields, msgpack at other bytes."""

_STATUS_MAX = int(max(Status))
_LEVELS = {level.value: level for level in Level}

_new_ballot: Callable[[tuple[int, int]], Ballot] = partial(tuple.__new__, Ballot)
_new_result: Callable[[tuple[int, int, int, bytes]], Result] = partial(tuple.__new__, Result)


def _wrong(wanted: str, found: object) -> ProtocolError:
    return ProtocolError(f"expected {wanted}, found {type(found).__name__} {found!r:.40}")


def _integer(found: _Wire) -> int:
    # The shift is 0 exactly for 0..2**63-1 (and -1 for every negative number in msgpack's range).
    if type(found) is not int or found >> 63:
        raise _wrong("a number from 0 to 2**63-1", found)
    return found


def _positive(found: _Wire) -> int:
    if type(found) is not int or found >> 63 or not found:
        raise _wrong("a number from 1 to 2**63-1", found)
    return found


def _truth(found: _Wire) -> bool:
    if type(found) is not bool:
        raise _wrong("true or false", found)
    return found


def _bytes(found: _Wire) -> bytes:
    if type(found) is not bytes:
        raise _wrong("bytes", found)
    return found


def _text(found: _Wire) -> str:
    if type(found) is not str:
        raise _wrong("a text", found)
    return found


def _status(found: _Wire) -> int:
    if type(found) is not int or not 0 <= found <= _STATUS_MAX:
        raise _wrong("a status", found)
    return found


def _level(found: _Wire) -> Level:
    if type(found) is not int or found not in _LEVELS:
        raise _wrong("a read level", found)
    return _LEVELS[found]


def _ballot(found: _Wire) -> Ballot:
    if type(found) is not tuple:
        raise _wrong("a ballot", found)
    round_, node = found
    if type(round_) is not int or type(node) is not int or (round_ | node) >> 63:
        raise _wrong("a ballot", found)
    return _new_ballot(found)


def _value(found: _Wire) -> Value:
    if type(found) is not tuple:
        raise _wrong("a value", found)
    if len(found) == 3:
        return _extended(found)
    stamp, commands = found
    if type(commands) is not bytes:
        raise _wrong("a value's commands as bytes", commands)
    if stamp is None:
        if commands:
            raise ProtocolError("a no-op holds no commands")
        return NOOP
    return Value(_integer(stamp), commands)


def _extended(found: tuple[_Wire, _Wire, _Wire]) -> Value:
    stamp, commands, packed = found
    if stamp is not None:
        return Value(_integer(stamp), _bytes(commands), None, _integer(packed))
    if len(_bytes(commands)) > TEXT_BYTES_MAX:
        raise ProtocolError("a change stands alone, with no more than the name of who asked for it")
    return Value(None, commands, Change(configuration_codec.unpack(_bytes(packed))))


def _items(items: Sequence[object]) -> bytes:
    """Return the items one behind another: as an array, but for the header with their number."""
    header = 1 if len(items) < 2**4 else 3 if len(items) < 2**16 else 5
    return packer.pack(items)[header:]


def _wire_value(value: Value) -> tuple[object, ...]:
    if value.calendar is not None:
        return (value.stamp, value.commands, value.calendar)
    if value.change is None:
        return (value.stamp, value.commands)
    return (None, value.commands, configuration_codec.pack(value.change.configuration))


def _name(found: _Wire) -> SnapshotName:
    if type(found) is not tuple:
        raise _wrong("a snapshot's name", found)
    through, size, digest = found
    if len(_bytes(digest)) != DIGEST_BYTES:
        raise ProtocolError(f"a snapshot's digest of {len(digest)} bytes")
    return SnapshotName(_positive(through), _positive(size), digest)


def _within(offset: _Wire, name: SnapshotName) -> int:
    if _integer(offset) > name.size:
        raise ProtocolError(f"byte {offset} of a snapshot of {name.size} bytes")
    return int(offset)


def _wire_digests(m: Heartbeat | HeartbeatAnswer) -> tuple[object, ...]:
    """Return what stands at the end of a heartbeat or its answer: nothing if it has no digest."""
    snapshot = None if m.snapshot == NO_DIGEST else m.snapshot
    if m.results == NO_DIGEST:
        return () if snapshot is None else (snapshot,)
    return (snapshot, m.results)


def _wire_tail(m: Heartbeat) -> tuple[object, ...]:
    """Return what stands at the end of a heartbeat: digests, and how far the log reaches."""
    digests = _wire_digests(m)
    if m.log_end == NO_LOG_END:
        return digests
    return (*digests, *(None,) * (2 - len(digests)), m.log_end)


def _tail(found: Sequence[_Wire]) -> tuple[StateDigest, StateDigest, LogEnd]:
    if len(found) < 3:
        return (*_digests(found), NO_LOG_END)
    snapshot, results, end = found
    return (
        NO_DIGEST if snapshot is None else _state_digest(snapshot),
        NO_DIGEST if results is None else _state_digest(results),
        _log_end(end),
    )


def _log_end(found: _Wire) -> LogEnd:
    if type(found) is not tuple:
        raise _wrong("the end of a log", found)
    batch, place = found
    if not 1 <= len(_bytes(place)) <= PLACE_BYTES_MAX:
        raise ProtocolError(f"a place in a log named by {len(place)} bytes")
    return LogEnd(_positive(batch), place)


def _digests(found: Sequence[_Wire]) -> tuple[StateDigest, StateDigest]:
    if not found:
        return NO_DIGEST, NO_DIGEST
    if len(found) == 1:
        return _state_digest(found[0]), NO_DIGEST
    snapshot, results = found
    return NO_DIGEST if snapshot is None else _state_digest(snapshot), _state_digest(results)


def _state_digest(found: _Wire) -> StateDigest:
    if type(found) is not tuple:
        raise _wrong("a state digest", found)
    slot, digest = found
    if not 1 <= len(_bytes(digest)) <= STATE_DIGEST_BYTES_MAX:
        raise ProtocolError(f"a state digest of {len(digest)} bytes")
    return StateDigest(_positive(slot), digest)


_RANGE = struct.Struct(">QQ")


def _wire_ranges(ranges: Sequence[tuple[Slot, Slot]]) -> tuple[bytes, ...]:
    """Return what stands at the end of a promise: nothing if there is no slot in doubt."""
    return (b"".join(_RANGE.pack(*each) for each in ranges),) if ranges else ()


def _ranges(found: Sequence[_Wire]) -> tuple[tuple[Slot, Slot], ...]:
    if not found:
        return ()
    (packed,) = found
    if not _bytes(packed) or len(packed) % _RANGE.size:
        raise ProtocolError(f"ranges of slots in {len(packed)} bytes")
    ranges = tuple(_RANGE.iter_unpack(packed))
    below = 0
    for first, last in ranges:
        if not below < first <= last <= INTEGER_MAX:
            raise ProtocolError(f"slots {first} to {last} after {below}: not ranges in order")
        below = last
    return ranges


def _report(found: _Wire) -> Report:
    if type(found) is not tuple:
        raise _wrong("a report", found)
    slot, ballot, value = found
    return Report(_positive(slot), None if ballot is None else _ballot(ballot), _value(value))


def _results(found: list[_Wire]) -> tuple[Result, ...]:
    for result in found:
        if type(result) is not tuple:
            raise _wrong("a result", result)
        request, status, slot, data = result
        if (
            type(request) is not int
            or type(status) is not int
            or type(slot) is not int
            or type(data) is not bytes
            or (request | slot) >> 63
            or not 0 <= status <= _STATUS_MAX
        ):
            raise _wrong("a result", result)
    return tuple(map(_new_result, found))


def _fields(payload: bytes) -> _Wire:
    """Return the array of fields behind the tag byte; its length is the caller's to check."""
    # The limits stand here and in _unpacker as literal arguments: a dictionary costs 0.2 us.
    fields = unpackb(
        memoryview(payload)[1:],
        use_list=False,
        max_array_len=_ARRAY_MAX,
        max_map_len=0,
        max_ext_len=0,
        max_str_len=TEXT_BYTES_MAX,
    )
    if type(fields) is not tuple:
        raise _wrong("an array of fields", fields)
    return fields


def _unpacker(size: int) -> Unpacker:
    """Return an empty Unpacker for ``size`` bytes at once, and a nil behind them."""
    room = size + len(_NIL)
    return Unpacker(
        None,
        read_size=min(room, _READ_BYTES),
        max_buffer_size=room,
        use_list=False,
        max_array_len=_ARRAY_MAX,
        max_map_len=0,
        max_ext_len=0,
        max_str_len=TEXT_BYTES_MAX,
    )


def _objects(unpacker: Unpacker, body: memoryview) -> list[_Wire]:
    """Return all msgpack objects of ``body``. Once this has raised, the Unpacker is spoilt."""
    unpacker.feed(body)
    # Shows whether the last object was whole: one that was cut short swallows the nil, or is
    # incomplete even so.
    unpacker.feed(_NIL)
    objects = list(unpacker)
    if not objects or objects.pop() is not None:
        raise ProtocolError("it is cut short")
    return objects


def _fields_and_items(payload: bytes) -> tuple[_Wire, list[_Wire]]:
    """Return the array of fields behind the tag byte, and the items that follow it."""
    fields, *items = _objects(_unpacker(len(payload)), memoryview(payload)[1:])
    if type(fields) is not tuple:
        raise _wrong("an array of fields", fields)
    return fields, items


# --- plain messages and records -----------------------------------------------------------------

_Check: TypeAlias = Callable[[_Wire], Any]
_Row: TypeAlias = tuple[type[Any], tuple[_Check, ...]]
"""A class whose fields stand in one array, and what makes each field of what came for it."""


def _configuration(found: _Wire) -> Configuration:
    return configuration_codec.unpack(_bytes(found))


def _peer(found: _Wire) -> Voter:
    if type(found) is not tuple:
        raise _wrong("a node and its incarnation", found)
    node, incarnation = found
    return Voter(_positive(node), _integer(incarnation))


def _short(text: str) -> str:
    if len(text.encode()) > TEXT_BYTES_MAX:
        raise ValueError(f"a text of at most {TEXT_BYTES_MAX} bytes was expected: {text:.40}...")
    return text


_WRITE: dict[_Check, Callable[[Any], object]] = {
    _configuration: configuration_codec.pack,
    _text: _short,
}
"""How a field is written that msgpack cannot take as it is, or that has a bound of its own."""

# What is sent or written for every command has functions of its own below: they take about half the
# time, 1 to 2 us less for each message.

_SNAPSHOT_ROWS: dict[int, _Row] = {0x1B: (SnapshotOffer, (_name, _integer))}

_PEER_ROWS: dict[int, _Row] = {
    0x10: (TakeOver, (_ballot,)),
    0x11: (Prepare, (_ballot, _integer)),
    0x15: (Nack, (_ballot, _ballot, _ballot, _integer)),
    0x18: (CatchUp, (_integer,)),
    0x1A: (Compacted, (_ballot, _ballot, _integer, _integer)),
    0x1E: (Settle, (_integer,)),
    0x1F: (Settled, (_integer,)),
    0x30: (BarrierRequest, (_integer, _ballot)),
    0x31: (BarrierAnswer, (_integer, _ballot, _integer)),
    0x32: (GaveResults, (_positive, _bytes, _integer, _bytes)),
    **_SNAPSHOT_ROWS,
}

_CLIENT_ROWS: dict[int, _Row] = {
    0x04: (Watch, (_integer, _text, _bytes, _integer)),
    0x05: (CancelWatch, (_integer,)),
    0x06: (StatusRequest, (_integer,)),
    0x07: (Reconfigure, (_integer, _configuration)),
    0x08: (TransferLeader, (_integer, _integer)),
    0x09: (TakeSnapshot, (_integer,)),
    0x0C: (FindRequest, (_integer, _integer, _integer)),
}

_ANSWER_ROWS: dict[int, _Row] = {
    0x21: (SessionOpened, (_integer, _integer)),
    0x23: (Redirect, (_integer,)),
    0x24: (Overloaded, (_integer, _integer, _integer, _text)),
    0x26: (StatusAnswer, (_integer, _bytes)),
    **_SNAPSHOT_ROWS,
}

_RECORD_ROWS: dict[int, _Row] = {
    0x11: (PromisedRecord, (_ballot,)),
    0x12: (IssuedRecord, (_ballot,)),
    0x36: (PeerLogRecord, (_peer, _log_end)),
}


def _encoders(rows: Mapping[int, _Row]) -> dict[type[Any], Callable[[Any], bytes]]:
    return {kind: _encoder(tag, kind, checks) for tag, (kind, checks) in rows.items()}


def _encoder(tag: int, kind: type[Any], checks: Sequence[_Check]) -> Callable[[Any], bytes]:
    first = bytes((tag,))
    names = [field.name for field in dataclasses.fields(kind)]
    parts = [(name, _WRITE.get(check)) for name, check in zip(names, checks, strict=True)]

    def encode(made: object) -> bytes:
        fields = [
            getattr(made, name) if write is None else write(getattr(made, name))
            for name, write in parts
        ]
        return first + packer.pack(fields)

    return encode


def _decoders(rows: Mapping[int, _Row]) -> dict[int, Callable[[bytes], Any]]:
    return {tag: partial(_decoded, kind, checks) for tag, (kind, checks) in rows.items()}


def _decoded(kind: type[_M], checks: Sequence[_Check], payload: bytes) -> _M:
    fields = _fields(payload)
    return kind(*[check(found) for check, found in zip(checks, fields, strict=True)])


# --- between replicas ---------------------------------------------------------------------------


def _encode_promise(m: Promise) -> bytes:
    fields = (m.ballot, m.above, m.through)
    marks = (m.decided_through, m.compacted_through, m.clock)
    reports = [(r.slot, r.ballot, _wire_value(r.value)) for r in m.reports]
    doubt = _wire_ranges(m.unknown)
    return b"".join((b"\x12", packer.pack(fields + marks + doubt), _items(reports)))


def _decode_promise(payload: bytes) -> Promise:
    fields, items = _fields_and_items(payload)
    ballot, above, through, decided_through, compacted_through, clock, *doubt = fields
    if through is not None and _integer(through) <= _integer(above):
        raise ProtocolError(f"a part of a promise that covers nothing above {above}")
    return Promise(
        _ballot(ballot),
        _integer(above),
        through,
        _integer(decided_through),
        _integer(compacted_through),
        _integer(clock),
        tuple(map(_report, items)),
        _ranges(doubt),
    )


def _encode_accept(m: Accept) -> bytes:
    return b"\x13" + packer.pack((m.ballot, m.slot, _wire_value(m.value), m.decided_through))


def _decode_accept(payload: bytes) -> Accept:
    ballot, slot, value, decided_through = _fields(payload)
    return Accept(_ballot(ballot), _positive(slot), _value(value), _integer(decided_through))


def _encode_accepted(m: Accepted) -> bytes:
    return b"\x14" + packer.pack((m.ballot, m.slot, m.decided_through))


def _decode_accepted(payload: bytes) -> Accepted:
    ballot, slot, decided_through = _fields(payload)
    return Accepted(_ballot(ballot), _positive(slot), _integer(decided_through))


def _encode_heartbeat(m: Heartbeat) -> bytes:
    fields = (m.number, m.ballot, m.connected, m.decided_through)
    return b"\x16" + packer.pack(fields + _wire_tail(m))


def _decode_heartbeat(payload: bytes) -> Heartbeat:
    number, ballot, connected, decided_through, *tail = _fields(payload)
    return Heartbeat(
        _integer(number),
        _ballot(ballot),
        _truth(connected),
        _integer(decided_through),
        *_tail(tail),
    )


def _encode_heartbeat_answer(m: HeartbeatAnswer) -> bytes:
    fields = (m.number, m.promised, m.leader, m.sound, m.decided_through, m.clock)
    return b"\x17" + packer.pack(fields + _wire_digests(m))


def _decode_heartbeat_answer(payload: bytes) -> HeartbeatAnswer:
    number, promised, leader, sound, decided_through, clock, *digests = _fields(payload)
    return HeartbeatAnswer(
        _integer(number),
        _ballot(promised),
        _ballot(leader),
        _truth(sound),
        _integer(decided_through),
        _integer(clock),
        *_digests(digests),
    )


def _encode_decided(m: Decided) -> bytes:
    values = [_wire_value(value) for value in m.values]
    return b"".join((b"\x19", packer.pack((m.first, m.decided_through)), _items(values)))


def _decode_decided(payload: bytes) -> Decided:
    (first, decided_through), items = _fields_and_items(payload)
    if len(items) > INTEGER_MAX - _positive(first):
        raise ProtocolError(f"{len(items)} slots from {first} on are more than can be numbered")
    return Decided(first, tuple(map(_value, items)), _integer(decided_through))


# --- snapshots, to replicas and clients alike -----------------------------------------------------


def _encode_snapshot_request(m: SnapshotRequest) -> bytes:
    return b"\x1c" + packer.pack((m.name, m.offset))


def _decode_snapshot_request(payload: bytes) -> SnapshotRequest:
    fields, offset = _fields(payload)
    name = _name(fields)
    return SnapshotRequest(name, _within(offset, name))


def _encode_snapshot_chunk(m: SnapshotChunk) -> bytes:
    if len(m.data) > SNAPSHOT_CHUNK_BYTES_MAX:
        raise ValueError(f"{len(m.data)} bytes are too many for a piece of a snapshot")
    return b"\x1d" + packer.pack((m.name, m.offset, m.data))


def _decode_snapshot_chunk(payload: bytes) -> SnapshotChunk:
    fields, offset, data = _fields(payload)
    name = _name(fields)
    if len(_bytes(data)) > SNAPSHOT_CHUNK_BYTES_MAX:
        raise ProtocolError(f"a piece of a snapshot of {len(data)} bytes")
    _within(_integer(offset) + len(data), name)
    return SnapshotChunk(name, offset, data)


# --- from a client to a replica -----------------------------------------------------------------

_HEADER = struct.Struct(">BQQ")


def _encode_open_session(m: OpenSession) -> bytes:
    return _HEADER.pack(OPEN_SESSION, m.nonce, 0)


def _decode_open_session(payload: bytes) -> OpenSession:
    nonce, zero = submission_header(payload)
    if len(payload) != _HEADER.size or zero:
        raise ProtocolError("a request for a session has nothing behind its nonce")
    return OpenSession(_integer(nonce))


def _encode_submit(m: Submit) -> bytes:
    head = _HEADER.pack(SUBMIT if m.machine != ACCESS else SUBMIT_NAMED, m.session, m.first)
    return b"".join(
        (head, packer.pack(m.acked_through), packer.pack(_short(m.machine)), _items(m.commands))
    )


def _decode_submit(payload: bytes) -> Submit:
    return _submit(payload, _unpacker(len(payload)))


def _submit(payload: bytes, unpacker: Unpacker) -> Submit:
    session, first = submission_header(payload)
    objects = _objects(unpacker, memoryview(payload)[_HEADER.size :])
    acked_through, machine, *rest = objects
    commands = tuple(rest)
    if not commands:
        raise ProtocolError("a Submit needs a command")
    if len(commands) > INTEGER_MAX - _positive(first):
        raise ProtocolError(f"{len(commands)} requests from {first} on cannot be numbered")
    if set(map(type, commands)) != _BYTES_ONLY:
        other = next(each for each in commands if type(each) is not bytes)
        raise _wrong("a command as bytes", other)
    return Submit(_integer(session), first, _integer(acked_through), _text(machine), commands)


def _encode_read(m: Read) -> bytes:
    fields = (m.number, m.level, _short(m.machine), m.query, m.at_least)
    return b"\x03" + packer.pack(fields)


def _decode_read(payload: bytes) -> Read:
    number, level, machine, query, at_least = _fields(payload)
    return Read(_integer(number), _level(level), _text(machine), _bytes(query), _integer(at_least))


def _encode_fresh_read(m: FreshRead) -> bytes:
    fields = (m.number, m.max_age, _short(m.machine), m.query, m.at_least)
    return b"\x0a" + packer.pack(fields)


def _decode_fresh_read(payload: bytes) -> FreshRead:
    number, max_age, machine, query, at_least = _fields(payload)
    return FreshRead(
        _integer(number),
        Level.LINEARIZABLE,
        _text(machine),
        _bytes(query),
        _integer(at_least),
        _integer(max_age),
    )


# --- from a replica to a client -----------------------------------------------------------------


def _encode_results(m: Results) -> bytes:
    return b"".join((b"\x22", packer.pack((m.session,)), _items(m.results)))


def _decode_results(payload: bytes) -> Results:
    (session,), items = _fields_and_items(payload)
    return Results(_integer(session), _results(items))


def _encode_read_answer(m: ReadAnswer) -> bytes:
    return b"\x25" + packer.pack((m.number, m.status, m.slot, m.data))


def _decode_read_answer(payload: bytes) -> ReadAnswer:
    number, status, slot, data = _fields(payload)
    return ReadAnswer(_integer(number), _status(status), _integer(slot), _bytes(data))


def _encode_fresh_answer(m: FreshAnswer) -> bytes:
    return b"\x28" + packer.pack((m.number, m.status, m.slot, m.data, m.age))


def _decode_fresh_answer(payload: bytes) -> FreshAnswer:
    number, status, slot, data, age = _fields(payload)
    return FreshAnswer(
        _integer(number), _status(status), _integer(slot), _bytes(data), _integer(age)
    )


def _encode_admin_answer(m: AdminAnswer) -> bytes:
    # Cut rather than refused: it is for a person, and may name a hundred nodes.
    text = m.text.encode()[:TEXT_BYTES_MAX].decode(errors="ignore")
    return b"\x27" + packer.pack((m.number, m.status, m.slot, text))


def _decode_admin_answer(payload: bytes) -> AdminAnswer:
    number, status, slot, text = _fields(payload)
    return AdminAnswer(_integer(number), _status(status), _integer(slot), _text(text))


# --- records ------------------------------------------------------------------------------------


def _encode_accepted_record(r: AcceptedRecord) -> bytes:
    return _tag(r.value, 0x3) + packer.pack((r.ballot, r.slot, _wire_value(r.value)))


def _decode_accepted_record(payload: bytes) -> AcceptedRecord:
    ballot, slot, found = _fields(payload)
    return AcceptedRecord(_ballot(ballot), _positive(slot), _value_in_record(payload, found))


def _encode_decided_record(r: DecidedRecord) -> bytes:
    return _tag(r.value, 0x4) + packer.pack((r.slot, _wire_value(r.value)))


def _decode_decided_record(payload: bytes) -> DecidedRecord:
    slot, found = _fields(payload)
    return DecidedRecord(_positive(slot), _value_in_record(payload, found))


def _value_in_record(payload: bytes, found: _Wire) -> Value:
    # A format says what its records may hold: a release that reads only the first must find all
    # that it cannot understand under another number.
    value = _value(found)
    if payload[0] >> 4 != _version_of(value):
        raise ProtocolError(f"{value} does not belong into a record of this format")
    return value


def _version_of(value: Value) -> int:
    if value.calendar is not None:
        return RECORD_VERSION_CALENDAR
    if value.change is None:
        return RECORD_VERSION
    return RECORD_VERSION_CALENDAR if value.commands else RECORD_VERSION_CHANGES


def _tag(value: Value, kind: int) -> bytes:
    """Return the first byte of a record of this kind that holds a value."""
    return bytes((_version_of(value) << 4 | kind,))


def _encode_watermark_record(r: WatermarkRecord) -> bytes:
    return b"\x15" + packer.pack((r.ballot, r.through))


def _decode_watermark_record(payload: bytes) -> WatermarkRecord:
    ballot, through = _fields(payload)
    return WatermarkRecord(_ballot(ballot), _integer(through))


# --- the tables ---------------------------------------------------------------------------------

_ENCODE: dict[type[Message], Callable[[Any], bytes]] = {
    Promise: _encode_promise,
    Accept: _encode_accept,
    Accepted: _encode_accepted,
    Heartbeat: _encode_heartbeat,
    HeartbeatAnswer: _encode_heartbeat_answer,
    Decided: _encode_decided,
    SnapshotRequest: _encode_snapshot_request,
    SnapshotChunk: _encode_snapshot_chunk,
    OpenSession: _encode_open_session,
    Submit: _encode_submit,
    Read: _encode_read,
    FreshRead: _encode_fresh_read,
    Results: _encode_results,
    ReadAnswer: _encode_read_answer,
    FreshAnswer: _encode_fresh_answer,
    AdminAnswer: _encode_admin_answer,
    **_encoders(_PEER_ROWS),
    **_encoders(_CLIENT_ROWS),
    **_encoders(_ANSWER_ROWS),
}

_DECODE_CLIENT: dict[int, Callable[[bytes], ClientMessage]] = {
    **_decoders(_CLIENT_ROWS),
    SUBMIT: _decode_submit,
    SUBMIT_NAMED: _decode_submit,
    OPEN_SESSION: _decode_open_session,
    0x03: _decode_read,
    0x0A: _decode_fresh_read,
    0x1C: _decode_snapshot_request,
}

_DECODE_PEER: dict[int, Callable[[bytes], PeerMessage]] = {
    **_decoders(_PEER_ROWS),
    0x12: _decode_promise,
    0x13: _decode_accept,
    0x14: _decode_accepted,
    0x16: _decode_heartbeat,
    0x17: _decode_heartbeat_answer,
    0x19: _decode_decided,
    0x1C: _decode_snapshot_request,
    0x1D: _decode_snapshot_chunk,
}

_DECODE_ANSWER: dict[int, Callable[[bytes], ClientAnswer]] = {
    **_decoders(_ANSWER_ROWS),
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

_ENCODE_RECORD: dict[type[Record], Callable[[Any], bytes]] = {
    **_encoders(_RECORD_ROWS),
    AcceptedRecord: _encode_accepted_record,
    DecidedRecord: _encode_decided_record,
    WatermarkRecord: _encode_watermark_record,
}

# The upper half of the tag is the format's number: all formats that can be read stand here.
_DECODE_RECORD: dict[int, Callable[[bytes], Record]] = {
    **_decoders(_RECORD_ROWS),
    0x13: _decode_accepted_record,
    0x14: _decode_decided_record,
    0x15: _decode_watermark_record,
    0x23: _decode_accepted_record,
    0x24: _decode_decided_record,
    0x33: _decode_accepted_record,
    0x34: _decode_decided_record,
}


# --- what others call ---------------------------------------------------------------------------


def encode(message: Message) -> bytes:
    """Return a message as bytes, which ``decode`` turns into an equal message.

    Raises:
        ValueError: A text over ``TEXT_BYTES_MAX`` (our own mistake).
    """
    return _ENCODE[type(message)](message)


def decode(payload: bytes) -> Message:
    """Return the message that ``payload`` holds, of whatever family.

    Raises:
        ProtocolError: It holds none. Nothing else is ever raised, whatever the bytes.
    """
    return _read(_DECODE, payload, "message")


def decode_peer(payload: bytes) -> PeerMessage:
    """Return a message between replicas. Anything else, a client's message too, is refused.

    Raises:
        ProtocolError: ``payload`` holds none.
    """
    return _read(_DECODE_PEER, payload, "message between replicas")


def decode_client(payload: bytes) -> ClientMessage:
    """Return a message of a client to a replica. Anything else is refused.

    Raises:
        ProtocolError: ``payload`` holds none.
    """
    return _read(_DECODE_CLIENT, payload, "message of a client")


def decode_answer(payload: bytes) -> ClientAnswer:
    """Return a message of a replica to a client. Anything else is refused.

    Raises:
        ProtocolError: ``payload`` holds none.
    """
    return _read(_DECODE_ANSWER, payload, "answer to a client")


def encode_record(record: Record) -> bytes:
    """Return a record as bytes: of the first format that has it."""
    return _ENCODE_RECORD[type(record)](record)


def decode_record(payload: bytes) -> Record:
    """Return the record that ``payload`` holds, in any format that can still be read.

    Raises:
        ProtocolError: It holds none. Nothing else is ever raised, whatever the bytes.
    """
    return _read(_DECODE_RECORD, payload, "record")


def _read(table: Mapping[int, Callable[[bytes], _M]], payload: bytes, kind: str) -> _M:
    decoder = table.get(payload[0]) if payload else None
    if decoder is None:
        raise ProtocolError(f"not a {kind}: it begins with {payload[:1].hex() or 'nothing'}")
    try:
        return decoder(payload)
    except _NONSENSE as error:
        raise ProtocolError(f"not a {kind} (tag {payload[0]:02x}): {error}") from error


# --- configurations -----------------------------------------------------------------------------


def encode_governing(governing: Sequence[Governing]) -> bytes:
    """Return what governs a range of slots, as the head of a snapshot says it."""
    rows = [(each.first, configuration_codec.pack(each.configuration)) for each in governing]
    return b"".join(map(packer.pack, rows))


def decode_governing(packed: bytes) -> tuple[Governing, ...]:
    """Return the configurations that ``packed`` holds: at least one, in order, none left out.

    Raises:
        ProtocolError: It holds none. Nothing else is ever raised, whatever the bytes.
    """
    try:
        governing = tuple(map(_governing, _objects(_unpacker(len(packed)), memoryview(packed))))
    except _NONSENSE as error:
        raise ProtocolError(f"not a row of configurations: {error}") from error
    if not governing:
        raise ProtocolError("a row of configurations with none in it")
    for before, after in pairwise(governing):
        follows = after.configuration.version == before.configuration.version + 1
        if not follows or after.first <= before.first:
            raise ProtocolError("configurations that do not follow one another")
    return governing


def _governing(found: _Wire) -> Governing:
    if type(found) is not tuple:
        raise _wrong("a configuration with its first slot", found)
    first, packed = found
    return Governing(_positive(first), configuration_codec.unpack(_bytes(packed)))


# --- submissions: bytes from the client to the executor -----------------------------------------


def encode_submission(submission: Submit | OpenSession) -> bytes:
    """Return a client's submission as the payload of its frame (the same as ``encode``)."""
    return encode(submission)


def submission_header(payload: bytes) -> tuple[SessionId, RequestNumber]:
    """Return (session, first request) of a Submit, (nonce, 0) of an OpenSession, for routing.

    Only the length is checked: the caller has looked at the first byte, and the executor checks
    the rest, on every replica alike.

    Raises:
        ProtocolError: The header is cut short.
    """
    if len(payload) < _HEADER.size:
        raise ProtocolError(f"a submission of {len(payload)} bytes is shorter than its header")
    _, session, first = _HEADER.unpack_from(payload)
    return session, first


def wrap_submission(payload: bytes) -> bytes:
    """Return a submission's payload as a batch holds it. A batch is these, one behind another."""
    return packer.pack(payload)


def name_mark(name: str) -> bytes:
    """Return what stands in a batch in front of a submission that ``name`` sent.

    Raises:
        ValueError: The name is over ``TEXT_BYTES_MAX``.
    """
    return packer.pack(_short(name))


def unpack_batch(commands: bytes) -> list[Submit | OpenSession | Malformed | Proved]:
    """Return the submissions of a decided batch, in order. Never raises.

    Every replica must find the same ones, so what makes no sense has a fixed reading too: a
    submission whose body is nonsense becomes Malformed and harms no other; bytes that are not
    even a row of wrapped submissions end the batch there, as one Malformed(0, 0).
    """
    payloads, whole = _payloads(commands)
    unpacker = _unpacker(len(commands))
    found: list[Submit | OpenSession | Malformed | Proved] = []
    is_named = False
    for payload in payloads:
        if type(payload) is str:
            found.append(Proved(payload))
            is_named = True
            continue
        if type(payload) is not bytes:
            whole = False
            break
        try:
            found.append(_submission(payload, unpacker))
        except _NONSENSE:
            found.append(_malformed(payload))
            unpacker = _unpacker(len(commands))
    if is_named and type(found[-1]) is Proved:
        found.pop()  # in front of nothing
        whole = False
    if not whole:
        found.append(Malformed(0, 0))
    return found


def submits_of(session: SessionId, commands: bytes) -> list[Submit]:
    """Return the Submits of one session in a batch, in order."""
    found = unpack_batch(commands)
    return [each for each in found if isinstance(each, Submit) and each.session == session]


def first_requests(mark: bytes, commands: bytes) -> list[RequestNumber]:
    """Return the first request of each Submit of a session in a batch, and perhaps other numbers.

    Quick, as nothing is decoded: most batches have none.

    Args:
        mark: The session's id, as 8 bytes.
        commands: The batch.
    """
    found, at = [], commands.find(mark)
    while at >= 0:
        found.append(int.from_bytes(commands[at + 8 : at + 16], "big"))
        at = commands.find(mark, at + 1)
    return found


def _payloads(commands: bytes) -> tuple[list[_Wire], bool]:
    """Return the objects of a batch up to the first that cannot be read, and whether none was."""
    unpacker = _unpacker(len(commands))
    unpacker.feed(commands)
    payloads: list[_Wire] = []
    try:
        payloads.extend(unpacker)  # what came before an error stays
        # If the batch ends within an object, a nil behind it is not seen as one.
        unpacker.feed(_NIL)
        return payloads, list(unpacker) == [None]
    except _NONSENSE:
        return payloads, False


def _submission(payload: bytes, unpacker: Unpacker) -> Submit | OpenSession:
    """Decode one submission with an Unpacker that is empty, and stays so unless this raises."""
    tag = payload[0] if payload else None
    if tag in (SUBMIT, SUBMIT_NAMED):
        return _submit(payload, unpacker)
    if tag == OPEN_SESSION:
        return _decode_open_session(payload)
    raise ProtocolError("not a submission")


def _malformed(payload: bytes) -> Malformed:
    """Name a submission that makes no sense, as far as its header goes."""
    if len(payload) < _HEADER.size or payload[0] not in (SUBMIT, OPEN_SESSION, SUBMIT_NAMED):
        return Malformed(0, 0)
    return Malformed(*submission_header(payload))
