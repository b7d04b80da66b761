"""Access to the request classes of a typed state machine, for test tools."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos.core.state_machine import Timed
from statemachines import typed
from statemachines.typed import requests

Request = bytes | requests.Request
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


def request_classes(machine: typed.Machine[Any]) -> dict[str, type]:
    """Return the classes of a machine's commands, queries and watches, by wire name."""
    return {**machine._commands, **machine._queries, **machine._watches}


def command_schemas(machine: typed.Machine[Any]) -> Mapping[str, object]:
    """Return a description of each command's fields, by wire name."""
    return machine._generation.commands


def has_timers(machine: object) -> bool:
    """Return whether a state machine has timers. Every typed machine has the methods for them."""
    if isinstance(machine, typed.Machine):
        return machine._generation.hooks.has_timers
    return isinstance(machine, Timed)


def decode_request(machine: typed.Machine[Any], data: bytes) -> Any:
    """Return the request that ``data`` encodes, or raise ``CommandFailed``."""
    return requests.decode_request(data, request_classes(machine))


def decode_result(request: Any, data: bytes) -> object:
    """Return the result of ``request`` that ``data`` encodes."""
    return requests.decode_request_result(request, data)
