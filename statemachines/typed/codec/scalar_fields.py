"""The scalar fields of a stored record, which show at little cost that a command has changed it.

An unchanged record must keep its bytes, and an earlier version of its class may have written them
differently. So new bytes prove no change: ``StoredForm.is_same`` has to decode and encode the old
ones again. That is not needed if a number or a string differs from what the command has loaded.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from inspect import getattr_static
from operator import attrgetter
from types import MemberDescriptorType, NoneType
from typing import Any

from statemachines.typed.codec.arms import Schema, children, schema_content, schema_kind
from statemachines.typed.values.annotations import alternatives, unwrap_annotation
from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.names import (
    declared_fields,
    field_names,
    is_pydantic_model,
    is_record,
)
from statemachines.typed.values.records import Decoding, make_record_factory

_COMPARABLE_TYPES = (NoneType, bool, int, str, bytes)
"""Unequal values of these types have different encodings. Two NaNs, for example, do not."""


def has_only_types(annotation: Any, types: Container[type]) -> bool:
    """Whether an annotation is one of some classes, or a union of them."""
    return all(isinstance(each, type) and each in types for each in alternatives(annotation))


def make_scalar_reader(
    annotation: Any, classes: Iterable[type], schema: Schema
) -> Callable[[Any], Any] | None:
    """Return a function whose results are unequal only for records with different encodings.

    Return None if there is no such field. Also if ``is_same`` could run the user's code or fail,
    because a replay must then do the same.

    Args:
        annotation: The annotation of the values.
        classes: The classes that a value can contain.
        schema: Its schema.
    """
    if schema_kind(schema) != "fields" or _has_checked_keys(schema):
        return None
    if not all(map(_is_passive, filter(is_record, classes))):
        return None
    record = unwrap_annotation(annotation)
    return (_make_class_reader if isinstance(record, type) else _make_reader)(record)


def _make_reader(record: Any) -> Callable[[Any], Any] | None:
    names = [
        each.name
        for each in declared_fields(record)
        if has_only_types(each.annotation, _COMPARABLE_TYPES)
    ]
    return attrgetter(*names) if names and all(map(str.isidentifier, names)) else None


_make_class_reader = cache_by_class(_make_reader)


def _has_checked_keys(schema: Schema) -> bool:
    """Whether a value has a mapping whose keys are refused unless they equal their copies."""
    if schema_kind(schema) == "map" and schema_content(schema)[0] not in ("str", "int"):
        return True
    return any(map(_has_checked_keys, children(schema)))


@cache_by_class
def _is_passive(cls: Any) -> bool:
    """Whether decoding a record and reading its fields runs none of the user's code."""
    if cls.__getattribute__ is not object.__getattribute__:
        return False
    members = [getattr_static(cls, name, None) for name in field_names(cls)]
    if any(hasattr(each, "__set__") and type(each) is not MemberDescriptorType for each in members):
        return False
    return is_pydantic_model(cls) or (
        make_record_factory(cls, {}, Decoding.STATE, is_mutable=False) is None
    )
