"""The search for fields that a migration leaves at their default, or with fewer items.

A migration that builds a new state or record can simply forget a field, and new keys can collide.
It may also drop data on purpose, so a finding is only a warning.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from math import inf
from typing import Any

from statemachines.common.snapshot_records import read_records
from statemachines.typed.codec.arms import (
    RECORD_KINDS,
    SINGLE_ITEM_KINDS,
    TAG_KEY,
    Schema,
    is_plain,
    schema_content,
    schema_kind,
    unfold,
    union_arms,
)
from statemachines.typed.collection_sizes import StateSizes
from statemachines.typed.conversion import decode_fields, find_arm
from statemachines.typed.store.base import Store
from statemachines.typed.values.encoding import to_bytes

REHEARSED_ITEMS_MAX = 2_000
"""How many items of each container a rehearsal inspects, because it may be pausing writes."""

_OMITTED = object()

_Field = tuple[str, str | None, Any]
"""A field's path, its encoded default, and its plain value or ``_OMITTED``."""


def describe_unfilled_fields(
    old: Store, new: Store, version: int, items_max: float = inf
) -> list[str]:
    """Return a warning for each such field of the state or of its records."""
    defaults: dict[str, str | None] = {}
    filled = set()
    old_sizes, new_sizes = StateSizes(old.layout), StateSizes(new.layout)
    for path, default, value in _walk_state(new, items_max, new_sizes):
        defaults[path] = default
        if path not in filled and _is_data(value, default):
            filled.add(path)
    empty = {path: default for path, default in defaults.items() if path not in filled}
    lost = {
        path: None
        for path, default, value in _walk_state(old, items_max, old_sizes)
        if path in empty
        and (default != empty[path] if value is _OMITTED else _is_data(value, empty[path]))
    }
    name = new.layout.cls.__qualname__
    return [
        f"{name}{path} had data, and the migration to version {version}"
        " leaves it at its default. Unless that is intended, copy it, or use typed.carry_over"
        for path in lost
    ] + [
        f"{name}{path} loses items in the migration to version {version}: their number falls from"
        f" {before} to {after}. Unless that is intended, look for colliding keys or a filter"
        for path, before, after in old_sizes.find_shrunk(new_sizes)
        if path not in lost
    ]


def _is_data(value: Any, default: str | None) -> bool:
    return value is not _OMITTED and to_bytes(value).hex() != default


def _walk_state(store: Store, items_max: float, sizes: StateSizes) -> Iterator[_Field]:
    """Yield the fields of the state and its records, and fill in ``sizes`` in the same pass."""
    schema = store.layout.schema()
    counts: Counter[str] = Counter()
    yield from _walk({}, schema, "")
    for record in read_records(store.snapshot(in_place=True)):
        name, _, *batch = record
        is_list = store.layout.fields[name].kind is list
        items = batch[0] // (1 if is_list else 2) if batch else 1  # a batch counts keys and values
        field_sizes = sizes.record(name, items)
        if counts[name] < items_max:
            counts[name] += items
            values = decode_fields([record], schema_content(schema))
            field_sizes.read(values[name])
            yield from _walk(values, schema, "")


def _walk(value: Any, schema: Schema, path: str) -> Iterator[_Field]:
    """Yield the fields of the records in plain data."""
    pending = [(value, schema, path)]
    while pending:
        value, schema, path = pending.pop()
        if type(value) not in (dict, tuple) or is_plain(schema):
            continue
        arm = unfold(find_arm(union_arms(schema), value))
        kind, content = schema_kind(arm), schema_content(arm)
        if kind in RECORD_KINDS:
            for name, (inner, default) in content.items():
                yield f"{path}.{name}", default, value.get(name, _OMITTED)
                pending.append((value.get(name), inner, f"{path}.{name}"))
        elif kind == "tagged":
            pending.append((value[TAG_KEY][1], content[1], path))
        elif kind in SINGLE_ITEM_KINDS:
            items = value.values() if type(value) is dict else value
            pending += [(each, content, f"{path}[]") for each in items]
        elif kind in ("map", "state_dict", "state_sorted"):
            pairs = value.items() if type(value) is dict else value
            pending += [(each, content[1], f"{path}[]") for _, each in pairs]
