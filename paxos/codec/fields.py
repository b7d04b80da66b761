"""Validation of decoded fields, and table-driven encoders for simple messages and records."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import Any, TypeAlias, TypeVar

from msgpack import Unpacker, UnpackException, unpackb

from paxos.codec import configuration as configuration_codec
from paxos.codec.packer import packer
from paxos.core.ballot import Ballot
from paxos.core.config import Change, Configuration, Governing
from paxos.core.errors import ConfigurationInvalid, PaxosError
from paxos.core.ids import Voter
from paxos.core.messages import (
    Level,
    LogEnd,
    Result,
    SnapshotName,
    Status,
)
from paxos.core.value import NOOP, Value

INTEGER_MAX = 2**63 - 1
"""The largest integer on the wire. The smallest is 0."""


TEXT_BYTES_MAX = 1024
"""Maximum UTF-8 length of a string, such as a state machine name or a reason."""


DIGEST_BYTES = 16
"""The exact length of a snapshot digest."""


STATE_DIGEST_BYTES_MAX = 64
"""Maximum length of a state digest. The minimum is 1."""


PLACE_BYTES_MAX = 16
"""Maximum length of a log location ID. The minimum is 1."""


SNAPSHOT_CHUNK_BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of the snapshot chunk in one frame."""


_M = TypeVar("_M")

Wire: TypeAlias = Any
"""An object decoded by msgpack that has not been validated yet."""


class ProtocolError(PaxosError):
    """The bytes are not a valid message or record. The error message gives the reason."""


# --- field validators ---------------------------------------------------------------------------

_ARRAY_MAX = 8
"""Maximum array length: the number of fields in a HeartbeatAnswer or Promise.

The limit stops nested array headers from allocating memory for elements that never arrive.
"""


NIL = b"\xc0"

BYTES_ONLY = {bytes}


_READ_BYTES = 64 * 1024
"""The initial buffer size of an Unpacker. The buffer grows with its input."""


DECODE_ERRORS = (ProtocolError, ConfigurationInvalid, ValueError, UnpackException)
"""The exceptions that malformed input can raise. A wrong field count raises ``ValueError``."""


STATUS_MAX = int(max(Status))

_LEVELS = {level.value: level for level in Level}


_new_ballot: Callable[[tuple[int, int]], Ballot] = partial(tuple.__new__, Ballot)

new_result: Callable[[tuple[int, int, int, bytes]], Result] = partial(tuple.__new__, Result)


def wrong_field(wanted: str, found: object) -> ProtocolError:
    """Return the error for a field that is not what was expected."""
    return ProtocolError(f"expected {wanted}, found {type(found).__name__} {found!r:.40}")


def check_integer(found: Wire) -> int:
    """Validate an integer from 0 to ``INTEGER_MAX``."""
    # The shift is 0 exactly for 0..2**63-1 (and -1 for every negative number in msgpack's range).
    if type(found) is not int or found >> 63:
        raise wrong_field("a number from 0 to 2**63-1", found)
    return found


def check_positive(found: Wire) -> int:
    """Validate an integer from 1 to ``INTEGER_MAX``."""
    if type(found) is not int or found >> 63 or not found:
        raise wrong_field("a number from 1 to 2**63-1", found)
    return found


def check_truth(found: Wire) -> bool:
    """Validate a boolean."""
    if type(found) is not bool:
        raise wrong_field("true or false", found)
    return found


def check_bytes(found: Wire) -> bytes:
    """Validate a byte string."""
    if type(found) is not bytes:
        raise wrong_field("bytes", found)
    return found


def check_text(found: Wire) -> str:
    """Validate a string. The unpacker has already limited it to ``TEXT_BYTES_MAX`` bytes."""
    if type(found) is not str:
        raise wrong_field("a string", found)
    return found


def check_status(found: Wire) -> int:
    """Validate the number of a ``Status``."""
    if type(found) is not int or not 0 <= found <= STATUS_MAX:
        raise wrong_field("a status", found)
    return found


def check_level(found: Wire) -> Level:
    """Validate a read consistency level."""
    if type(found) is not int or found not in _LEVELS:
        raise wrong_field("a read level", found)
    return _LEVELS[found]


