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

EXCERPT_CHARS_MAX = 80
"""Maximum number of characters of a value to quote in a message."""


def matches_input(item: KeyValue, expected: bytes) -> bool:
    """Whether the user's input equals the item's value, byte for byte or as equivalent JSON."""
    if item.value == expected:
        return True
    if item.content_type != JSON:
        return False
    try:
        stored = parse_json(item.value)
    except InputInvalid:
        return False  # another client stored invalid JSON under the JSON content type
    if isinstance(stored, str) and stored.encode("utf-8", "surrogatepass") == expected:
        return True
    try:
        return json_text(parse_json(expected)) == json_text(stored)
    except InputInvalid:
        return False


def excerpt(value: bytes) -> str:
    """Format a value for a message, truncated to ``EXCERPT_CHARS_MAX`` characters."""
    text = value_text(value)
    return (
        text
        if len(text) <= EXCERPT_CHARS_MAX
        else f"{text[:EXCERPT_CHARS_MAX]}... ({len(value)} bytes)"
    )


def describe_mismatch(key: str, item: KeyValue | None, expected: bytes | None) -> str:
    """Describe a key's current state, and the expected value if one was given."""
    if item is None:
        return f"{key} is absent"
    if expected is None:
        return f"{key} is at revision {item.mod_revision}"
    return (
        f"{key} is {excerpt(item.value)} at revision {item.mod_revision}, not {excerpt(expected)}"
    )


async def encoding_hints(
    store: EdgeConfigClient, conditions: Iterable[Condition], result: TransactionResult
) -> list[str]:
    """Return a hint for each value condition that failed only because of its JSON encoding.

    Args:
        store: Used to read the values that the conditions were compared with.
        conditions: The transaction's conditions, at least one of which was false.
        result: The transaction's result.
    """
    before = result.revision - any(each is True for each in result.results)
    hints = []
    for key, field, comparison, operand in map(astuple, conditions):
        if field == "value" and comparison == "==" and isinstance(operand, bytes):
            item = (await store.get(key, before)).item
            if item is not None and item.value != operand and matches_input(item, operand):
                name = printable_key(key)
                hints.append(
                    f"{name} is {excerpt(item.value)}, not {excerpt(operand)}: write"
                    f' {{"key": {json_text(name)}, "json": {item.value.decode()}}} to compare it'
                )
    return hints
