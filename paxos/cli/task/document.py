"""Parser for the JSON format of ``paxos task submit --batch``, with one object per task.

Errors give their location in the document. Decimal numbers are parsed exactly, without float
rounding. ``task_spec`` validates each task and supplies the defaults.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

from paxos.input.json_document import find_line_number, json_text, parse_json_lines
from paxos.input.quantities import (
    QuantityInvalid,
    parse_amount,
    parse_count,
    parse_duration,
    parse_size,
    parse_timestamp,
)
from paxos.input.text import InputInvalid, decode_text
from statemachines.task_log.format import TaskSpec
from statemachines.task_log.requests import RequestInvalid, task_spec

EXPONENT_MAX = 30
"""Numbers with an exponent this large are not plausible quantities, and are not expanded."""


def parse_tasks(text: str | bytes) -> list[TaskSpec]:
    """Parse tasks from a JSON list of objects, or from one object per line.

    Args:
        text: The document.

    Raises:
        RequestInvalid: The document is invalid. The message gives the location.
    """
    tasks: list[TaskSpec] = []
    text, entries = _parse_entries(text)
    for number, (line, entry) in enumerate(entries, 1):
        try:
            if not isinstance(entry, dict):
                raise RequestInvalid("not an object")
            tasks.append(parse_task(entry))
        except (RequestInvalid, QuantityInvalid) as error:
            line_number = line or find_line_number(text, (number - 1,))
            raise RequestInvalid(f"line {line_number}: task {number}: {error}") from None
    if not tasks:
        raise RequestInvalid("there is no task in it")
    return tasks


def _parse_entries(text: str | bytes) -> tuple[str, list[tuple[int | None, Any]]]:
    """Return the decoded text and its (line, entry) pairs. The line is None for list items."""
    try:
        text = decode_text(text) if isinstance(text, bytes) else text
        documents = list(parse_json_lines(text))
    except InputInvalid as error:
        raise RequestInvalid(str(error)) from None
    if len(documents) == 1 and isinstance(documents[0][1], list):
        return text, [(None, entry) for entry in documents[0][1]]
    return text, list(documents)


def parse_task(entry: Mapping[str, Any]) -> TaskSpec:
    """Parse one task.

    Raises:
        RequestInvalid, QuantityInvalid: A field is unknown, missing or malformed.
    """
    fields: dict[str, Any] = {}
    for name, value in entry.items():
        if name not in _FIELD_PARSERS:
            raise RequestInvalid(
                f'unknown member "{name}": expected one of {", ".join(_FIELD_PARSERS)}'
            )
        field, read = _FIELD_PARSERS[name]
        if field in fields:
            raise RequestInvalid('give "payload" or "payload_base64", not both')
        fields[field] = read(name, value)
    for name, field in (("id", "task_id"), ("kind", "kind")):
        if field not in fields:
            raise RequestInvalid(f'"{name}" is missing')
    return task_spec(**convert_relative_times(fields))


def convert_relative_times(fields: dict[str, Any]) -> dict[str, Any]:
    """Move relative times to the ``not_before_in`` and ``deadline_in`` arguments.

    ``parse_timestamp`` returns a relative time such as +5m as a negative number.
    """
    for name in ("not_before", "deadline"):
        if fields.get(name, 0) < 0:
            fields[f"{name}_in"] = -fields.pop(name)
    return fields


# --- members -------------------------------------------------------------------------------------


def _parse_text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise RequestInvalid(f'"{name}" is not text')
    return value


def _parse_integer(name: str, value: object) -> int:
    try:
        return parse_count(value)
    except QuantityInvalid as error:
        raise RequestInvalid(f'"{name}": {error}') from None


def _encode_payload(name: str, value: object) -> bytes:
    """Encode a string as UTF-8, and any other value as canonical JSON."""
    try:
        return (value if isinstance(value, str) else json_text(value)).encode()
    except UnicodeEncodeError:
        raise RequestInvalid(f'"{name}" cannot be written in UTF-8') from None
    except (ValueError, RecursionError) as error:
        raise RequestInvalid(f'"{name}" is not JSON: {error}') from None


def _decode_base64(name: str, value: object) -> bytes:
    try:
        return base64.b64decode(_parse_text(name, value), validate=True)
    except binascii.Error, ValueError:
        raise RequestInvalid(f'"{name}" is not base64') from None


def _quantity_text(name: str, value: object) -> str:
    """Return a quantity, given as a string or a number, as a string."""
    if isinstance(value, str):
        return value
    if isinstance(value, int | float) and not isinstance(value, bool):
        number = Decimal(json_text(value))
        # Expand an exponent (2.5e3 becomes 2500), unless the result would be huge.
        return f"{number:f}" if abs(number.adjusted()) < EXPONENT_MAX else str(number)
    raise RequestInvalid(f'"{name}" is neither a number nor text')


def _parse_amount(name: str, value: object) -> int:
    return parse_amount(_quantity_text(name, value))


def _parse_size(name: str, value: object) -> int:
    return parse_size(_quantity_text(name, value))


def _parse_duration(name: str, value: object) -> int:
    return parse_duration(_quantity_text(name, value))


def _parse_timestamp(name: str, value: object) -> int:
    return parse_timestamp(_parse_text(name, value))


def _parse_names(name: str, value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
        raise RequestInvalid(f'"{name}" is not a list of strings')
    return tuple(value)


def _parse_labels(name: str, value: object) -> dict[str, str]:
    if not isinstance(value, dict) or not all(isinstance(each, str) for each in value.values()):
        raise RequestInvalid(f'"{name}" is not an object with string values')
    return value


_FIELD_PARSERS: Mapping[str, tuple[str, Callable[[str, object], Any]]] = {
    "id": ("task_id", _parse_text),
    "kind": ("kind", _parse_text),
    "payload": ("payload", _encode_payload),
    "payload_base64": ("payload", _decode_base64),
    "priority": ("priority", _parse_integer),
    "not_before": ("not_before", _parse_timestamp),
    "deadline": ("deadline", _parse_timestamp),
    "attempts": ("attempts", _parse_integer),
    "backoff": ("backoff", _parse_duration),
    "after": ("depends_on", _parse_names),
    "on": ("node_kind", _parse_text),
    "labels": ("labels", _parse_labels),
    "demand": ("demand", _parse_amount),
    "size": ("size", _parse_amount),
    "data_on": ("data_node", _parse_text),
    "data_size": ("data_bytes", _parse_size),
    "policy": ("policy", _parse_text),
    "group": ("group", _parse_text),
    "on_failure": ("on_failure", _parse_text),
}
"""Maps each JSON field to its ``task_spec`` argument and its parser."""