def check_ballot(found: Wire) -> Ballot:
    """Validate a ballot: a round and a node."""
    if type(found) is not tuple:
        raise wrong_field("a ballot", found)
    round_, node = found
    if type(round_) is not int or type(node) is not int or (round_ | node) >> 63:
        raise wrong_field("a ballot", found)
    return _new_ballot(found)


def check_value(found: Wire) -> Value:
    """Validate the value of a slot."""
    if type(found) is not tuple:
        raise wrong_field("a value", found)
    if len(found) == 3:
        return _extended(found)
    if len(found) == 4:
        stamp, commands, calendar, follows = found
        return Value(
            check_integer(stamp),
            check_bytes(commands),
            None,
            check_integer(calendar),
            check_integer(follows),
        )
    stamp, commands = found
    if type(commands) is not bytes:
        raise wrong_field("a value's commands as bytes", commands)
    if stamp is None:
        if commands:
            raise ProtocolError("a no-op must not contain commands")
        return NOOP
    return Value(check_integer(stamp), commands)


def _extended(found: tuple[Wire, Wire, Wire]) -> Value:
    stamp, commands, packed = found
    if stamp is not None:
        return Value(check_integer(stamp), check_bytes(commands), None, check_integer(packed))
    if len(check_bytes(commands)) > TEXT_BYTES_MAX:
        raise ProtocolError("a membership change must not contain more than the requester's name")
    return Value(None, commands, Change(configuration_codec.unpack(check_bytes(packed))))


def pack_items(items: Sequence[object]) -> bytes:
    """Encode the items consecutively, like an array without its length header."""
    header = 1 if len(items) < 2**4 else 3 if len(items) < 2**16 else 5
    return packer.pack(items)[header:]


def wire_value(value: Value) -> tuple[object, ...]:
    """Return the fields that represent a slot value on the wire."""
    if value.follows is not None:
        return (value.stamp, value.commands, value.calendar, value.follows)
    if value.calendar is not None:
        return (value.stamp, value.commands, value.calendar)
    if value.change is None:
        return (value.stamp, value.commands)
    return (None, value.commands, configuration_codec.pack(value.change.configuration))


def check_name(found: Wire) -> SnapshotName:
    """Validate a snapshot name."""
    if type(found) is not tuple:
        raise wrong_field("a snapshot's name", found)
    through, size, digest = found
    if len(check_bytes(digest)) != DIGEST_BYTES:
        raise ProtocolError(f"invalid snapshot digest length: {len(digest)} bytes")
    return SnapshotName(check_positive(through), check_positive(size), digest)


def check_log_end(found: Wire) -> LogEnd:
    """Validate a log position."""
    if type(found) is not tuple:
        raise wrong_field("the end of a log", found)
    batch, place = found
    if not 1 <= len(check_bytes(place)) <= PLACE_BYTES_MAX:
        raise ProtocolError(f"invalid log location ID length: {len(place)} bytes")
    return LogEnd(check_positive(batch), place)


def read_fields(payload: bytes) -> Wire:
    """Return the array of fields after the tag byte. The caller checks its length."""
    # The limits are written out both here and in new_unpacker, because passing them as a shared
    # dict of keyword arguments is slower.
    fields = unpackb(
        memoryview(payload)[1:],
        use_list=False,
        max_array_len=_ARRAY_MAX,
        max_map_len=0,
        max_ext_len=0,
        max_str_len=TEXT_BYTES_MAX,
    )
    if type(fields) is not tuple:
        raise wrong_field("an array of fields", fields)
    return fields


def new_unpacker(size: int) -> Unpacker:
    """Return an empty Unpacker with capacity for ``size`` bytes and a trailing nil."""
    room = size + len(NIL)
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


def read_objects(unpacker: Unpacker, body: memoryview) -> list[Wire]:
    """Return all msgpack objects in ``body``. After an error, the Unpacker is unusable."""
    unpacker.feed(body)
    # A trailing nil detects truncation: a truncated object either consumes the nil or stays
    # incomplete.
    unpacker.feed(NIL)
    objects = list(unpacker)
    if not objects or objects.pop() is not None:
        raise ProtocolError("the data is truncated")
    return objects


