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

from paxos.gateway.wire.grpc_format import too_large
from paxos.gateway.wire.rpc import Code, Message, RpcError

DEPTH_MAX = 100
"""How deeply messages may be nested. protobuf's binary parser has the same limit."""

_HTTP_STATUS = {
    Code.CANCELLED: HTTPStatus.REQUEST_TIMEOUT,
    Code.INVALID_ARGUMENT: HTTPStatus.BAD_REQUEST,
    Code.DEADLINE_EXCEEDED: HTTPStatus.GATEWAY_TIMEOUT,
    Code.NOT_FOUND: HTTPStatus.NOT_FOUND,
    Code.ALREADY_EXISTS: HTTPStatus.CONFLICT,
    Code.PERMISSION_DENIED: HTTPStatus.FORBIDDEN,
    Code.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    Code.FAILED_PRECONDITION: HTTPStatus.PRECONDITION_FAILED,
    Code.ABORTED: HTTPStatus.CONFLICT,
    Code.OUT_OF_RANGE: HTTPStatus.BAD_REQUEST,
    Code.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    Code.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
    Code.UNAUTHENTICATED: HTTPStatus.UNAUTHORIZED,
}
_INTEGER = re.compile(r"-?[0-9]{1,20}")
_URL_SAFE = bytes.maketrans(b"-_", b"+/")
_SPACE = re.compile(rb"[ \t\r\n]*")
_STRUCTURE = re.compile(rb'[{}"]')
_STRING_PART = re.compile(rb'(?:[^"\\]++|\\.)*+', re.DOTALL)
_DECODER = json.JSONDecoder()
_ENCODER = json.JSONEncoder(separators=(",", ":"), check_circular=False)


class Splitter:
    """Splits the body of a JSON request into its top-level objects, in linear time.

    Args:
        size_max: The maximum size of an object.
    """

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._scanned = 0
        self._depth = 0
        self._in_string = False
        self.buffer = bytearray()
        """Received bytes that are not yet split off. The caller appends to it."""

    def take(self) -> bytes | None:
        """Remove and return the next object, or return None if it is incomplete.

        Raises:
            RpcError: The object is too large, or the body contains something else.
        """
        buffer = self.buffer
        if not self._scanned:
            del buffer[: _end_of(_SPACE, buffer, 0)]
            if buffer.startswith(b"null"):
                buffer[:4] = b"{}"
            elif b"null".startswith(buffer):
                return None
            elif not buffer.startswith(b"{"):
                raise _invalid("the request must be a JSON object")
        is_complete = self._scan()
        if self._scanned > self._size_max:
            raise too_large(self._scanned, self._size_max)
        if not is_complete:
            return None
        data = bytes(buffer[: self._scanned])
        del buffer[: self._scanned]
        self._scanned = 0
        return data

    def _scan(self) -> bool:
        """Advance to the end of the object or of the buffer; return whether the object ended."""
        buffer = self.buffer
        while True:
            if self._in_string:
                self._scanned = _end_of(_STRING_PART, buffer, self._scanned)
                if buffer[self._scanned : self._scanned + 1] != b'"':
                    return False
                self._scanned += 1
                self._in_string = False
            match = _STRUCTURE.search(buffer, self._scanned)
            if match is None:
                self._scanned = len(buffer)
                return False
            self._scanned = match.end()
            if match[0] == b'"':
                self._in_string = True
            else:
                self._depth += 1 if match[0] == b"{" else -1
                if not self._depth:
                    return True


def _end_of(pattern: re.Pattern[bytes], buffer: bytearray, start: int) -> int:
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
        raise _invalid(f"the request is not valid JSON: {error}") from None
    message = kind()
    _fill(message, value, DEPTH_MAX)
    return message


@cache
def _fields(descriptor: Any) -> dict[str, Any]:
    return {name: field for field in descriptor.fields for name in (field.name, field.json_name)}


def _fill(message: Message, members: object, depth_left: int) -> None:
    if not isinstance(members, dict):
        raise _invalid(f"a {message.DESCRIPTOR.name} must be a JSON object")
    if depth_left < 0:
        raise _invalid(f"the request is nested more than {DEPTH_MAX} levels deep")
    fields = _fields(message.DESCRIPTOR)
    for name, value in members.items():
        field = fields.get(name)
        if field is None or value is None:
            continue
        current = getattr(message, field.name)
        try:
            if isinstance(current, Protobuf):
                current.SetInParent()  # an empty object still selects its branch of a oneof
                _fill(current, value, depth_left - 1)
            elif isinstance(current, (bytes, int, str)):
                setattr(message, field.name, _scalar(field, value))
            elif not isinstance(value, list):
                raise ValueError("expected an array")
            elif field.type == FieldDescriptor.TYPE_MESSAGE:
                for item in value:
                    _fill(current.add(), item, depth_left - 1)
            else:
                current.extend([_scalar(field, item) for item in value])
        except ValueError as error:  # protobuf raises it too, for a number that is out of range
            raise _invalid(f'invalid value for "{name}": {error}') from None


def _scalar(field: Any, value: object) -> object:
    """Convert a JSON value. Errors do not quote it, because it may be a secret."""
    kind = field.type
    if kind == FieldDescriptor.TYPE_BYTES:
        if not isinstance(value, str):
            raise ValueError("expected a base64 string")
        try:
            # The `base64` command wraps its output in lines.
            text = value.encode().translate(_URL_SAFE, b"\r\n")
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
    if type(value) is int or (isinstance(value, str) and _INTEGER.fullmatch(value)):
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


def to_object(message: Message) -> dict[str, Any]:
    """Return a message as a JSON object, without the fields that have their default value."""
    members = {}
    for field, value in message.ListFields():
        if isinstance(value, (bytes, int, str, Protobuf)):
            members[field.name] = _to_value(field, value)
        else:
            members[field.name] = [_to_value(field, item) for item in value]
    return members


def _to_value(field: Any, value: Any) -> object:
    kind = field.type
    if kind == FieldDescriptor.TYPE_MESSAGE:
        return to_object(value)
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


def unary_error(error: RpcError) -> bytes:
    """Return the body of a failed unary call."""
    return dump({"error": error.message, "code": error.code, "message": error.message})


def stream_error(error: RpcError) -> bytes:
    """Return the last line of a failed stream."""
    status = http_status(error)
    details = {
        "grpc_code": error.code,
        "http_code": status,
        "message": error.message,
        "http_status": status.phrase,
    }
    return dump({"error": details}) + b"\n"


def _invalid(text: str) -> RpcError:
    return RpcError(Code.INVALID_ARGUMENT, text)
