"""Models of collections: an append-only list, a grow-only set and a FIFO queue."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

from jepsen_like.checkers.models import (
    IMPOSSIBLE,
    IMPOSSIBLE_ACTION,
    Action,
    BadOperation,
    Kind,
    read_action,
)
from jepsen_like.checkers.values import hashable_key


class InternedList:
    """An immutable, interned linked list.

    Each list shares its prefix, so appending takes constant memory. Lists built from the same empty
    ``InternedList`` are interned, so equal lists are the same object.
    """

    __slots__ = ("_children", "_prefix", "length")

    def __init__(self, prefix: InternedList | None = None) -> None:
        self._prefix = prefix
        self._children: dict[Hashable, InternedList] = {}
        self.length: int = 0 if prefix is None else prefix.length + 1

    def with_element(self, element: Hashable) -> InternedList:
        """Return this list with ``element`` appended."""
        child = self._children.get(element)
        if child is None:
            child = self._children[element] = InternedList(self)
        return child

    def is_prefix_of(self, other: InternedList) -> bool:
        """Return whether this list is a prefix of ``other``, or equal to it."""
        while other.length > self.length and other._prefix is not None:
            other = other._prefix
        return other is self


class AppendList:
    """An append-only list, initially empty. A read returns the whole list."""

    name = "append"
    split_by_key = True
    functions = frozenset({"append", "read"})
    told = frozenset({"read"})

    def __init__(self) -> None:
        self.initial = InternedList()

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation; see ``Model.action``."""
        if f == "append":
            element = hashable_key(argument)
            return Action(lambda state: state.with_element(element), Kind.BLIND)
        if not known:
            return None
        if not isinstance(result, list | tuple):
            return IMPOSSIBLE_ACTION
        seen = self.initial
        for each in result:
            seen = seen.with_element(hashable_key(each))
        return Action(read_action(seen).step, Kind.READ, lambda state: state.is_prefix_of(seen))


class GrowOnlySet:
    """A grow-only set, initially empty. A read returns all elements, as a list in any order."""

    name = "set"
    initial: frozenset[Hashable] = frozenset()
    split_by_key = True
    functions = frozenset({"add", "read"})
    told = frozenset({"read"})

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation. A read that contains duplicates is impossible."""
        if f == "add":
            added = frozenset({hashable_key(argument)})
            return Action(lambda state: state | added, Kind.BLIND)
        if not known:
            return None
        if not isinstance(result, list | tuple):
            return IMPOSSIBLE_ACTION
        seen = frozenset(map(hashable_key, result))
        if len(seen) < len(result):
            return IMPOSSIBLE_ACTION
        return Action(read_action(seen).step, Kind.READ, seen.issuperset)


class Queue:
    """A FIFO queue, initially empty."""

    name = "queue"
    initial: tuple[Hashable, ...] = ()
    split_by_key = True
    functions = frozenset({"enqueue", "dequeue"})
    told = frozenset({"dequeue"})

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation; see ``Model.action``."""
        if f == "enqueue":
            if argument is None:
                raise BadOperation(
                    "null cannot be enqueued: dequeue returns null for an empty queue"
                )
            last = (hashable_key(argument),)
            return Action(lambda state: state + last, Kind.BLIND)
        if not known:
            return Action(lambda state: state[1:] if state else IMPOSSIBLE)
        if result is None:
            return read_action(())
        first = hashable_key(result)
        return Action(lambda state: state[1:] if state and state[0] == first else IMPOSSIBLE)
