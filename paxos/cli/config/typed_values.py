"""Whether a stored value is the one that a person typed, and what is said if it is not.

A text that came out of a JSON document is stored as JSON, with its quotes, for programs that read
it as JSON; nobody types these quotes. It owns that difference, and changes nothing.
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

SHOWN_MAX = 80
"""Characters of a value within a sentence."""


def is_as_typed(item: KeyValue, typed: bytes) -> bool:
    """Whether ``typed`` means the item's value: its bytes, or JSON in another spelling."""
    if item.value == typed:
        return True
    if item.content_type != JSON:
        return False
    try:
        stored = parse_json(item.value)
    except InputInvalid:
        return False  # bytes that another client called JSON
    if isinstance(stored, str) and stored.encode("utf-8", "surrogatepass") == typed:
        return True
    try:
        return json_text(parse_json(typed)) == json_text(stored)
    except InputInvalid:
        return False


def shown(value: bytes) -> str:
    """Return a value as it stands in a sentence: cut if it is long."""
    text = value_text(value)
    return text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}... ({len(value)} bytes)"


def difference(key: str, item: KeyValue | None, typed: bytes | None) -> str:
    """Say what a key is, and what it was expected to be if a value was."""
    if item is None:
        return f"{key} is absent"
    if typed is None:
        return f"{key} is at revision {item.mod_revision}"
    return f"{key} is {shown(item.value)} at revision {item.mod_revision}, not {shown(typed)}"


async def other_spellings(
    store: EdgeConfigClient, conditions: Iterable[Condition], result: TransactionResult
) -> list[str]:
    """Return a sentence for each value that a transaction found other than typed, but not by much.

    Args:
        store: Asked for the values that the conditions were judged by.
        conditions: Of the transaction; not all of them held.
        result: What came of it.
    """
    before = result.revision - any(each is True for each in result.results)
    told = []
    for key, field, comparison, operand in map(astuple, conditions):
        if field == "value" and comparison == "==" and isinstance(operand, bytes):
            item = (await store.get(key, before)).item
            if item is not None and item.value != operand and is_as_typed(item, operand):
                told.append(
                    f"{key} is {shown(item.value)}, not {shown(operand)}: write"
                    f' {{"key": {json_text(key)}, "json": {item.value.decode()}}} to compare it'
                )
    return told
