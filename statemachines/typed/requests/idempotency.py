"""Typed commands with an idempotency key, and the digests that tell a retry from another command.

The client wraps a command with its key and a digest of its fields. The machine keeps the results in
a ``statemachines.typed.requests.key_table``.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Mapping
from dataclasses import MISSING
from datetime import datetime, timedelta
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from enum import Enum
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from paxos.errors import RequestFailed, ResultUnavailable
from statemachines.common.fields import fail_malformed
from statemachines.common.requests import RequestInvalid
from statemachines.typed.codec.serialization import has_fixed_factory
from statemachines.typed.codec.text_values import as_plain
from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.encoding import to_bytes
from statemachines.typed.values.names import declared_fields, is_record, wire_name
from statemachines.typed.values.nesting import call_with_stack

KEYED_COMMAND: Final = "\0keyed"
"""The name of the wrapping request. The wire name of a class is printable."""

KEY_TTL_S: Final = 24 * 3600.0
"""How long a key lasts by default."""

KEY_TTL_S_MAX: Final = 10 * 365 * KEY_TTL_S
KEY_CHARS_MAX: Final = 255

KEY_REUSED_PREFIX: Final = "the idempotency key was used for another command"
RESULT_PURGED_PREFIX: Final = "the command with this key was applied, but its result was purged"

_CANONICAL_DEPTH_MAX = 150  # a deeper part is hashed, because each level takes up to 3 in msgpack

_EXACT = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN)  # never rounds


class KeyReused(RequestFailed):
    """The idempotency key belongs to another command. Nothing was applied."""


class ResultPurged(ResultUnavailable):
    """An earlier command with this key **was applied**, but a purge has erased its result."""

    applied = True


class KeyedCommand(NamedTuple):
    """An encoded command with its key, the digest of its fields, and the key's lifetime."""

    key: str
    digest: bytes
    ttl_us: int
    command: bytes

    @classmethod
    def parse(cls, fields: Any) -> KeyedCommand:
        """Validate the fields of the wrapping request."""
        if type(fields) is tuple and tuple(map(type, fields)) == (str, bytes, int, bytes):
            keyed = cls(*fields)
            is_key_valid = 0 < len(keyed.key) <= KEY_CHARS_MAX and keyed.key.isascii()
            if is_key_valid and len(keyed.digest) <= 32 and 0 < keyed.ttl_us <= KEY_TTL_S_MAX * 1e6:
                return keyed
        fail_malformed("invalid idempotency key")


def make_key_wrapper(request: Any, key: str, ttl: float | timedelta) -> Callable[[bytes], bytes]:
    """Return a function that adds a key to the encoded ``request``."""
    if type(key) is not str or not 0 < len(key) <= KEY_CHARS_MAX or not key.isascii():
        raise RequestInvalid(f"key must be 1 to {KEY_CHARS_MAX} ASCII characters, not {key!r}")
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if type(seconds) not in (int, float) or not 0.001 <= seconds <= KEY_TTL_S_MAX:
        raise RequestInvalid(f"key_ttl must be from 0.001 seconds to ten years, not {ttl!r}")

    def wrap(command: bytes) -> bytes:  # encoding it has validated the request
        digest = blake2b(to_bytes(call_with_stack(_canonical, request)), digest_size=16).digest()
        return to_bytes((KEYED_COMMAND, KeyedCommand(key, digest, round(seconds * 1e6), command)))

    return wrap


def digest_fields(name: str, fields: Any) -> bytes:
    """Return a replica's digest of a command, given the plain fields that are not at their default.

    The client's digest includes the class names of nested records, and must stay as it is, because
    clients of different releases retry each other's commands. This one does not, so it still
    identifies a retry after such a class was renamed.
    """
    return blake2b(to_bytes((name, call_with_stack(_canonical, fields))), digest_size=8).digest()


def _list_fields(cls: type) -> list[tuple[str, str, Any]]:
    """Return the name, wire name and default of each field. A value has no type arguments."""
    return [
        (f.name, f.wire_name, f.default_factory() if has_fixed_factory(cls, f) else f.default)
        for f in declared_fields(cls)
    ]


_fields_of: Callable[[type], list[tuple[str, str, Any]]] = cache_by_class(_list_fields)


def _canonical(value: Any, depth: int = 0) -> Any:
    """Return plain data that is the same for equal values, and omits a field at its default."""
    if type(value) is str or type(value) is int:
        return value
    if depth > _CANONICAL_DEPTH_MAX:
        return blake2b(to_bytes(_canonical(value))).digest()
    convert = partial(_canonical, depth=depth + 1)
    if isinstance(value, Decimal) and value.is_finite():
        return value.normalize(_EXACT) or Decimal(0)
    if isinstance(value, float) and value.is_integer() and abs(value) < 2**63:
        return int(value)
    if isinstance(value, datetime) and (offset := value.utcoffset()) is not None:
        return {"instant": value.replace(tzinfo=None) - value.min - offset}  # cannot overflow
    if isinstance(value, Enum):
        return str(value.name)
    if is_record(type(value)):
        was_set = getattr(value, "model_fields_set", ())
        fields = {
            stored_name: getattr(value, name)
            for name, stored_name, default in _fields_of(type(value))
            if default is MISSING or getattr(value, name) != default or name in was_set
        }
        return wire_name(type(value)), convert(fields)
    if isinstance(value, Mapping):
        pairs = [(convert(key), convert(item)) for key, item in value.items()]
        return {"": pairs if isinstance(value, OrderedDict) else sorted(pairs, key=to_bytes)}
    if isinstance(value, set | frozenset):
        return sorted(map(convert, value), key=to_bytes)
    return list(map(convert, value)) if isinstance(value, list | tuple | deque) else as_plain(value)
