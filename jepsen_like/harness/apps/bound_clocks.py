"""The references to real clocks that libraries have kept since their import.

Replacing ``time.monotonic`` does not reach ``from time import monotonic``, nor a default argument
such as the ``timer`` of cachetools. Entries of such a cache would never expire in a run.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from types import FunctionType, ModuleType
from typing import Any

CLOCK_NAMES = ("monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns")

_NAMES_BY_ID = {id(getattr(time, name)): name for name in CLOCK_NAMES}

Reference = tuple[Any, str]
"""An object, and its attribute that is a clock or holds the default arguments of a function."""


def find_references() -> list[Reference]:
    """Return the references in all loaded modules but Python's own."""
    found: dict[tuple[int, str], Reference] = {}
    for name, module in sys.modules.copy().items():
        if type(module) is ModuleType and name.partition(".")[0] not in sys.stdlib_module_names:
            for owner, attribute in _iter_references(module):
                found[id(owner), attribute] = owner, attribute
    return list(found.values())


def _iter_references(owner: ModuleType | type) -> Iterator[Reference]:
    for name, value in list(vars(owner).items()):
        if id(value) in _NAMES_BY_ID and isinstance(owner, ModuleType):
            yield owner, name
        elif type(value) is FunctionType:
            if any(id(each) in _NAMES_BY_ID for each in value.__defaults__ or ()):
                yield value, "__defaults__"
            if any(id(each) in _NAMES_BY_ID for each in (value.__kwdefaults__ or {}).values()):
                yield value, "__kwdefaults__"
        elif issubclass(type(value), type) and isinstance(owner, ModuleType):
            yield from _iter_references(value)


def rebind(stack: ExitStack, references: list[Reference]) -> None:
    """Point the references at the current attributes of ``time``, until ``stack`` is closed."""

    def replace(value: Any) -> Any:
        return getattr(time, _NAMES_BY_ID[id(value)]) if id(value) in _NAMES_BY_ID else value

    for owner, attribute in references:
        value = getattr(owner, attribute)
        stack.callback(setattr, owner, attribute, value)
        if attribute == "__defaults__":
            value = tuple(map(replace, value))
        elif attribute == "__kwdefaults__":
            value = {name: replace(each) for name, each in value.items()}
        setattr(owner, attribute, replace(value))
