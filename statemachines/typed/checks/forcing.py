"""The check whether code has a way around ``frozen=True``, such as ``object.__setattr__``.

It extends the list of what ``sharing`` allows, so anything unknown counts as such a way. A wrong
"yes" only costs time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dis import Instruction
from types import FunctionType, WrapperDescriptorType
from typing import Any

from statemachines.typed.checks.code_walk import CONSTRUCTORS
from statemachines.typed.checks.sharing import SharingWalk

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

    def _read_instruction(
        self,
        function: FunctionType,
        closure: dict[str, Any],
        instructions: list[Instruction],
        at: int,
    ) -> Iterator[tuple[str, list[Any] | None]]:
        name = instructions[at].argval
        is_special = type(name) is str and (name.endswith("__") or name in CONSTRUCTORS)
        if is_special and not _is_harmless(function, name, instructions[at + 1 : at + 4]):
            raise _MayForce
        return super()._read_instruction(function, closure, instructions, at)


def _is_harmless(function: FunctionType, name: str, following: list[Instruction]) -> bool:
    """Whether a special name is in a method that ``dataclass`` wrote, or initializes ``self``."""
    if name in _HARMLESS_NAMES or function.__code__.co_qualname.startswith("__create_fn__"):
        return True
    if name != "__setattr__" or function.__name__ not in CONSTRUCTORS:
        return False
    target, field, *_ = (each for each in following if each.opname != "PUSH_NULL")
    return target.argval == "self" and field.opname == "LOAD_CONST"
