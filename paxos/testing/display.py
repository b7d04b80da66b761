"""Formatting of requests, results and snapshots for test failures.

The data of a hand-written state machine is shown as bytes. The data of a typed state machine is
decoded, and two states are reduced to the first field and key in which they differ.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from paxos.core.state_machine import StateMachine
from paxos.testing.typed_requests import decode_request, decode_result
from statemachines import typed
from statemachines.typed.interface import CHUNK_BYTES_MAX

VALUE_BYTES_MAX = 4096
"""Longer values are truncated."""
DIFF_CONTEXT_BYTES_MAX = 200
"""The number of bytes shown around the first difference between two snapshots."""


def format_bytes(data: bytes) -> str:
    """Return the ``repr`` of ``data``, truncated after ``VALUE_BYTES_MAX`` bytes."""
    if len(data) <= VALUE_BYTES_MAX:
        return repr(data)
    return f"{data[:VALUE_BYTES_MAX]!r}... ({len(data)} bytes)"


class BytesFormatter:
    """Formats the data of a state machine as bytes. A snapshot is given as its joined chunks."""

    def request(self, data: bytes) -> str:
        """Format a command, query or watch."""
        return format_bytes(data)

    def result(self, request: bytes, data: bytes) -> str:
        """Format the result of a request."""
        return format_bytes(data)

    def outcome(self, request: bytes, tagged_result: bytes) -> str:
        """Format a result that the conformance suite tagged as done, failed or raised."""
        tag, _, data = tagged_result.partition(b" ")
        if tag == b"done":
            return self.result(request, data)
        return f"{tag.decode()} ({data.decode(errors='backslashreplace')})"

    def state(self, snapshot: bytes) -> str:
        """Format a whole snapshot."""
        return format_bytes(snapshot)

    def difference(self, snapshot: bytes, other: bytes) -> str:
        """Format the part of ``snapshot`` in which it first differs from ``other``."""
        if max(len(snapshot), len(other)) <= DIFF_CONTEXT_BYTES_MAX:
            return format_bytes(snapshot)
        pairs = enumerate(zip(snapshot, other, strict=False))
        min_length = min(len(snapshot), len(other))
        first_diff_offset = next(
            (index for index, (first, second) in pairs if first != second), min_length
        )
        start = max(0, first_diff_offset - DIFF_CONTEXT_BYTES_MAX // 10)
        excerpt = snapshot[start : start + DIFF_CONTEXT_BYTES_MAX]
        return f"{excerpt!r} (from byte {start} of {len(snapshot)})"


class TypedFormatter(BytesFormatter):
    """Formats the data of a typed state machine as Python values.

    Data that no machine can decode is shown as bytes. Decoding runs the user's ``__post_init__``
    methods, so it can raise anything, and that must not hide the failure that is being reported.

    Args:
        machines: Instances that may be overwritten, in the order in which to try them.
    """

    def __init__(self, machines: list[typed.Machine[Any]]) -> None:
        self._machines = machines

    def request(self, data: bytes) -> str:
        """Format a request as, for example, ``Take(count=1)``."""
        for request in self._decode_requests(data):
            return short_repr(request)
        return super().request(data)

    def result(self, request: bytes, data: bytes) -> str:
        """Format the result of a request as the value that a client receives."""
        for each in self._decode_requests(request):
            with suppress(Exception):
                return short_repr(decode_result(each, data))
        return super().result(request, data)

    def state(self, snapshot: bytes) -> str:
        """Format a snapshot as the state dataclass."""
        for state in self._decode_states(snapshot):
            return short_repr(state)
        return super().state(snapshot)

    def difference(self, snapshot: bytes, other: bytes) -> str:
        """Format the first value that differs as, for example, ``stock['a'].count=1``."""
        for machine in self._machines:
            with suppress(Exception):
                path, value = _first_difference(
                    "", _restore_state(machine, snapshot), _restore_state(machine, other)
                )
                return (
                    f"{path.removeprefix('.')}={short_repr(value)}" if path else short_repr(value)
                )
        for state in self._decode_states(snapshot):  # the two snapshots have different fields
            return short_repr(state)
        return super().difference(snapshot, other)

    def _decode_requests(self, data: bytes) -> Iterator[object]:
        for machine in self._machines:
            with suppress(Exception):
                yield decode_request(machine, data)

    def _decode_states(self, snapshot: bytes) -> Iterator[object]:
        for machine in self._machines:
            with suppress(Exception):
                yield _restore_state(machine, snapshot)


def make_formatter(*factories: Callable[[], StateMachine]) -> BytesFormatter:
    """Return the display for one or more releases of a state machine, the newest first."""
    machines = [factory() for factory in factories]
    typed_machines = [machine for machine in machines if isinstance(machine, typed.Machine)]
    return TypedFormatter(typed_machines) if typed_machines else BytesFormatter()


def _restore_state(machine: typed.Machine[Any], snapshot: bytes) -> object:
    size = CHUNK_BYTES_MAX  # the size of every chunk but the last
    machine.restore(snapshot[start : start + size] for start in range(0, len(snapshot), size))
    return machine.state


class _Missing:
    def __repr__(self) -> str:
        return "<missing>"


def _first_difference(path: str, first: Any, other: Any) -> tuple[str, object]:
    """Return the path of the first difference, and the value that ``first`` has there."""
    if type(first) is not type(other):
        return path, first
    children, other_children = _child_values(first), _child_values(other)
    # Sorted, so that both sides of a comparison name the same member.
    for name in sorted(children.keys() | other_children.keys(), key=lambda name: (len(name), name)):
        value, other_value = children.get(name, _Missing()), other_children.get(name, _Missing())
        # Values that are equal can have different encodings, such as 1 and True.
        if repr(value) != repr(other_value):
            return _first_difference(path + name, value, other_value)
    if isinstance(first, dict):
        return f"list({path.removeprefix('.')})", list(first)  # only the order of the keys differs
    return path, first


def _child_values(value: Any) -> dict[str, object]:
    if isinstance(value, dict):
        return {f"[{key!r}]": item for key, item in value.items()}
    if isinstance(value, list | tuple):
        return {f"[{index}]": item for index, item in enumerate(value)}
    if dataclasses.is_dataclass(value):
        return {f".{field.name}": getattr(value, field.name) for field in dataclasses.fields(value)}
    return {}


def short_repr(value: object) -> str:
    """Return the ``repr`` of a value, truncated after ``VALUE_BYTES_MAX`` characters."""
    text = repr(value)
    return text if len(text) <= VALUE_BYTES_MAX else f"{text[:VALUE_BYTES_MAX]}..."
