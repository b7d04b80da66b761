"""Parser for the JSON format of ``paxos config txn``, with its "if", "then" and "else" lists.

Errors give their location in the document. Keys and values are validated later, when the command is
built.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable
from typing import Any, NamedTuple

from paxos.input.json_document import find_line_number, parse_json
from paxos.input.quantities import QuantityInvalid, parse_count
from paxos.input.text import InputInvalid, decode_text
from statemachines.edge_config.client import (
    Condition,
    Delete,
    Get,
    Operation,
    Put,
    RequestInvalid,
    json_value,
)
from statemachines.edge_config.format import BYTES, JSON, TEXT
from statemachines.edge_config.keys import parse_key

SECTIONS = ("if", "then", "else")
NUMERIC_FIELDS = ("revision", "created", "version")


class Transaction(NamedTuple):
    """A parsed transaction."""

    conditions: list[Condition]
    then: list[Operation]
    otherwise: list[Operation]


def parse_transaction(text: str | bytes) -> Transaction:
    """Parse a transaction document.

    Raises:
        RequestInvalid: The document is invalid. The message gives the location.
    """
    try:
        text = decode_text(text) if isinstance(text, bytes) else text
        document = parse_json(text)
    except InputInvalid as error:
        raise RequestInvalid(str(error)) from None
    if not isinstance(document, dict):
        raise RequestInvalid('the transaction is not a JSON object with "if", "then" and "else"')
    for section in document:
        if section not in SECTIONS:
            raise RequestInvalid(f'unknown member {section!r}: expected "if", "then" or "else"')
    return Transaction(
        _parse_section(text, document, "if", _parse_condition),
        _parse_section(text, document, "then", _parse_operation),
        _parse_section(text, document, "else", _parse_operation),
    )


def _parse_section[T](
    text: str, document: dict[str, Any], section: str, read: Callable[[dict[str, Any]], T]
) -> list[T]:
    entries = document.get(section, [])
    if not isinstance(entries, list):
        raise RequestInvalid(f'"{section}" is not a list')
    items = []
    for number, entry in enumerate(entries, 1):
        try:
            if not isinstance(entry, dict):
                raise RequestInvalid("not an object")
            items.append(read(dict(entry)))
        except RequestInvalid as error:
            line = find_line_number(text, (section, number - 1))
            raise RequestInvalid(f'line {line}: "{section}" entry {number}: {error}') from None
    return items


def _parse_condition(entry: dict[str, Any]) -> Condition:
    key = parse_key(_pop_text(entry, "key"))
    comparison = entry.pop("comparison", "==")
    if len(entry) != 1:
        raise RequestInvalid(
            'a condition has "key", one of "value", "value_base64", "json", "absent", "revision",'
            ' "created", "version", and may have "comparison"'
        )
    ((field, operand),) = entry.items()
    if field == "absent":
        if operand is not True and operand is not False:
            raise RequestInvalid('"absent" is true or false')
        return Condition(key, "version", "==" if operand else ">", 0)
    if field in ("value", "value_base64"):
        return Condition(key, "value", comparison, _parse_value({field: operand}))
    if field == "json":
        return Condition(key, "value", comparison, json_value(operand))
    if field not in NUMERIC_FIELDS:
        raise RequestInvalid(f"unknown field {field!r}")
    try:
        return Condition(key, field, comparison, parse_count(operand))
    except QuantityInvalid as error:
        raise RequestInvalid(f'"{field}": {error}') from None


def _parse_operation(entry: dict[str, Any]) -> Operation:
    kinds = [kind for kind in ("put", "delete", "get") if kind in entry]
    if len(kinds) != 1:
        raise RequestInvalid('an operation has exactly one of "put", "delete" and "get", a key')
    key = parse_key(_pop_text(entry, kinds[0]))
    if kinds == ["put"]:
        return _parse_put(key, entry)
    if entry:
        raise RequestInvalid(f'"{kinds[0]}" takes only a key')
    return Delete(key) if kinds == ["delete"] else Get(key)


def _parse_put(key: str, entry: dict[str, Any]) -> Put:
    if entry.keys() == {"json"}:
        return Put(key, json_value(entry["json"]), JSON)
    default_type = BYTES if "value_base64" in entry else TEXT
    content_type = _pop_text(entry, "content_type") if "content_type" in entry else default_type
    return Put(key, _parse_value(entry), content_type)


def _parse_value(entry: dict[str, Any]) -> bytes:
    if entry.keys() == {"value"}:
        return _pop_text(entry, "value").encode()
    if entry.keys() == {"value_base64"}:
        try:
            return base64.b64decode(_pop_text(entry, "value_base64"), validate=True)
        except binascii.Error, ValueError:
            raise RequestInvalid('"value_base64" is not base64') from None
    raise RequestInvalid('a value is "value" (text), "value_base64" or, for a put, "json"')


def _pop_text(entry: dict[str, Any], name: str) -> str:
    text = entry.pop(name, None)
    if not isinstance(text, str):
        raise RequestInvalid(f'"{name}" is missing or not text')
    try:
        text.encode()
    except UnicodeEncodeError:
        raise RequestInvalid(f'"{name}" cannot be written in UTF-8') from None
    return text
