"""A check that a decoded value is unchanged, which is several times faster than encoding it.

The *outline* of a value lists its immutable parts, with the class and the length of each mutable
one. If a later outline has the same objects, the value has not changed. Otherwise only its encoding
can tell. An outline refers to no mutable part, so ``long_reads`` can still count their references.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import is_dataclass
from operator import is_, itemgetter
from types import NoneType
from typing import Any, get_args, get_origin
from weakref import WeakKeyDictionary

from statemachines.typed.annotations import alternatives
from statemachines.typed.caching import cache_by_class
from statemachines.typed.index_spec import intercepts_fields
from statemachines.typed.names import is_record
from statemachines.typed.serialization import classes_in, form_of, record_fields, unwrap_annotation
from statemachines.typed.stored import StoredForm

Outliner = Callable[[Any], list[Any]]
"""Returns the outline of a value. It runs no code of the user's."""

_get_attribute = object.__getattribute__  # ``pending_fields`` would take this for the query's read
_END = object()  # follows the items of a container
_outliners: WeakKeyDictionary[StoredForm, Outliner | None] = WeakKeyDictionary()


class _Unsupported(Exception):
    """An annotation has a part other than dataclasses, lists, sets and dictionaries."""


def find_outliner(form: StoredForm, annotation: Any) -> Outliner | None:
    """Return the function for the values of a dictionary's annotation, if they have one."""
    if not form.can_change:
        return None
    if form not in _outliners:
        values = get_args(unwrap_annotation(annotation))[-1]
        _outliners[form] = (_find_for_class if isinstance(values, type) else _find)(values)
    return _outliners[form]


def _find(annotation: Any) -> Outliner | None:
    try:
        return _make(annotation, ())
    except _Unsupported:
        return None


_find_for_class = cache_by_class(_find)  # a cluster test creates a machine thousands of times


def has_outline(value: Any, outline: list[Any], outliner: Outliner) -> bool:
    """Whether a value still has an earlier outline."""
    try:
        current = outliner(value)
    except (AttributeError, KeyError, TypeError):  # a part is missing, or has another class
        return False
    return len(current) == len(outline) and all(map(is_, current, outline))


def _is_immutable(annotation: Any) -> bool:
    if form_of(annotation).mutable:
        return False
    return not any(map(is_record, classes_in(annotation))) or not StoredForm(annotation).can_change


def _make(annotation: Any, parents: tuple[Any, ...]) -> Outliner:
    arms = list(alternatives(annotation))
    others = [arm for arm in arms if arm is not NoneType]
    if len(others) != 1 or others[0] in parents:
        raise _Unsupported
    outliner = _make_for_class(others[0], (*parents, others[0]))
    if len(arms) == 1:
        return outliner
    return lambda value: [None] if value is None else outliner(value)


def _make_for_class(annotation: Any, parents: tuple[Any, ...]) -> Outliner:
    # The methods of the built-in classes refuse any other object, and do not sort a set.
    kind, inner = get_origin(annotation) or annotation, get_args(annotation)
    if is_dataclass(kind):
        return _make_for_record(kind, annotation, parents)
    if kind not in (list, set, dict) or not inner or not all(map(_is_immutable, inner[:-1])):
        raise _Unsupported
    iterate: Any = kind.__iter__
    if _is_immutable(inner[-1]):
        if kind is dict:
            return lambda value: [type(value), *iterate(value), _END, *dict.values(value), _END]
        return lambda value: [type(value), *iterate(value), _END]
    if kind is set:
        raise _Unsupported
    outline_item = _make(inner[-1], parents)

    def outline(value: Any) -> list[Any]:
        found: list[Any] = [type(value), *iterate(value), _END] if kind is dict else [type(value)]
        for item in dict.values(value) if kind is dict else iterate(value):
            found += outline_item(item)
        found.append(_END)
        return found

    return outline


def _make_for_record(cls: Any, annotation: Any, parents: tuple[Any, ...]) -> Outliner:
    has_slots = any(vars(each).get("__slots__") for each in cls.__mro__)
    fields = record_fields(annotation)
    if has_slots or not fields or intercepts_fields(cls):
        raise _Unsupported
    names = [each.name for each in fields if _is_immutable(each.annotation)]
    parts = [(f.name, _make(f.annotation, parents)) for f in fields if f.name not in names]
    # With fewer than two names, ``itemgetter`` would not return a tuple.
    read = itemgetter(*names) if len(names) > 1 else lambda found: [found[n] for n in names]

    def outline(record: Any) -> list[Any]:
        if type(record) is not cls:
            raise TypeError
        attributes = _get_attribute(record, "__dict__")
        found = [len(attributes), *read(attributes)]  # an added attribute is a change too
        for name, outline_part in parts:
            found += outline_part(attributes[name])
        return found

    return outline
