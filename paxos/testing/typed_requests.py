"""Access to the request classes of a typed state machine, for test tools."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from enum import Enum
from typing import Any

from paxos.core.state_machine import CommandFailed, Timed
from paxos.error_texts import FieldNotInForce, parse_failure
from statemachines import typed
from statemachines.typed import interface
from statemachines.typed.interface import declared_fields, is_record

Request = bytes | interface.Request
"""A command, query or watch: either a typed request or its encoding."""


def encode_request(request: object) -> bytes:
    """Return the bytes that a state machine receives for a request.

    Raises:
        TypeError: ``request`` is neither bytes nor a typed request.
        RequestInvalid: A field of a typed request does not match its annotation.
    """
    if isinstance(request, bytes):
        return request
    if isinstance(request, typed.Command | typed.Query | typed.Watch):
        return typed.request_bytes(request)
    raise TypeError(
        "commands, queries and watches must be bytes or typed requests,"
        f" not {type(request).__qualname__}"
    )


def has_timers(machine: object) -> bool:
    """Return whether a state machine has timers. Every typed machine has the methods for them."""
    if isinstance(machine, typed.Machine):
        return interface.defines_timers(machine)
    return isinstance(machine, Timed)


def decode_request(machine: typed.Machine[Any], data: bytes) -> Any:
    """Return the request that ``data`` encodes, or raise ``CommandFailed``."""
    return interface.decode_request(data, interface.request_classes(machine))


def decode_result(request: Any, data: bytes) -> object:
    """Return the result of ``request`` that ``data`` encodes."""
    return interface.decode_request_result(request, data)


def is_known_request(machine: object, data: bytes) -> bool:
    """Return whether the version in force can decode a request. Hand-written code gets them all."""
    try:
        return not isinstance(machine, typed.Machine) or decode_request(machine, data) is not None
    except CommandFailed:
        return False


def uses_pending_field(machine: object, data: bytes) -> bool:
    """Return whether a query or watch reads a field that is not in force yet."""
    try:
        if isinstance(machine, typed.Machine):
            interface.answer_as_query(machine, data)
    except Exception as error:  # noqa: BLE001 - any other failure is the query's answer
        return isinstance(error, CommandFailed) and isinstance(
            parse_failure(error), FieldNotInForce
        )
    return False


def are_results_equivalent(
    request: bytes, one: object, first: bytes, other: object, second: bytes
) -> bool:
    """Return whether two releases give equal results, apart from fields that only one has."""
    if not (isinstance(one, typed.Machine) and isinstance(other, typed.Machine)):
        return first == second
    return _are_equivalent(
        decode_result(decode_request(one, request), first),
        decode_result(decode_request(other, request), second),
    )


def _are_equivalent(first: Any, second: Any) -> bool:
    if is_record(type(first)) and is_record(type(second)):
        one, other = (
            {field.wire_name: getattr(each, field.name) for field in declared_fields(type(each))}
            for each in (first, second)
        )
        shared = one.keys() & other.keys()
        # Records without a shared field are different alternatives of a union.
        return (bool(shared) or one == other) and all(
            _are_equivalent(one[name], other[name]) for name in shared
        )
    # Each release has its own classes, so their instances are never equal.
    if isinstance(first, Enum) and isinstance(second, Enum):
        return bool(first.value == second.value)
    one_items, other_items = _items(first), _items(second)
    if one_items is None or other_items is None:
        return bool(first == second)
    return len(one_items) == len(other_items) and all(map(_are_equivalent, one_items, other_items))


def _items(value: object) -> list[object] | None:
    """Return the items of a collection in a comparable order, or None for any other value."""
    if isinstance(value, Mapping):
        return [(key, value[key]) for key in sorted(value, key=repr)]
    if isinstance(value, set | frozenset):
        return sorted(value, key=repr)
    return list(value) if isinstance(value, list | tuple | deque) else None
