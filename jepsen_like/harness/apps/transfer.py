"""The transfer of a function and its arguments from one simulated process to another.

Code is replaced by the receiver's own copy. Data stays the same object, which is how a test
observes its processes: a list that it passes to two of them is one list.
"""

from __future__ import annotations

import asyncio
import dataclasses
import enum
import importlib
import inspect
import threading
from collections.abc import Iterator, MutableMapping
from functools import partial
from types import CellType, FunctionType, MethodType, ModuleType
from typing import Any, TypeVar, cast

import trio

from jepsen_like.harness.apps.modules import Modules

T = TypeVar("T")

_LOCKS = (
    *(asyncio.Lock, asyncio.Semaphore, asyncio.Condition),
    *(trio.Lock, trio.StrictFIFOLock, trio.Semaphore, trio.Condition, trio.CapacityLimiter),
    *(type(threading.Lock()), type(threading.RLock())),
)


class Transfer:
    """Translates values for the running process, which imports modules as needed.

    Args:
        source: The modules of the process that the values come from.

    Attributes:
        hazards: The shared objects through which two processes could exclude each other, or run
            the same copy of a module.
    """

    def __init__(self, source: Modules) -> None:
        self.hazards: list[object] = []
        self._source = source
        self._functions: dict[int, FunctionType] = {}

    def __call__(self, value: T) -> T:
        """Return the running process's counterpart of a value, or else the value itself."""
        return cast("T", self._translate(value))

    def _translate(self, value: Any) -> Any:
        if isinstance(value, ModuleType):
            names = [name for name, each in self._source.items() if each is value]
            return self._import(names[0]) if names else value
        if callable(value) and (found := self._find_global(value)):
            return found[0]
        if isinstance(value, FunctionType):
            return self._rebuild(value)
        if isinstance(value, MethodType):
            return self._translate_method(value)
        if type(value) is partial:
            keywords = {name: self(each) for name, each in value.keywords.items()}
            return partial(self(value.func), *map(self, value.args), **keywords)
        if self._is_hazard(value):
            self.hazards.append(value)
        return value

    def _translate_method(self, method: MethodType) -> Any:
        for owner in self._find_global(method.__self__):
            return MethodType(self(method.__func__), owner)
        if self._is_hazard(method.__self__):
            self.hazards.append(method.__self__)
        return method

    def _import(self, name: str) -> ModuleType:
        return importlib.import_module("__main__" if name == "__mp_main__" else name)

    def _find_global(self, value: object) -> list[Any]:
        """Return the counterpart of a module's variable as the only item, if ``value`` is one."""
        if isinstance(value, FunctionType | type) and value.__module__ not in self._source:
            return []  # a library's, so there is no need to import the module that names it
        for module_name, name in sorted(self._iter_names(value)):
            if name in (variables := vars(self._import(module_name))):
                return [variables[name]]
        return []

    def _iter_names(self, value: object) -> Iterator[tuple[str, str]]:
        names = [
            (module_name, name)
            for module_name, module in self._source.items()
            for name, each in vars(module).items()
            if each is value
        ]
        # The defining module suffices. Others, such as the test's, would take time to import.
        home = getattr(value, "__module__", None)
        yield from [each for each in names if each[0] == home] or names

    def _rebuild(self, function: FunctionType) -> FunctionType:
        """Return a nested or decorated function with this process's globals."""
        if id(function) in self._functions:
            return self._functions[id(function)]
        homes = [name for name, each in self._source.items() if vars(each) is function.__globals__]
        if not homes and not function.__closure__:
            return function
        variables = vars(self._import(homes[0])) if homes else function.__globals__
        old_cells = function.__closure__ or ()
        cells = [CellType() if _holds_code(each) else each for each in old_cells]
        rebuilt = FunctionType(function.__code__, variables, function.__name__, None, tuple(cells))
        self._functions[id(function)] = rebuilt  # first, because it may refer to itself
        for cell, old_cell in zip(cells, old_cells, strict=True):
            for value in _read_cell(old_cell):
                cell.cell_contents = self(value)
        rebuilt.__defaults__ = function.__defaults__ and tuple(map(self, function.__defaults__))
        rebuilt.__kwdefaults__ = {k: self(v) for k, v in (function.__kwdefaults__ or {}).items()}
        rebuilt.__annotations__ = function.__annotations__
        vars(rebuilt).update(vars(function))
        return rebuilt

    def _is_hazard(self, value: object) -> bool:
        """Return whether a value is a lock, a cache, an application or a service object."""
        kind = type(value)
        is_application = callable(value) and inspect.iscoroutinefunction(kind.__call__)
        is_cache = isinstance(value, MutableMapping) and not isinstance(value, dict)
        if isinstance(value, _LOCKS) or is_application or is_cache:
            return True
        if kind.__module__ not in self._source or isinstance(value, enum.Enum | tuple | type):
            return False
        if dataclasses.is_dataclass(value) and vars(kind).get("__hash__") is not None:
            return False  # it is frozen, like a command
        return "<locals>" not in kind.__qualname__ and any(
            isinstance(member, FunctionType) and not name.startswith("__")
            for base in kind.__mro__
            if base.__module__ in self._source
            for name, member in vars(base).items()
        )


def _read_cell(cell: CellType) -> list[Any]:
    try:
        return [cell.cell_contents]
    except ValueError:  # the variable is not assigned yet
        return []


def _holds_code(cell: CellType) -> bool:
    """Return whether a variable needs a cell of its own. ``nonlocal`` works for the others."""
    return any(callable(each) or isinstance(each, ModuleType) for each in _read_cell(cell))
