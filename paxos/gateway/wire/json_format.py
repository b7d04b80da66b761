"""The JSON encoding of etcd's messages and errors, as etcd's gRPC gateway has it.

protobuf's own `json_format` is not used. It skips invalid characters in base64, and it ignores
unknown fields only together with misspelled enum names. Either would silently change a request.
"""

from __future__ import annotations

import binascii
import json
import re
from functools import cache
from http import HTTPStatus
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message as Protobuf

from paxos.gateway.wire.grpc_format import message_too_large_error
from paxos.gateway.wire.rpc import Message, RpcError, StatusCode

DEPTH_MAX = 100
"""How deeply messages may be nested. protobuf's binary parser has the same limit."""

DELIMITERS_MAX = 250_000
"""How many braces, commas and strings a request may have, because decoding blocks all clients.

The largest transaction has 5,000 operations, with up to 43 of them each.
"""

_HTTP_STATUS = {
    StatusCode.CANCELLED: HTTPStatus.REQUEST_TIMEOUT,
    StatusCode.INVALID_ARGUMENT: HTTPStatus.BAD_REQUEST,
    StatusCode.DEADLINE_EXCEEDED: HTTPStatus.GATEWAY_TIMEOUT,
    StatusCode.NOT_FOUND: HTTPStatus.NOT_FOUND,
    StatusCode.ALREADY_EXISTS: HTTPStatus.CONFLICT,
    StatusCode.PERMISSION_DENIED: HTTPStatus.FORBIDDEN,
    StatusCode.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    StatusCode.FAILED_PRECONDITION: HTTPStatus.PRECONDITION_FAILED,
    StatusCode.ABORTED: HTTPStatus.CONFLICT,
    StatusCode.OUT_OF_RANGE: HTTPStatus.BAD_REQUEST,
    StatusCode.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    StatusCode.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
    StatusCode.UNAUTHENTICATED: HTTPStatus.UNAUTHORIZED,
}
_INTEGER_PATTERN = re.compile(r"-?[0-9]{1,20}")
_URLSAFE_BASE64_TABLE = bytes.maketrans(b"-_", b"+/")
_WHITESPACE_PATTERN = re.compile(rb"[ \t\r\n]*")
_DELIMITER_PATTERN = re.compile(rb'[{},"]')
_STRING_BODY_PATTERN = re.compile(rb'(?:[^"\\]++|\\.)*+', re.DOTALL)
_DECODER = json.JSONDecoder()
_ENCODER = json.JSONEncoder(separators=(",", ":"), check_circular=False)


class MessageSplitter:
    """Splits the body of a JSON request into its top-level objects, in linear time.

    Args:
        size_max: The maximum size of an object.
    """

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._scan_offset = 0
        self._depth = 0
        self._delimiters = 0
        self._in_string = False
        self.buffer = bytearray()
        """Received bytes that are not yet split off. The caller appends to it."""

    def take(self) -> bytes | None:
        """Remove and return the next object, or return None if it is incomplete.

        Raises:
            RpcError: The object is too large, or the body contains something else.
        """
        buffer = self.buffer
        if not self._scan_offset:
            del buffer[: _match_end(_WHITESPACE_PATTERN, buffer, 0)]
            if buffer.startswith(b"null"):
                buffer[:4] = b"{}"
            elif b"null".startswith(buffer):
                return None
            elif not buffer.startswith(b"{"):
                raise _invalid_argument("the request must be a JSON object")
        is_complete = self._scan()
        if self._scan_offset > self._size_max:
            raise message_too_large_error(self._scan_offset, self._size_max)
        if not is_complete:
            return None
        data = bytes(buffer[: self._scan_offset])
        del buffer[: self._scan_offset]
        self._scan_offset = self._delimiters = 0
        return data

    def _scan(self) -> bool:
        """Advance to the end of the object or of the buffer; return whether the object ended."""
        buffer = self.buffer
        while True:
            if self._in_string:
                self._scan_offset = _match_end(_STRING_BODY_PATTERN, buffer, self._scan_offset)
                if buffer[self._scan_offset : self._scan_offset + 1] != b'"':
                    return False
                self._scan_offset += 1
                self._in_string = False
            match = _DELIMITER_PATTERN.search(buffer, self._scan_offset)
            if match is None:
                self._scan_offset = len(buffer)
                return False
            self._scan_offset = match.end()
            self._delimiters += 1
            if self._delimiters > DELIMITERS_MAX:
                raise _invalid_argument(
                    f"the request has more than {DELIMITERS_MAX} braces, commas and strings:"
                    " split it into smaller transactions"
                )
            if match[0] == b'"':
                self._in_string = True
            elif match[0] != b",":
                self._depth += 1 if match[0] == b"{" else -1
                if not self._depth:
                    return True


def _match_end(pattern: re.Pattern[bytes], buffer: bytearray, start: int) -> int:
    match = pattern.match(buffer, start)
    assert match is not None
    return match.end()


