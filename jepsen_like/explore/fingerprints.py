"""Exact fingerprints of object graphs, from which the objects can be rebuilt.

A fingerprint is an index into a table of terms (hash consing), so there are no collisions. A term
holds an object's type and the fingerprints of all its fields. It also records the order of each
dict, and which references share a mutable object. It omits only the iteration order of sets, on
which the core must not depend.

The search rebuilds a node from its fingerprint before every step. A field that was missing from the
fingerprint would therefore be missing from the object, and could not go unnoticed.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping
from enum import Enum
from functools import cache
from typing import Any, NamedTuple

from msgspec import Struct

from paxos.core import messages
from paxos.core.config import Configuration
from paxos.core.consensus import records
from paxos.core.consensus.batch_builder import BatchBuilder
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.core.limits import Limits, Timing

Fingerprint = int

_SUPPORTED_PACKAGES = ("paxos.core.", "jepsen_like.explore.")
_ATOMIC_TYPES = (type(None), bool, int, float, str, bytes)
_IMMUTABLE_TYPES = (Value, Configuration, Quorums, Limits, Timing, records.Record)


class UnorderedTuple(tuple[Any, ...]):
    """A set of unhashable items. Its fingerprint ignores their order and any duplicates."""


class _BackReference:
    """Marks a further reference to a mutable object, which is identified by its visit number."""


class _InternedValue(NamedTuple):
    kind: type
    label: Any  # the field names of an object, the repr of an atom, or an alias's visit number
    children: tuple[Fingerprint, ...]


class _TypeCategory(Enum):
    ATOM, SEQUENCE, SET, MAPPING, OBJECT = range(5)


@cache
def _classify_type(kind: type) -> tuple[_TypeCategory, bool, tuple[str, ...]]:
    """Return a type's shape, whether it is mutable, and its slots."""
    if kind in _ATOMIC_TYPES or issubclass(kind, Enum):
        return _TypeCategory.ATOM, False, ()
    if kind in (set, frozenset, UnorderedTuple):
        return _TypeCategory.SET, kind is set, ()
    if kind in (dict, Counter):
        return _TypeCategory.MAPPING, True, ()
    if kind in (tuple, list, deque):
        return _TypeCategory.SEQUENCE, kind is not tuple, ()
    if kind.__module__.startswith(_SUPPORTED_PACKAGES):
        if kind.__bases__ == (tuple,) and hasattr(kind, "_fields"):
            return _TypeCategory.SEQUENCE, False, ()
        if kind.__bases__ in (
            (object,),
            (Struct,),
            (BatchBuilder,),
        ):  # a base with slots would hide them
            is_immutable = (
                issubclass(kind, _IMMUTABLE_TYPES) or kind.__module__ == messages.__name__
            )
            return _TypeCategory.OBJECT, not is_immutable, tuple(getattr(kind, "__slots__", ()))
    raise TypeError(
        f"cannot fingerprint an object of type {kind.__module__}.{kind.__qualname__}:"
        f" add support for it to {__name__}"
    )


