"""Protection of the mutable constants that a command stores in the state, such as ``EMPTY = []``.

After ``state.carts[user] = EMPTY``, an ``append`` to that cart also changes the constant. The state
keeps only an encoded copy, but the next user's cart would start with the item, until a restart. So
a constant that a call has put into the state gets its content back when the call ends. So does the
default in ``state.carts.get(user, EMPTY)``, and after a failure any constant that the code assigns
to a variable: a command may change those before it stores them.

Any other object is left alone, because the program may change it on purpose.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import is_not
from typing import Any

from paxos.core.config import FEATURE_TYPED_RULES
from statemachines.typed.determinism import ScanResult
from statemachines.typed.encoding import SCALARS
from statemachines.typed.level import level_in_force
from statemachines.typed.names import is_frozen, is_pydantic_model, is_record
from statemachines.typed.records import field_values
from statemachines.typed.sorted_map import SortedMap
from statemachines.typed.stored import identity
from statemachines.typed.table import Table

_CONTAINER_TYPES = (list, deque, set, dict, SortedMap)


class SharedConstants:
    """The mutable objects outside the state that a machine's commands can reach.

    Args:
        scans: The scans of its code.
        flat_fields: The fields of the state whose items are immutable, and need no search.
    """

    def __init__(self, scans: list[ScanResult], flat_fields: list[str]) -> None:
        self._constants = [each for scan in scans for each in scan.constants]
        self._fallbacks = [each for scan in scans for each in scan.fallbacks]
        self._aliased = [each for scan in scans for each in scan.aliased]
        self._flat_fields = flat_fields
        # By identity, each mutable part of a constant, with its content at the first call that may
        # change the state. None before that call.
        self._originals: dict[int, tuple[Any, list[Any]]] | None = None
        # Those of ``_originals`` that a call may have changed, until they are restored.
        self._exposed: dict[int, tuple[Any, list[Any]]] = {}

    def begin(self) -> None:
        """Start a call that may change the state."""
        if self._originals is None:  # not earlier, so that the program can fill them at its start
            parts = _mutable_parts(self._constants)
            self._originals = {identity(each): (each, _content(each)) for each in parts}
        self._restore()

    def end(self, used: dict[str, Any], *, has_failed: bool = False) -> None:
        """End a call, given the fields that it has used, after they were encoded."""
        assert self._originals is not None
        searched = [value for name, value in used.items() if name not in self._flat_fields]
        searched += self._fallbacks + self._aliased if has_failed else self._fallbacks
        for key in map(identity, chain(used.values(), _mutable_parts(searched))):
            if key in self._originals:
                self._exposed[key] = self._originals[key]
        self._restore()

    def _restore(self) -> None:
        # A slot of a lower level must see the changes of the slots before it, as it did then.
        while self._exposed and level_in_force() >= FEATURE_TYPED_RULES:
            value, original = self._exposed.popitem()[1]
            content = _content(value)
            if len(content) != len(original) or any(map(is_not, content, original)):
                _set_content(value, original)


def _mutable_parts(values: Iterable[Any]) -> Iterator[Any]:
    """Yield the mutable objects in values. An invalid value may contain itself."""
    pending = list(values)
    visited: dict[int, None] = {}
    for value in pending:
        kind = type(value)
        if kind in SCALARS or identity(value) in visited:
            continue
        visited[identity(value)] = None
        table = value._values if issubclass(kind, SortedMap) else value
        if issubclass(type(table), Table):
            pending += [dict.get(table, key) for key in table._touched]
        elif issubclass(kind, _CONTAINER_TYPES) or (is_record(kind) and not is_frozen(kind)):
            pending += () if issubclass(kind, set) else _content(value)
            yield value
        elif issubclass(kind, tuple) or is_record(kind):
            pending += _content(value)


def _content(value: Any) -> list[Any]:
    """Return the items of a collection, the keys and values of a mapping, or a record's fields."""
    if isinstance(value, dict | SortedMap):
        return list(chain.from_iterable(value.items()))
    if isinstance(value, list | deque | set | tuple):
        return list(value)
    return [*field_values(value).values(), *getattr(value, "model_fields_set", ())]


def _set_content(value: Any, content: list[Any]) -> None:
    if isinstance(value, dict | SortedMap):
        value.clear()
        for key, item in zip(content[::2], content[1::2], strict=True):
            value[key] = item
    elif isinstance(value, list | deque | set):
        value.clear()
        (value.update if isinstance(value, set) else value.extend)(content)
    else:
        names = field_values(value)
        for name, item in zip(names, content, strict=False):
            object.__setattr__(value, name, item)
        if is_pydantic_model(type(value)):
            value.model_fields_set.intersection_update(content[len(names) :])
