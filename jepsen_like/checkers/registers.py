"""Models of registers: a single value with read, write and compare-and-set, or append."""

from __future__ import annotations

from typing import Any

from jepsen_like.checkers.models import (
    IMPOSSIBLE,
    IMPOSSIBLE_ACTION,
    Action,
    BadOperation,
    Kind,
    overwrite_action,
    read_action,
)
from jepsen_like.checkers.values import hashable_key


class CasRegister:
    """A register with compare-and-set, initially null."""

    name = "cas-register"
    initial = None
    split_by_key = True
    functions = frozenset({"read", "write", "cas"})
    told = frozenset({"read"})

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation; see ``Model.action``."""
        if f == "read":
            return read_action(hashable_key(result)) if known else None
        if f == "write":
            return overwrite_action(hashable_key(argument))
        return cas_action(argument)


class KeyValue(CasRegister):
    """A key-value store: one compare-and-set register per key. An absent key reads as null."""

    name = "kv"
    functions = frozenset({"read", "write", "cas", "delete"})

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation; see ``Model.action``."""
        if f == "delete":
            return overwrite_action(None)
        return super().action(f, argument, result, known)


def cas_action(argument: Any) -> Action:
    """Return the action of a successful compare-and-set. Failed ones are dropped earlier."""
    if not isinstance(argument, list | tuple) or len(argument) != 2:
        raise BadOperation(f"cas takes [old, new], not {argument!r}")
    old, new = map(hashable_key, argument)
    return Action(lambda state: new if state == old else IMPOSSIBLE)


class TextRegister:
    """A string with ``get``, ``put`` and ``append``, initially empty."""

    name = "kv-append"
    initial = ""
    split_by_key = True
    functions = frozenset({"get", "put", "append"})
    told = frozenset({"get"})

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation; see ``Model.action``."""
        if f == "get":
            if not known:
                return None
            if not isinstance(result, str):
                return IMPOSSIBLE_ACTION
            text: str = result
            read = read_action(text)
            return Action(read.step, Kind.READ, text.startswith)
        if not isinstance(argument, str):
            raise BadOperation(f"{f} takes a string, not {argument!r}")
        if f == "put":
            return overwrite_action(argument)
        return Action(lambda state: state + argument, Kind.BLIND)
