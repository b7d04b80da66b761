"""A check for nondeterminism that the scan cannot see: two trial runs must have the same effect."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from statemachines.typed.state import StateError
from statemachines.typed.store import ObjectStore

_RESULT = "its result"


def check_repeatable(store: ObjectStore, name: str, command: Callable[[Any], bytes]) -> None:
    """Run a command twice without keeping its changes, and raise StateError if they differ."""
    first, second = (_effect(store, command) for _ in range(2))
    for part in {**first, **second}:
        if first.get(part) != second.get(part):
            raise StateError(
                f"{name} is not deterministic: two runs on the same state differ in {part}. Use"
                " at.now, at.uuid() and at.random, and keep all data in fields of the state"
            )


def _effect(store: ObjectStore, command: Callable[[Any], bytes]) -> dict[str, object]:
    try:
        result, changes = store.effect_of(command)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - the real run raises it again
        return {_RESULT: type(error)}
    return {_RESULT: result, **changes}