def read_fields_and_items(payload: bytes) -> tuple[Wire, list[Wire]]:
    """Return the array of fields after the tag byte, and the items that follow it."""
    fields, *items = read_objects(new_unpacker(len(payload)), memoryview(payload)[1:])
    if type(fields) is not tuple:
        raise wrong_field("an array of fields", fields)
    return fields, items


# --- plain messages and records -----------------------------------------------------------------

_Check: TypeAlias = Callable[[Wire], Any]

Row: TypeAlias = tuple[type[Any], tuple[_Check, ...]]
"""A class whose fields are encoded as one array, and a validator for each field."""


def check_configuration(found: Wire) -> Configuration:
    """Validate an encoded configuration."""
    return configuration_codec.unpack(check_bytes(found))


def check_peer(found: Wire) -> Voter:
    """Validate a node ID with its incarnation."""
    if type(found) is not tuple:
        raise wrong_field("a node and its incarnation", found)
    node, incarnation = found
    return Voter(check_positive(node), check_integer(incarnation))


def check_text_length(text: str) -> str:
    """Return ``text`` unchanged, or raise ``ValueError`` if it exceeds ``TEXT_BYTES_MAX``."""
    if len(text.encode()) > TEXT_BYTES_MAX:
        raise ValueError(f"expected a string of at most {TEXT_BYTES_MAX} bytes: {text:.40}...")
    return text


_WRITE: dict[_Check, Callable[[Any], object]] = {
    check_configuration: configuration_codec.pack,
    check_text: check_text_length,
}
"""Encoders for fields that msgpack cannot serialize directly or that have a size limit."""


def table_encoders(rows: Mapping[int, Row]) -> dict[type[Any], Callable[[Any], bytes]]:
    """Return an encoder for each class in a table."""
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


def table_decoders(rows: Mapping[int, Row]) -> dict[int, Callable[[bytes], Any]]:
    """Return a decoder for each tag in a table."""
    return {tag: partial(_decoded, kind, checks) for tag, (kind, checks) in rows.items()}


def _decoded(kind: type[_M], checks: Sequence[_Check], payload: bytes) -> _M:
    fields = read_fields(payload)
    return kind(*[check(found) for check, found in zip(checks, fields, strict=True)])


def decode_tagged(table: Mapping[int, Callable[[bytes], _M]], payload: bytes, kind: str) -> _M:
    """Decode a payload with the decoder for its tag byte, or raise ``ProtocolError``."""
    decoder = table.get(payload[0]) if payload else None
    if decoder is None:
        raise ProtocolError(f"not a {kind}: it begins with {payload[:1].hex() or 'nothing'}")
    try:
        return decoder(payload)
    except DECODE_ERRORS as error:
        raise ProtocolError(f"not a {kind} (tag {payload[0]:02x}): {error}") from error


# --- configurations -----------------------------------------------------------------------------


def encode_governing(governing: Sequence[Governing]) -> bytes:
    """Encode the active configurations of a range of slots, as stored in a snapshot header."""
    rows = [(each.first, configuration_codec.pack(each.configuration)) for each in governing]
    return b"".join(map(packer.pack, rows))


def decode_governing(packed: bytes) -> tuple[Governing, ...]:
    """Decode a non-empty sequence of configurations with consecutive versions.

    Raises:
        ProtocolError: The bytes are invalid. No other exception is raised for any input.
    """
    try:
        governing = tuple(
            map(_governing, read_objects(new_unpacker(len(packed)), memoryview(packed)))
        )
    except DECODE_ERRORS as error:
        raise ProtocolError(f"not a sequence of configurations: {error}") from error
    if not governing:
        raise ProtocolError("the sequence of configurations is empty")
    for before, after in pairwise(governing):
        follows = after.configuration.version == before.configuration.version + 1
        if not follows or after.first <= before.first:
            raise ProtocolError("the configurations are not consecutive")
    return governing


def _governing(found: Wire) -> Governing:
    if type(found) is not tuple:
        raise wrong_field("a configuration with its first slot", found)
    first, packed = found
    return Governing(check_positive(first), configuration_codec.unpack(check_bytes(packed)))
