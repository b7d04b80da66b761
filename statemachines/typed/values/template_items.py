"""Lets a Jinja template read a mapping's item that has the name of one of its methods.

Jinja resolves ``stats.count`` to an attribute if there is one, so a method that a release adds
would hide that item from existing templates. Python code must get the method whatever the keys are.
Only the caller tells the two apart.
"""

from __future__ import annotations

from collections.abc import Callable
from inspect import currentframe
from types import MethodType
from typing import Any

from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.switches import old_lookups, old_values

_JINJA_MODULES = ("jinja2.environment", "jinja2.sandbox")


class ItemFirstMethod:
    """A method that a template can only call, and only if no item has its name."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __get__(self, mapping: Any, cls: type | None = None) -> Any:
        if mapping is None:
            return self._function
        method = MethodType(self._function, mapping)
        caller: Any = getattr(currentframe(), "f_back", None)
        if caller is None or caller.f_globals.get("__name__") not in _JINJA_MODULES:
            return method
        if old_lookups() and not old_values():  # commands of level 10 have seen the method
            return method
        name = self._function.__name__
        if name in mapping:
            return mapping[name]
        undefined = _make_callable(caller.f_locals["self"].undefined)(obj=mapping, name=name)
        undefined._method = method
        return undefined


@cache_by_class
def _make_callable(undefined: type) -> Any:
    """Return a subclass of Jinja's class for missing values, whose call runs ``_method``."""
    members = {
        "__call__": property(lambda self: self._method),
        # Jinja reads these before a call, and an undefined value raises for any that it lacks.
        **dict.fromkeys(("jinja_pass_arg", "unsafe_callable", "alters_data")),
    }
    return type(undefined.__name__, (undefined,), members)
