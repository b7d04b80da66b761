"""Where recipes keep their keys in the configuration store.

It guards that no two recipes meet: what a name stands for lies below a segment of its own, ``@``,
that no name may have. So the lock ``a`` never takes those who wait for ``a/b`` for its own.
"""

from __future__ import annotations

from statemachines.edge_config.client import RequestInvalid
from statemachines.edge_config.format import DEFAULT_LIMITS
from statemachines.edge_config.keys import key_fault

MARK = "@"


def place(recipe: str, name: str) -> str:
    """Return the prefix of all keys of the recipe called ``name``, with a slash at its end.

    Raises:
        RequestInvalid: It cannot be part of a key.
    """
    return f"{single_key(recipe, name)}/{MARK}/"


def single_key(recipe: str, name: str) -> str:
    """Return the key of a recipe that needs only one.

    Raises:
        RequestInvalid: ``name`` cannot be part of a key.
    """
    fault = key_fault(name, DEFAULT_LIMITS)
    if fault is not None:
        raise RequestInvalid(f"the name of a {recipe}: {fault}")
    if MARK in name.split("/"):
        raise RequestInvalid(f"the name of a {recipe} has no segment {MARK!r}: {name!r}")
    return f"{recipe}/{name}"