def decode(kind: Any, data: bytes) -> Message:
    """Parse a message of the class `kind`, or raise `RpcError`.

    Field names may be snake_case or camelCase, enums names or numbers, and integers numbers or
    strings. Unknown fields and nulls are ignored.
    """
    try:
        value = _DECODER.decode(data.decode())
    except (ValueError, RecursionError) as error:
        raise _invalid_argument(f"the request is not valid JSON: {error}") from None
    message = kind()
    _populate_message(message, value, DEPTH_MAX)
    return message


@cache
def _fields_by_name(descriptor: Any) -> dict[str, Any]:
    return {name: field for field in descriptor.fields for name in (field.name, field.json_name)}


def _populate_message(message: Message, members: object, depth_left: int) -> None:
    if not isinstance(members, dict):
        raise _invalid_argument(f"a {message.DESCRIPTOR.name} must be a JSON object")
    if depth_left < 0:
        raise _invalid_argument(f"the request is nested more than {DEPTH_MAX} levels deep")
    fields = _fields_by_name(message.DESCRIPTOR)
    for name, value in members.items():
        field = fields.get(name)
        if field is None or value is None:
            continue
        current = getattr(message, field.name)
        try:
            if isinstance(current, Protobuf):
                current.SetInParent()  # an empty object still selects its branch of a oneof
                _populate_message(current, value, depth_left - 1)
            elif isinstance(current, (bytes, int, str)):
                setattr(message, field.name, _parse_scalar(field, value))
            elif not isinstance(value, list):
                raise ValueError("expected an array")
            elif field.type == FieldDescriptor.TYPE_MESSAGE:
                for item in value:
                    _populate_message(current.add(), item, depth_left - 1)
            else:
                current.extend([_parse_scalar(field, item) for item in value])
        except ValueError as error:  # protobuf raises it too, for a number that is out of range
            raise _invalid_argument(f'invalid value for "{name}": {error}') from None


def _parse_scalar(field: Any, value: object) -> object:
    """Convert a JSON value. Errors do not quote it, because it may be a secret."""
    kind = field.type
    if kind == FieldDescriptor.TYPE_BYTES:
        if not isinstance(value, str):
            raise ValueError("expected a base64 string")
        try:
            # The `base64` command wraps its output in lines.
            text = value.encode().translate(_URLSAFE_BASE64_TABLE, b"\r\n")
            return binascii.a2b_base64(text, strict_mode=True)
        except ValueError:
            raise ValueError("illegal base64 data; encode keys and values in base64") from None
    if kind == FieldDescriptor.TYPE_STRING:
        if not isinstance(value, str):
            raise ValueError("expected a string")
        return value.encode(errors="replace").decode()  # JSON allows unpaired surrogates
    if kind == FieldDescriptor.TYPE_BOOL:
        if not isinstance(value, bool):
            raise ValueError("expected true or false")
        return value
    if type(value) is int or (isinstance(value, str) and _INTEGER_PATTERN.fullmatch(value)):
        return int(value)
    if kind == FieldDescriptor.TYPE_ENUM:
        names = field.enum_type.values_by_name
        if not isinstance(value, str) or value not in names:
            raise ValueError(
                f"expected one of {', '.join(each.name for each in field.enum_type.values)}"
            )
        return names[value].number
    # Larger floats have lost digits, and could name another lease.
    if isinstance(value, float) and value.is_integer() and abs(value) < 2**53:
        return int(value)
    raise ValueError("expected an integer")


def message_to_dict(message: Message) -> dict[str, Any]:
    """Return a message as a JSON object, without the fields that have their default value."""
    members = {}
    for field, value in message.ListFields():
        if isinstance(value, (bytes, int, str, Protobuf)):
            members[field.name] = _to_json_value(field, value)
        else:
            members[field.name] = [_to_json_value(field, item) for item in value]
    return members


def _to_json_value(field: Any, value: Any) -> object:
    kind = field.type
    if kind == FieldDescriptor.TYPE_MESSAGE:
        return message_to_dict(value)
    if kind == FieldDescriptor.TYPE_BYTES:
        return binascii.b2a_base64(value, newline=False).decode()
    if kind == FieldDescriptor.TYPE_ENUM:
        return field.enum_type.values_by_number[value].name
    return value if kind == FieldDescriptor.TYPE_BOOL else str(value)


def dump(value: object) -> bytes:
    """Return compact JSON."""
    return _ENCODER.encode(value).encode()


def http_status(error: RpcError) -> HTTPStatus:
    """Return the HTTP status of a failed call."""
    return _HTTP_STATUS.get(error.code, HTTPStatus.INTERNAL_SERVER_ERROR)


def encode_unary_error(error: RpcError) -> bytes:
    """Return the body of a failed unary call."""
    return dump({"error": error.message, "code": error.code, "message": error.message})


def encode_stream_error(error: RpcError) -> bytes:
    """Return the last line of a failed stream."""
    status = http_status(error)
    details = {
        "grpc_code": error.code,
        "http_code": status,
        "message": error.message,
        "http_status": status.phrase,
    }
    return dump({"error": details}) + b"\n"


def _invalid_argument(text: str) -> RpcError:
    return RpcError(StatusCode.INVALID_ARGUMENT, text)
