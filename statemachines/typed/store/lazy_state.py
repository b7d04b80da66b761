"""Instances of a state class whose fields are loaded on first use, so that others cost nothing."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from dataclasses import fields
from inspect import unwrap
from types import new_class
from typing import Any, NoReturn

from statemachines.typed.store.cells import Cell, DictCell
from statemachines.typed.store.index_entries import IndexEntries
from statemachines.typed.store.layout import StateLayout
from statemachines.typed.values.access import fail_call
from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.reports import (
    CHARACTERS_SHOWN_MAX,
    clip,
    shorten_reports,
    summarize_items,
)
from statemachines.typed.values.state import State, read_only_error

_get_attributes = vars(State)["__dict__"].__get__

_MUTATING_METHODS = (
    "__setitem__",
    "__delitem__",
    "__iadd__",
    "__imul__",
    "__ior__",
    "append",
    "clear",
    "extend",
    "insert",
    "pop",
    "popitem",
    "remove",
    "reverse",
    "setdefault",
    "sort",
    "update",
)


class _LazyField:
    """Loads a field into the instance's dictionary, which then hides this descriptor."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, state: Any, cls: Any) -> Any:
        if state is None:
            return getattr(cls.__base__, self._name)
        _get_attributes(state)[self._name] = value = state.__load__(self._name)
        return value


def make_lazy_state(
    layout: StateLayout, cells: dict[str, Cell], load: Callable[[str], Any], *, is_writable: bool
) -> tuple[Any, dict[str, Any]]:
    """Return a state that gets its fields from ``load``, and its attributes that are in use."""
    cls: type = layout.cls
    state = object.__new__(_lazy_class(cls, layout.attributes, is_writable))
    object.__setattr__(state, "__load__", load)
    object.__setattr__(state, "__cells__", cells)
    return state, _get_attributes(state)


@cache_by_class
def _lazy_class(cls: Any, attributes: tuple[str, ...], is_writable: bool) -> Any:
    """Return a subclass whose instances pass for those of ``cls``, and whose copies are."""

    def load_all(state: Any) -> Any:
        # ``vars`` lists the fields in their order, whichever was used first.
        values = {name: getattr(state, name) for name in attributes}
        loaded = _get_attributes(state)
        values |= loaded
        loaded.clear()
        loaded |= values
        return loaded

    def refuse_deletion(state: Any, name: str) -> None:
        if name in attributes:
            fail_call(f"{cls.__qualname__}.{name} cannot be deleted")
        object.__delattr__(state, name)

    def refuse_change(state: Any, name: str, value: object = None) -> NoReturn:
        raise read_only_error(f"{cls.__qualname__}.{name}")

    members = {
        **{name: _LazyField(name) for name in attributes},
        "__slots__": ("__cells__", "__load__"),
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__class__": property(lambda state: cls),
        "__dict__": property(load_all),
        "__new__": lambda _, *arguments, **options: cls(*arguments, **options),
        "__reduce_ex__": lambda state, _: (_create, (cls, dict(load_all(state)))),
        "__delattr__": refuse_deletion if is_writable else refuse_change,
    }
    if not is_writable:
        members["__setattr__"] = refuse_change
    elif cls.__setattr__ is State.__setattr__:
        members["__setattr__"] = object.__setattr__  # that of ``State`` is slower
    lazy = new_class(cls.__name__, (cls,), exec_body=lambda namespace: namespace.update(members))
    shorten_reports(lazy, _summarize_state)
    return lazy


def _summarize_state(state: Any) -> str:
    """Describe a state in a report, without loading a field."""
    cls = state.__class__
    code = getattr(unwrap(cls.__repr__), "__code__", None)
    if code is None or not code.co_qualname.startswith("__create_fn__"):
        return clip(cls.__repr__(state))  # not the one of ``dataclass``, so it may hide a secret
    parts = (f"{f.name}={_summarize_field(state, f.name)}" for f in fields(cls) if f.repr)
    return f"{cls.__qualname__}({', '.join(parts)})"


def _summarize_field(state: Any, name: str) -> str:
    cell = state.__cells__[name]
    loaded = _get_attributes(state)
    value = loaded.get(name, cell.stored)

    def describe() -> str:
        return repr(value if name in loaded else cell.copy_value())

    if isinstance(value, bytes) and len(value) > CHARACTERS_SHOWN_MAX:
        return f"<{len(value)} bytes>"
    if isinstance(value, Collection) and not isinstance(value, str | bytes):
        return summarize_items(value, describe)
    return clip(describe())


def _create(cls: type, values: dict[str, Any]) -> Any:
    state: Any = object.__new__(cls)
    for name, value in values.items():
        object.__setattr__(state, name, value)
    return state


def read_only_copy(cell: Cell) -> Any:
    """Return a copy of a field. A list or dictionary refuses changes, which would be lost."""
    value = cell.copy_value()
    kind = type(value)
    if kind not in (list, dict, defaultdict):
        return value
    arguments = (value.default_factory, value) if kind is defaultdict else (value,)
    copy = kind.__new__(_read_only_class(kind, cell.field.path))
    copy.__init__(*arguments)
    if isinstance(cell, DictCell) and cell.field.indexes:  # or each lookup would sort the copy
        is_old = cell.table._access.old_lookups
        copy._index_entries = IndexEntries(cell.field.indexes, {}, cell.copy_trees(), is_old)
    return copy


@cache_by_class
def _read_only_class(kind: Any, path: str) -> Any:
    def refuse(*_: object, **__: object) -> NoReturn:
        raise read_only_error(path)

    members = {
        **{name: refuse for name in _MUTATING_METHODS if hasattr(kind, name)},
        "__class__": property(lambda value: kind),
        "__new__": lambda _, *arguments: kind(*arguments),
        "__reduce_ex__": lambda value, protocol: value.copy().__reduce_ex__(2),
        "__missing__": lambda value, key: value.default_factory(),
    }
    if kind is not defaultdict:
        del members["__missing__"]
    return type(kind.__name__, (kind,), members)
