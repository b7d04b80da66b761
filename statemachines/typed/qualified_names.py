"""The ``__module__`` of the classes that a command can see, which must never change.

A command can store a class's name, as in ``str(type(state.orders))``, and its log must replay with
the same result. A program's cache may also hold pickles, which two releases read in an upgrade.
"""

from __future__ import annotations

import sys
from importlib import import_module
from types import FunctionType

_PACKAGE = "statemachines.typed"

SOURCE_MODULES = {
    "cells": "statemachines.typed.store.cells",
    "encoding": "statemachines.typed.values.encoding",
    "idempotency": "statemachines.typed.requests.idempotency",
    "index": "statemachines.typed.indexes.index",
    "lazy_state": "statemachines.typed.store.lazy_state",
    "ordered_sets": "statemachines.typed.codec.ordered_sets",
    "ranges": "statemachines.typed.values.ranges",
    "record_serializers": "statemachines.typed.codec.record_serializers",
    "serialization": "statemachines.typed.codec.serialization",
    "sorted_map": "statemachines.typed.values.sorted_map",
    "state": "statemachines.typed.values.state",
    "table": "statemachines.typed.store.table",
    "table_views": "statemachines.typed.store.table_views",
    "zones": "statemachines.typed.values.zones",
}
"""The module that defines the classes, by the name below this package that they report."""


def keep_qualified_names() -> None:
    """Give the classes and functions of ``SOURCE_MODULES`` the ``__module__`` that logs contain."""
    for name, source in SOURCE_MODULES.items():
        report_as(source, name)


def report_as(source: str, name: str) -> None:
    """Give what the module ``source`` defines the ``__module__`` ``name``, below this package."""
    reported = f"{_PACKAGE}.{name}"
    # ``pickle``, ``typing`` and ``inspect`` expect a class's module to be imported.
    sys.modules[reported] = module = import_module(source)
    setattr(sys.modules[_PACKAGE], name, module)
    for value in vars(module).values():
        if isinstance(value, type | FunctionType) and value.__module__ == source:
            value.__module__ = reported
