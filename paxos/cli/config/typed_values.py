"""Comparison of a stored value with a value typed on the command line.

A string imported from a JSON document is stored with its quotes, which users do not type. These
helpers recognize equivalent JSON encodings and describe mismatches. They never write to the store.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import astuple

from paxos.cli.output import value_text
from paxos.input.json_document import json_text, parse_json
from paxos.input.text import InputInvalid
from statemachines.edge_config.client import (
    Condition,
    EdgeConfigClient,
    KeyValue,
    TransactionResult,
)
from statemachines.edge_config.format import JSON
from statemachines.edge_config.keys import printable_key

SHOWN_MAX = 80
"""Maximum number of characters of a value to quote in a message."""


def is_as_typed(item: KeyValue, typed: bytes) -> bool:
    """Whether the user's input equals the item's value, byte for byte or as equivalent JSON."""
    if item.value == typed:
        return True
    if item.content_type != JSON:
        return False
    try:
        stored = parse_json(item.value)
    except InputInvalid:
        return False  # another client stored invalid JSON under the JSON content type
    if isinstance(stored, str) and stored.encode("utf-8", "surrogatepass") == typed:
        return True
    try:
        return json_text(parse_json(typed)) == json_text(stored)
    except InputInvalid:
        return False


def shown(value: bytes) -> str:
    """Format a value for a message, truncated to ``SHOWN_MAX`` characters."""
    text = value_text(value)
    return text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}... ({len(value)} bytes)"


def difference(key: str, item: KeyValue | None, typed: bytes | None) -> str:
    """Describe a key's current state, and the expected value if one was given."""
    if item is None:
        return f"{key} is absent"
    if typed is None:
        return f"{key} is at revision {item.mod_revision}"
    return f"{key} is {shown(item.value)} at revision {item.mod_revision}, not {shown(typed)}"


async def other_spellings(
    store: EdgeConfigClient, conditions: Iterable[Condition], result: TransactionResult
) -> list[str]:
    """Return a hint for each value condition that failed only because of its JSON encoding.

    Args:
        store: Used to read the values that the conditions were compared with.
        conditions: The transaction's conditions, at least one of which was false.
        result: The transaction's result.
    """
    before = result.revision - any(each is True for each in result.results)
    told = []
    for key, field, comparison, operand in map(astuple, conditions):
        if field == "value" and comparison == "==" and isinstance(operand, bytes):
            item = (await store.get(key, before)).item
            if item is not None and item.value != operand and is_as_typed(item, operand):
                name = printable_key(key)
                told.append(
                    f"{name} is {shown(item.value)}, not {shown(operand)}: write"
                    f' {{"key": {json_text(name)}, "json": {item.value.decode()}}} to compare it'
                )
    return told
