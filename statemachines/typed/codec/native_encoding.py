"""Encoding with msgspec, for the schemas whose plain data it encodes as msgpack does.

msgspec is about three times as fast, but it has its own encodings of times, decimals and UUIDs. So
the schema selects the library. The rare value that msgspec refuses, such as ``2**70`` or a lone
surrogate, goes to msgpack.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.msgpack import Encoder

from statemachines.typed.codec.arms import Schema, children, schema_kind
from statemachines.typed.values.encoding import record_to_bytes, to_bytes

_NATIVE_SCALARS = ("NoneType", "bool", "int", "float", "str", "bytes")
_UNKNOWN_CONTENT_KINDS = ("json", "recursive", "ref", "secret")

_encode = Encoder().encode


def is_native(schema: Schema) -> bool:
    """Whether plain data has no extension type, except for large integers."""
    if isinstance(schema, str):
        return schema in _NATIVE_SCALARS
    is_known = schema_kind(schema) not in _UNKNOWN_CONTENT_KINDS
    return is_known and all(map(is_native, children(schema)))


def native_to_bytes(plain: Any) -> bytes:
    """Like ``record_to_bytes``, for valid plain data of a schema that ``is_native``."""
    try:
        return _encode(plain)
    except OverflowError, UnicodeEncodeError:
        return to_bytes(plain)


def select_encoder(schema: Schema) -> Callable[[Any], bytes]:
    """Return the fastest equivalent of ``record_to_bytes`` for valid plain data."""
    return native_to_bytes if is_native(schema) else record_to_bytes
