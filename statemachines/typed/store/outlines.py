"""A check that a decoded value is unchanged, which is several times faster than encoding it.

The *outline* of a value lists its immutable parts, with the class and the length of each mutable
one. If a later outline has the same objects, the value has not changed. Otherwise only its encoding
can tell. An outline refers to no mutable part, so ``long_reads`` can still count their references.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import is_dataclass
from operator import is_
from types import NoneType
from typing import Any, get_args, get_origin
from weakref import WeakKeyDictionary

from statemachines.typed.codec.function_source import FunctionSource
from statemachines.typed.codec.serialization import (
    classes_in,
    form_of,
    record_fields,
    unwrap_annotation,
)
from statemachines.typed.codec.stored import StoredForm
from statemachines.typed.indexes.index_spec import intercepts_fields
from statemachines.typed.values.annotations import alternatives
from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.names import is_record

Outliner = Callable[[Any], list[Any]]
"""Returns the outline of a value. It runs no code of the user's."""

_get_attribute = object.__getattribute__  # ``pending_fields`` would take this for the query's read
_END = object()  # follows the items of a container
_DEPTH_MAX = 18  # Python compiles at most 20 nested loops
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
        return _make(annotation)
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


def _make(annotation: Any) -> Outliner:
    """Generate one function for all parts, because calls would take half of its time."""
    code = FunctionSource(
        "outline", "v0", "of a stored value", END=_END, get_attribute=_get_attribute
    )
    code.add("found = []", *_lines(code, annotation, ()), "return found")
    return code.define()


def _lines(code: FunctionSource, annotation: Any, parents: tuple[Any, ...]) -> list[str]:
    """Return the source that outlines a part. Its variable is numbered by its depth."""
    arms = list(alternatives(annotation))
    others = [arm for arm in arms if arm is not NoneType]
    if len(others) != 1 or others[0] in parents or len(parents) == _DEPTH_MAX:
        raise _Unsupported
    make = _record_lines if is_dataclass(get_origin(others[0]) or others[0]) else _container_lines
    lines = make(code, others[0], parents)
    if len(arms) == 1:
        return lines
    return [f"if v{len(parents)} is None: found.append(None)", "else:", *_indent(lines)]


def _container_lines(code: FunctionSource, annotation: Any, parents: tuple[Any, ...]) -> list[str]:
    kind, inner = get_origin(annotation), get_args(annotation)
    if kind not in (list, set, dict) or not inner or not all(map(_is_immutable, inner[:-1])):
        raise _Unsupported
    value, item = f"v{len(parents)}", f"v{len(parents) + 1}"
    # The methods of the built-in classes refuse any other object, and do not sort a set.
    items = f"{code.refer_to(kind.__iter__)}({value})"
    lines = [f"found.append(type({value}))"]
    if kind is dict:
        lines += [f"found += {items}", "found.append(END)"]
        items = f"dict.values({value})"
    if _is_immutable(inner[-1]):
        lines.append(f"found += {items}")
    elif kind is set:
        raise _Unsupported
    else:
        lines.append(f"for {item} in {items}:")
        lines += _indent(_lines(code, inner[-1], (*parents, annotation)))
    return [*lines, "found.append(END)"]


def _record_lines(code: FunctionSource, annotation: Any, parents: tuple[Any, ...]) -> list[str]:
    cls = get_origin(annotation) or annotation
    has_slots = any(vars(each).get("__slots__") for each in cls.__mro__)
    fields = record_fields(annotation)
    if has_slots or not fields or intercepts_fields(cls):
        raise _Unsupported
    record, attributes, part = f"v{len(parents)}", f"a{len(parents)}", f"v{len(parents) + 1}"
    names = [each.name for each in fields if _is_immutable(each.annotation)]
    values = ", ".join(f"{attributes}[{code.refer_to(name)}]" for name in names)
    lines = [
        f"if type({record}) is not {code.refer_to(cls)}: raise TypeError",
        f"{attributes} = get_attribute({record}, '__dict__')",
        f"found += (len({attributes}), {values})",  # an added attribute is a change too
    ]
    for each in fields:
        if each.name not in names:
            lines.append(f"{part} = {attributes}[{code.refer_to(each.name)}]")
            lines += _lines(code, each.annotation, (*parents, annotation))
    return lines


def _indent(lines: list[str]) -> list[str]:
    return ["    " + line for line in lines]
