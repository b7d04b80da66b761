"""The sizes of a state's collections, to find those that a migration has made smaller.

A field of the state is counted exactly. The collections inside its items are added up by path, such
as ``orders[].lines``. If only a sample of the items was read, the sums cover the keys that both
samples have.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sized
from typing import Any

from statemachines.typed.codec.arms import (
    ANY_SCHEMA,
    RECORD_KINDS,
    SINGLE_ITEM_KINDS,
    TAG_KEY,
    Schema,
    schema_content,
    schema_kind,
    unfold,
    union_arms,
)
from statemachines.typed.conversion import find_arm
from statemachines.typed.store.layout import StateLayout
from statemachines.typed.values.encoding import from_bytes, to_bytes

_MAP_KINDS = ("map", "state_dict", "state_sorted")
_COLLECTION_KINDS = (*SINGLE_ITEM_KINDS, *_MAP_KINDS)


class FieldSizes:
    """The sizes of the collections in one field of the state.

    Attributes:
        items: For a list or dictionary, its length.
        nested: By key or index, the sizes within each item that was read, by their path in the
            field. Any other field is a single item, whose key is None.
    """

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self.items: int | None = None
        self.nested: dict[object, dict[str, int]] = {}

    def count(self, items: int) -> None:
        """Count items of a list or dictionary, whether or not they are read."""
        self.items = (self.items or 0) + items

    def read(self, value: Any) -> None:
        """Measure plain data: the next items of a list or dictionary, or else the whole field."""
        kind, content = schema_kind(self._schema), schema_content(self._schema)
        if self.items is None:
            self.nested[None] = _measure(value, self._schema, "")
        elif kind in _MAP_KINDS:
            self.nested |= {to_bytes(key): _measure(each, content[1], "[]") for key, each in value}
        else:
            for each in value:
                self.nested[len(self.nested)] = _measure(each, content, "[]")

    @property
    def is_sample(self) -> bool:
        """Whether some items were not read."""
        return len(self.nested) < (self.items or 0)

    def totals(self, other: FieldSizes) -> dict[str, int]:
        """Return the sizes by path, for a comparison with ``other``."""
        is_sample = self.is_sample or other.is_sample
        totals: Counter[str] = Counter()
        for key, sizes in self.nested.items():
            if key is None or not is_sample or key in other.nested:
                totals.update(sizes)
        return {**totals} if self.items is None else {"": self.items, **totals}


class StateSizes:
    """The sizes of a state's collections, which the reader of its snapshot fills in.

    Attributes:
        fields: The fields that the snapshot has, by wire name.
    """

    def __init__(self, layout: StateLayout) -> None:
        self._layout = layout
        self.fields: dict[str, FieldSizes] = {}

    def record(self, name: str, items: int) -> FieldSizes:
        """Count a snapshot record that holds ``items`` items of a field, and return that field."""
        field = self._layout.fields[name]
        if name not in self.fields:
            self.fields[name] = FieldSizes(field.schema)
        if field.kind is not None:
            self.fields[name].count(items)
        return self.fields[name]

    def _all_fields(self) -> dict[str, FieldSizes]:
        """Return the fields, with the collections that the snapshot omits as equal to defaults."""
        initial, fields = self._layout.initial_state(), dict(self.fields)
        for name, field in self._layout.fields.items():
            value = getattr(initial, field.attribute)
            if name not in fields and isinstance(value, Sized) and _is_collection(field.schema):
                fields[name] = FieldSizes(field.schema)
                fields[name].count(len(value))
        return fields

    def find_shrunk(self, new: StateSizes) -> Iterator[tuple[str, int, int]]:
        """Yield the path, old size and new size of each outermost collection that has shrunk."""
        old_fields, new_fields = self._all_fields(), new._all_fields()
        removed = [name for name in old_fields if name not in new._layout.fields]
        added = [name for name in new.fields if name not in self._layout.fields]
        if len(removed) == len(added) == 1:  # most likely renamed
            old_fields[added[0]] = old_fields[removed[0]]
        for name, field in new_fields.items():
            if (old := old_fields.get(name)) is None:
                continue
            before, after = old.totals(field), field.totals(old)
            shrunk = [path for path, size in before.items() if after.get(path, size) < size]
            for path in shrunk:
                if not any(path.startswith(f"{outer}[]") for outer in shrunk):
                    yield f".{name}{path}", before[path], after[path]


def _is_collection(schema: Schema) -> bool:
    return any(schema_kind(unfold(arm)) in _COLLECTION_KINDS for arm in union_arms(schema))


def _measure(value: Any, schema: Schema, path: str) -> dict[str, int]:
    """Return the total size of the collections at each path in plain data."""
    sizes: dict[str, int] = defaultdict(int)
    pending = [(value, schema, path)]
    while pending:
        value, schema, path = pending.pop()
        if type(value) not in (dict, tuple):
            if value is None and _is_collection(schema):
                sizes[path] += 0  # None in place of a list has lost its items
            continue
        arm = unfold(find_arm(union_arms(schema), value))
        kind, content = schema_kind(arm), schema_content(arm)
        if kind in RECORD_KINDS:
            for name, (inner, default) in content.items():
                if name in value or isinstance(inner, str) or not default:
                    pending.append((value.get(name), inner, f"{path}.{name}"))
                else:
                    pending.append((from_bytes(bytes.fromhex(default)), inner, f"{path}.{name}"))
        elif kind == "tagged":
            pending.append((value[TAG_KEY][1], content[1], path))
        elif kind == "tuple":
            pending += [(each, inner, path) for each, inner in zip(value, content, strict=True)]
        elif kind in (*_COLLECTION_KINDS, "json"):
            sizes[path] += len(value)
            inner = ANY_SCHEMA if kind == "json" else content[1] if kind in _MAP_KINDS else content
            if type(value) is dict:
                value = value.values()
            elif kind in _MAP_KINDS:
                value = (each for _, each in value)
            if not isinstance(inner, str):  # a scalar holds no collection
                pending += [(each, inner, f"{path}[]") for each in value]
    return sizes
