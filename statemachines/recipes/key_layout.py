"""The layout of recipe keys in the configuration store.

A recipe's keys are stored below the reserved segment ``@``, so recipes cannot overlap. For example,
listing the waiters of lock ``a`` (``lock/a/@/``) never includes those of lock ``a/b``.
"""

from __future__ import annotations

from statemachines.edge_config.client import RequestInvalid
from statemachines.edge_config.format import DEFAULT_LIMITS
from statemachines.edge_config.keys import find_path_error

RESERVED_SEGMENT = "@"


def recipe_prefix(recipe: str, name: str) -> str:
    """Return the prefix, ending in a slash, of all keys of the recipe called ``name``.

    Raises:
        RequestInvalid: ``name`` cannot be part of a key.
    """
    return f"{recipe_key(recipe, name)}/{RESERVED_SEGMENT}/"


def recipe_key(recipe: str, name: str) -> str:
    """Return the key of a recipe that is stored in a single key.

    Raises:
        RequestInvalid: ``name`` cannot be part of a key.
    """
    error = find_path_error(name, DEFAULT_LIMITS)
    if error is not None:
        raise RequestInvalid(f"the name of a {recipe}: {error}")
    if RESERVED_SEGMENT in name.split("/"):
        raise RequestInvalid(
            f"the name of a {recipe} must not have the segment {RESERVED_SEGMENT!r}: {name!r}"
        )
    return f"{recipe}/{name}"
