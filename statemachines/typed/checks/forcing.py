"""The check whether code has a way around ``frozen=True``, such as ``object.__setattr__``.

It extends the list of what ``sharing`` allows, so anything unknown counts as such a way. A wrong
"yes" only costs time.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable
from types import FunctionType, WrapperDescriptorType
from typing import Any

from statemachines.typed.checks.code_walk import CONSTRUCTORS, codes_of, module_of
from statemachines.typed.checks.set_order import parse_function
from statemachines.typed.checks.sharing import SharingWalk, is_safe_module

_SETTERS = ("__setattr__", "__delattr__", "__set__", "__delete__")
_HARMLESS_NAMES = ("__name__", "__qualname__")


def may_force_fields(classes: Iterable[type]) -> bool:
    """Whether the code that some classes reach may change a frozen record after its creation."""
    try:
        _ForcingWalk(list(classes), only_constructs=False).check()
    except Exception:  # noqa: BLE001 - the walk ends at anything that it does not know
        return True
    return False


class _MayForce(Exception):
    """Ends the walk."""


class _ForcingWalk(SharingWalk):
    def _should_visit(self, value: Any, label: str) -> bool:
        is_setter = type(value) is WrapperDescriptorType and value.__name__ in _SETTERS
        if is_setter or value is vars or value is getattr:
            raise _MayForce
        return super()._should_visit(value, label)

    def _follow_items(self, items: list[Any], label: str) -> None:
        self.follow(items, label)  # ``sharing`` skips a setter, as it is immutable

    def _visit_function(self, function: FunctionType, label: str) -> None:
        is_from_dataclass = function.__code__.co_qualname.startswith("__create_fn__")
        if not (is_from_dataclass or is_safe_module(module_of(function))):
            names = _special_names(function)
            if names and not (names == {"__setattr__"} and _only_initializes_self(function)):
                raise _MayForce
        super()._visit_function(function, label)


def _special_names(function: FunctionType) -> set[str]:
    texts = {n for c in codes_of(function) for n in (*c.co_names, *c.co_consts) if type(n) is str}
    return {n for n in texts if n.endswith("__") or n in CONSTRUCTORS}.difference(_HARMLESS_NAMES)


def _only_initializes_self(function: FunctionType) -> bool:
    """Whether a function is a constructor, and calls ``__setattr__`` only on its own record."""
    tree = parse_function(function) if function.__name__ in CONSTRUCTORS else None
    source = ast.unparse(tree) if tree else ""
    return 0 < source.count("__setattr__") == source.count("object.__setattr__(self,")
