"""Detection of mutable state that is shared between instances of a state machine.

Examples are class attributes, default arguments and global variables. In production, each node has
its own copy, so the nodes diverge. In one process, the instances corrupt each other. Only values
that changed are reported, so sharing a read-only table is fine.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from types import FunctionType, ModuleType
from typing import Any, Final

DEPTH_MAX: Final = 4
ITEMS_MAX: Final = 200
"""Limits on the depth and number of items that are compared.

A change beyond these limits cannot be named in the failure report.
"""

_STATELESS_TYPES = (type, ModuleType, FunctionType, staticmethod, classmethod, property)
_IMMUTABLE_TYPES = (*_STATELESS_TYPES, type(None), int, float, str, bytes, tuple, frozenset)


class SharedStateDetector:
    """A fingerprint of the class attributes, defaults and globals that a state machine uses.

    Args:
        machine: An instance of the state machine.
    """

    def __init__(self, machine: object) -> None:
        attribute_types = {id(value): type(value) for value in _attributes(machine).values()}
        self._classes = list(dict.fromkeys([type(machine), *attribute_types.values()]))
        self._baseline = self._compute_fingerprints()

    def find_change(self) -> str:
        """Describe a shared value that changed since the fingerprint was taken, or return ""."""
        after = self._compute_fingerprints().items()
        return next(
            (name for name, fingerprint in after if fingerprint != self._baseline.get(name)), ""
        )

    def _compute_fingerprints(self) -> dict[str, object]:
        items = (item for kind in self._classes for item in _class_state(kind))
        return {name: _fingerprint(value, DEPTH_MAX) for name, value in items}


def find_shared_attribute(one: object, other: object) -> str:
    """Describe a mutable attribute value that two instances share, or return ""."""
    others = _attributes(other)
    for name, value in _attributes(one).items():
        if value is others.get(name) and not isinstance(value, _IMMUTABLE_TYPES):
            return f"the {type(value).__name__} in their attribute {name!r}"
    return ""


def _attributes(item: object) -> dict[str, Any]:
    return dict(getattr(item, "__dict__", {}))


def _class_state(kind: type) -> Iterator[tuple[str, object]]:
    """Yield (description, value) for each value that all instances of a class share."""
    for cls in kind.__mro__:
        if cls.__module__.partition(".")[0] in sys.stdlib_module_names:
            continue
        for name, value in list(vars(cls).items()):
            if isinstance(value, FunctionType):
                yield from _function_state(f"{cls.__name__}.{name}", value)
            elif not name.startswith("__") and not isinstance(value, _STATELESS_TYPES):
                yield f"the attribute {name!r} of the class {cls.__name__}", value


def _function_state(method: str, function: FunctionType) -> Iterator[tuple[str, object]]:
    for parameter in inspect.signature(function).parameters.values():
        if parameter.default is not parameter.empty:
            yield f"the default of {parameter.name!r} in {method}()", parameter.default
    for name in function.__code__.co_names:
        value = function.__globals__.get(name)
        if value is not None and not isinstance(value, _STATELESS_TYPES):
            yield f"the global variable {name!r} of {function.__module__}", value


def _fingerprint(value: Any, depth: int) -> object:
    """Return a fingerprint that compares equal as long as ``value`` is unchanged."""
    if isinstance(value, _STATELESS_TYPES) or depth == 0:
        return id(value)
    if isinstance(value, Mapping):
        return (
            len(value),
            _fingerprint_all(value.keys(), depth),
            _fingerprint_all(value.values(), depth),
        )
    if isinstance(value, list | tuple | set | frozenset):
        return (len(value), _fingerprint_all(value, depth))
    attributes = _attributes(value)
    return (id(value), _fingerprint(attributes, depth - 1)) if attributes else repr(value)


def _fingerprint_all(values: Iterable[Any], depth: int) -> list[object]:
    return [_fingerprint(each, depth - 1) for each in islice(values, ITEMS_MAX)]