class FingerprintTable:
    """The table of terms. Fingerprints from different tables are not comparable."""

    def __init__(self) -> None:
        self._interned_values: list[_InternedValue] = []
        self._index: dict[tuple[type, Any, tuple[Fingerprint, ...]], Fingerprint] = {}
        # One instance of each deeply immutable term is shared by all rebuilt objects. The table
        # keeps it alive, so its ``id`` identifies it, and it is never traversed again.
        self._shared_instances: dict[Fingerprint, Any] = {}
        self._fingerprint_by_id: dict[int, Fingerprint] = {}

    def fingerprint(self, value: object) -> Fingerprint:
        """Return the fingerprint of ``value`` and everything that it references.

        Raises:
            TypeError: It contains an object of a type whose state may not be fully visible.
        """
        return self._visit(value, {})

    def rebuild(self, fingerprint: Fingerprint) -> Any:
        """Return an object with this fingerprint. Its mutable parts are new."""
        if fingerprint in self._shared_instances:
            return self._shared_instances[fingerprint]
        return self._build(self._interned_values[fingerprint], [])

    def permute_voters(
        self,
        fingerprint: Fingerprint,
        names: Mapping[Voter, Voter],
        memo: dict[Fingerprint, Fingerprint],
    ) -> Fingerprint:
        """Return the fingerprint of the same object with its voters permuted.

        Args:
            fingerprint: The original.
            names: The permutation. It must map every configuration to itself, because
                configurations are left unchanged.
            memo: The caller's cache of results for this permutation.
        """
        if fingerprint not in memo:
            kind, label, children = self._interned_values[fingerprint]
            if kind is Voter:
                memo[fingerprint] = self.fingerprint(names[self._shared_instances[fingerprint]])
            elif kind is Configuration or not children:
                memo[fingerprint] = fingerprint
            else:
                permuted_children = [self.permute_voters(child, names, memo) for child in children]
                memo[fingerprint] = self._intern(kind, label, permuted_children)
        return memo[fingerprint]

    def _visit(self, value: Any, visit_order: dict[int, int]) -> Fingerprint:
        kind: type = type(value)
        category, is_mutable, slots = _classify_type(kind)
        if category is _TypeCategory.ATOM:
            return self._intern(kind, repr(value), [], value)
        if is_mutable:
            if id(value) in visit_order:
                return self._intern(_BackReference, visit_order[id(value)], [])
            visit_order[id(value)] = len(visit_order)
        label: Any = None
        if category is _TypeCategory.OBJECT:
            fields = getattr(value, "__dict__", {})
            label = (*slots, *fields)
            items = [getattr(value, name) for name in label]
        elif category is _TypeCategory.MAPPING:
            items = [each for pair in value.items() for each in pair]
        else:
            items, label = value, value.maxlen if kind is deque else None
        fingerprint_by_id = self._fingerprint_by_id
        children = [
            fingerprint_by_id.get(id(item)) or self._visit(item, visit_order) for item in items
        ]
        return self._intern(kind, label, children)

    def _intern(
        self, kind: type, label: Any, children: list[Fingerprint], atom: object = None
    ) -> Fingerprint:
        if kind is set or kind is frozenset or kind is UnorderedTuple:
            children = sorted(set(children))
        key = (kind, label, tuple(children))
        fingerprint = self._index.get(key)
        if fingerprint is None:
            interned_value = _InternedValue(*key)
            fingerprint = self._index[interned_value] = len(self._interned_values)
            self._interned_values.append(interned_value)
            category, is_mutable, _ = _classify_type(kind)
            if not is_mutable and all(child in self._shared_instances for child in children):
                shared = atom if category is _TypeCategory.ATOM else self._build(interned_value, [])
                self._shared_instances[fingerprint] = shared
                self._fingerprint_by_id[id(shared)] = fingerprint
        return fingerprint

    def _build(self, interned_value: _InternedValue, built_objects: list[Any]) -> Any:
        kind: Any = interned_value.kind
        if kind is _BackReference:
            return built_objects[interned_value.label]
        category, is_mutable, _ = _classify_type(kind)
        value: Any = None
        if is_struct := issubclass(kind, Struct):  # it has no instances without fields
            value = kind(*[None] * len(interned_value.label))
        elif category is _TypeCategory.OBJECT:
            value = object.__new__(kind)
        elif is_mutable:
            value = deque(maxlen=interned_value.label) if kind is deque else kind()
        if is_mutable:
            built_objects.append(value)  # before its children, in the order of ``_visit``
        shared, terms = self._shared_instances, self._interned_values
        items = [
            shared[c] if c in shared else self._build(terms[c], built_objects)
            for c in interned_value.children
        ]
        if category is _TypeCategory.OBJECT:
            set_field = setattr if is_struct else object.__setattr__  # a dataclass may be frozen
            for name, item in zip(interned_value.label, items, strict=True):
                set_field(value, name, item)
        elif not is_mutable:
            return frozenset(items) if kind is frozenset else tuple.__new__(kind, items)
        elif category is _TypeCategory.MAPPING:
            dict.update(value, zip(items[::2], items[1::2], strict=True))
        elif category is _TypeCategory.SET:
            value.update(items)
        else:
            value.extend(items)
        return value
