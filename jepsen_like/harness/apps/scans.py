"""One determinism scan of a typed state machine for all copies of the user's modules.

Each process has its own classes, so the library's own cache of scans never hits, and they would be
the largest part of a short run. A result is reused only if this copy has the same code.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any
from unittest import mock

from statemachines.common.code_walk import names_in, unwrap
from statemachines.typed import generation
from statemachines.typed.checks.determinism import ScanResult


class _Differs(Exception):
    """The running process has no equal of a class or function."""


class SharedScans:
    """The scans of all runs of one test."""

    def __init__(self) -> None:
        self._results: dict[object, ScanResult] = {}

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Reuse scans during the block."""
        real = generation._scan_cached

        def scan(
            functions: tuple[()], classes: tuple[type, ...], methods: tuple[Any, ...] = ()
        ) -> ScanResult:
            roots = [*classes, *(cls for cls, _ in methods)]
            key = (
                *((each.__module__, each.__qualname__) for each in roots),
                *(n for _, n in methods),
            )
            try:
                if any(_look_up(each) is not each for each in roots):
                    raise _Differs
                if key in self._results:
                    return _translate(self._results[key])
            except _Differs:
                return real(functions, classes, methods)
            result = real(functions, classes, methods)
            objects = (result.constants, result.fallbacks, result.aliased, result.captured)
            if not any(objects) and not result.uses:  # they have no name to find them by
                self._results[key] = result
            return result

        with mock.patch.object(generation, "_scan_cached", scan):
            yield


def _translate(result: ScanResult) -> ScanResult:
    """Return a result with the running process's objects, or raise ``_Differs``."""
    classes = [_look_up(each) for each in result.classes]
    methods: dict[FunctionType, FunctionType] = {}
    for pair in zip(result.classes, classes, strict=True):
        old_methods, new_methods = map(_list_methods, pair)
        if list(map(_outline, old_methods)) != list(map(_outline, new_methods)):
            raise _Differs
        methods.update(zip(old_methods, new_methods, strict=True))
    functions = [methods.get(each) or _look_up(each) for each in result.functions]
    for old, new in zip(result.functions, functions, strict=True):
        if _outline(old) != _outline(new) or _outline_globals(old) != _outline_globals(new):
            raise _Differs
    tasks = [_look_up(each._function) for each in result.tasks]
    if list(map(type, tasks)) != list(map(type, result.tasks)):
        raise _Differs
    return result._replace(tasks=tasks, functions=functions, classes=classes)


def _look_up(named: Any) -> Any:
    """Return what has the name of a class or function in the running process."""
    value: Any = sys.modules.get(named.__module__)
    for part in named.__qualname__.split("."):
        if not issubclass(type(value), ModuleType | type) or part not in vars(value):
            raise _Differs
        value = vars(value)[part]
    return value


def _list_methods(cls: type) -> list[FunctionType]:
    """Return the functions of a class and its bases, with those inside properties and wrappers."""
    members = [each for base in cls.__mro__[:-1] for each in vars(base).values()]
    members += [f for each in members if (wrapped := unwrap(each)) for f in wrapped.functions]
    members += [vars(each).get("__wrapped__") for each in members if type(each) is FunctionType]
    return [each for each in members if type(each) is FunctionType]


def _outline(value: Any) -> object:
    """Return what is equal for two copies of a value, and decides how a scan treats it."""
    kind = type(value)
    if kind is FunctionType:
        return value.__code__
    is_named = issubclass(kind, type | ModuleType | BuiltinFunctionType)
    return kind.__qualname__, value.__name__ if is_named else ""


def _outline_globals(function: FunctionType) -> list[object]:
    return [_outline(function.__globals__.get(name)) for name in sorted(names_in([function]))]
