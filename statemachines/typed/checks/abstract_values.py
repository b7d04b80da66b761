"""What ``data_flow`` knows about the objects of a call: their types, origins and contents."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import MISSING, dataclass, field
from functools import lru_cache
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

from statemachines.typed.values.annotations import unwrap_annotation
from statemachines.typed.values.names import (
    DeclaredField,
    declared_fields,
    is_record,
    is_typed_dict,
)

MANY = 2
"""The size from which a set has an order. Larger sizes are not told apart."""

ANY_KEY = "[]"
"""The slot of the items whose key is not a constant."""

_VALUES_MAX = 256  # each branch can double the values of a variable
_ALL_ITEMS = "[*]"
_SIZE = "[size]"


@dataclass(frozen=True)
class Value:
    """An object that an expression may evaluate to. All items of a container are one object.

    Attributes:
        path: Where it comes from, followed by the attributes and items that lead to it.
        cls: Its class, if that is known.
        new_size: None if it was decoded. If the call creates it, the initial size of its sets.
        annotation: Its full type.
        declared_as: The class and name of the field that it was taken from, until it is used.
        constant: The object itself, if it is a literal or a global. Otherwise ``MISSING``.
    """

    path: tuple[Any, ...]
    cls: Any = None
    new_size: int | None = None
    annotation: Any = field(default=None, compare=False)
    declared_as: tuple[Any, str] | None = field(default=None, compare=False)
    constant: Any = field(default_factory=lambda: MISSING, compare=False)

    @property
    def is_set(self) -> bool:
        """Whether it is a set, in sorted order or not."""
        return self.cls in (set, frozenset)

    @property
    def is_mapping(self) -> bool:
        """Whether a loop over it yields keys."""
        return isinstance(self.cls, type) and issubclass(self.cls, Mapping)


Values = tuple[Value, ...]

UNKNOWN: Values = (Value(("unknown",)),)


def union(groups: Iterable[Values]) -> Values:
    """Return each value of the groups once, up to a limit."""
    return tuple(dict.fromkeys(value for group in groups for value in group))[:_VALUES_MAX]


class _ByIdentity:
    """Compares a user's object without running its code."""

    def __init__(self, value: object) -> None:
        self._value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _ByIdentity) and other._value is self._value

    def __hash__(self) -> int:
        return 0  # an expression has few values, and their classes are hashed too


def known(constant: Any) -> Values:
    """Return the value of an object that exists before the call."""
    kind = type(constant)
    size = len(constant) if kind in (set, frozenset) else None
    key = constant if kind in (int, str) else _ByIdentity(constant)
    return (Value(("constant", key), kind, size, constant=constant),)


def scalar_of(values: Values) -> Any:
    """Return the integer, string or None that an expression must be, or else ``MISSING``."""
    is_scalar = len(values) == 1 and issubclass(type(values[0].constant), int | str | NoneType)
    return values[0].constant if is_scalar else MISSING


def instances(
    annotation: Any,
    path: tuple[Any, ...],
    new_size: int | None = None,
    declared_as: tuple[Any, str] | None = None,
) -> Values:
    """Return a value for each type in an annotation."""
    annotation = unwrap_annotation(annotation)
    cls = get_origin(annotation) or annotation
    if cls in (Union, UnionType):
        return union(instances(each, path, new_size, declared_as) for each in get_args(annotation))
    cls = cls if isinstance(cls, type) and cls is not Any else None
    return (Value(path, cls, new_size, annotation, declared_as),)


@lru_cache(1024)
def fields_of(cls: Any) -> dict[str, DeclaredField]:
    """Return the fields of a record or ``TypedDict`` by name, and none for any other class."""
    try:
        has_fields = cls is not None and (is_record(cls) or is_typed_dict(cls))
        return {each.name: each for each in declared_fields(cls)} if has_fields else {}
    except TypeError:  # a helper class that is never stored needs no valid annotations
        return {}


def _default_size(declared: DeclaredField) -> int:
    if isinstance(declared.default, set | frozenset):
        return len(declared.default)
    is_set = any(each.is_set for each in instances(declared.annotation, ()))
    return MANY if is_set and declared.default_factory not in (set, frozenset, MISSING) else 0


class Memory(dict[tuple[Any, Any], Values]):
    """What a call has assigned so far: by object and slot, or by scope and variable name."""

    def add(self, owner: Any, slot: Any, values: Values) -> None:
        """Note further values that a slot may hold."""
        self[owner, slot] = union((self.get((owner, slot), ()), values))

    def attribute(self, owner: Value, name: str) -> Values:
        """Return what was assigned to an attribute, and a value of its declared type."""
        assigned = self.get((owner, name), ())
        path = (*owner.path, name)
        if (declared := fields_of(owner.cls).get(name)) is None:
            return (*assigned, Value(path, declared_as=(owner.cls, name)))
        size = None
        if owner.new_size is not None and not assigned:
            size = owner.new_size or _default_size(declared)
        return union((assigned, instances(declared.annotation, path, size, (owner.cls, name))))

    def items_of(self, owners: Values, key: Any = MISSING) -> Values:
        """Return the items of containers that a key may select."""
        found = []
        for owner in owners:
            slots = [_ALL_ITEMS] if key is MISSING else [ANY_KEY, (key,)]
            assigned = union(self.get((owner, each), ()) for each in slots)
            types = [each for each in get_args(owner.annotation) if each is not ...]
            path = (*owner.path, ANY_KEY)
            found.append(assigned)
            if key in fields_of(owner.cls):
                found.append(self.attribute(owner, key))
            elif types:
                types = types[-1:] if owner.is_mapping else types
                found += [instances(each, path, owner.new_size) for each in types]
            elif not assigned or scalar_of(assigned) is not MISSING:
                found.append(UNKNOWN)
        return union(found)

    def subscript(self, owners: Values, key: Any) -> Values:
        """Like ``items_of``, but with the record that a ``defaultdict`` may create."""
        for owner in (each for each in owners if each.cls is defaultdict):
            for annotation in get_args(owner.annotation)[1:]:
                created = instances(annotation, (*owner.path, ANY_KEY), 0)
                self.add_items((owner,), tuple(each for each in created if fields_of(each.cls)))
        return self.items_of(owners, key)

    def iterate(self, owners: Values) -> Values:
        """Return what a loop over containers yields."""
        return union(UNKNOWN if each.is_mapping else self.items_of((each,)) for each in owners)

    def add_items(self, owners: Values, items: Values, key: Any = MISSING) -> None:
        """Note that containers may hold these items."""
        for owner in (each for each in owners if each.cls is not None):
            self.add(owner, _ALL_ITEMS, items)
            self.add(owner, ANY_KEY if key is MISSING else (key,), items)

    def size(self, value: Value) -> int:
        """Return how many items a collection may have. It is counted only for a new set."""
        if not value.is_set or value.new_size is None:
            return MANY
        sizes: list[int] = [each.constant for each in self.get((value, _SIZE), ())]
        return max([value.new_size, *sizes])

    def grow(self, sets: Values, count: int) -> None:
        """Note that sets get up to ``count`` more items."""
        for each in sets:
            self[each, _SIZE] = known(min(self.size(each) + count, MANY))
