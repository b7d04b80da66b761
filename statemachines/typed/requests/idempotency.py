"""Typed commands with an idempotency key, and the digests that tell a retry from another command.

The client wraps a command with its key and a digest of its fields. The machine keeps the results in
a ``statemachines.typed.requests.key_table``.
"""

from __future__ import annotations

import reprlib
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping
from dataclasses import MISSING
from datetime import datetime, timedelta
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from enum import Enum
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple
from uuid import UUID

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

type Key = str | tuple[str | int | UUID | None, str | None] | None
"""A key, a pair of a user and that user's key, or no key."""

_SCOPED_PREFIX = "\0user:"  # no HTTP header can contain a NUL
_SCOPED_DIGEST_BYTES = 16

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


def encode_key(key: Key) -> str | None:
    """Return the text under which the replicas store a key, or None if there is no key.

    A user's key becomes a prefix that no plain key may have, a digest of the pair, and as much of
    the key as fits, for people who read the log. Never change this encoding, because clients of
    different releases retry each other's commands.
    """
    if not isinstance(key, tuple):
        if key is not None and _check_key(key).startswith(_SCOPED_PREFIX):
            raise RequestInvalid(f"a key must not start with {_SCOPED_PREFIX!r}, which is reserved")
        return key
    if len(key) != 2:
        raise RequestInvalid(f"key must be a string or a pair (user, key), not {reprlib.repr(key)}")
    user, name = key
    if user is None and name is None:
        return None
    if isinstance(user, bool) or not isinstance(user, str | int | UUID):
        raise RequestInvalid(
            f"the user in key=(user, key) must be a str, int or UUID, not {reprlib.repr(user)};"
            " pass the user's ID, or a session ID for an anonymous user"
        )
    if name is None:
        return None
    user_text = user if isinstance(user, str) else str(user)
    pair = f"{len(_check_key(name))}:{name}".encode() + user_text.encode(errors="surrogatepass")
    digest = blake2b(pair, digest_size=_SCOPED_DIGEST_BYTES).hexdigest()
    return f"{_SCOPED_PREFIX}{digest}:{name}"[:KEY_CHARS_MAX]


def display_key(encoded: str) -> str:
    """Return an encoded key without the part that identifies its user."""
    return encoded.split(":", 2)[-1] if encoded.startswith(_SCOPED_PREFIX) else encoded


def _check_key(key: object) -> str:
    if type(key) is str and 0 < len(key) <= KEY_CHARS_MAX and key.isascii():
        return key
    size = f" ({len(key):,} characters)" if isinstance(key, str) and len(key) > 1 else ""
    raise RequestInvalid(
        f"key must be 1 to {KEY_CHARS_MAX} ASCII characters, not {reprlib.repr(key)}{size}"
    )


def make_key_wrapper(request: Any, key: str, ttl: float | timedelta) -> Callable[[bytes], bytes]:
    """Return a function that adds a key from ``encode_key`` to the encoded ``request``."""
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
