"""Decoding of commands under the schema in force, which may differ from this node's classes.

Every replica must accept the same commands, so the schema decides, and not the local code.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos.core.errors import MachineIncompatible
from paxos.core.state_machine import CommandFailed
from statemachines.typed.arms import Schema
from statemachines.typed.compatibility import conflict, intersect
from statemachines.typed.encoding import ITEMS_MAX, Mismatch, from_bytes
from statemachines.typed.generation import Generation
from statemachines.typed.requests import NOT_KNOWN
from statemachines.typed.validation import validator

_RETIRE = (
    "To rename a class or field, keep its wire name with name=. To remove one, stop using it, and"
    " run `paxos snapshot` on every node with the previous code first. If you are rolling back,"
    " deploy the newer code again"
)


class Gate:
    """Validates commands against the schema in force.

    Args:
        generation: This node's classes for the version in force.
        accepted: The schema of each command that the cluster accepts.

    Attributes:
        is_open: Whether the classes decode exactly what the cluster accepts. This is the usual
            case, in which ``check`` need not be called.
        disabled: The commands and fields that the classes have and the cluster does not accept.
    """

    def __init__(self, generation: Generation, accepted: Mapping[str, Schema]) -> None:
        own = generation.commands
        self._accepted = {name: validator(schema) for name, schema in accepted.items()}
        self._own = {name: validator(schema) for name, schema in own.items()}
        self.disabled = [
            each for name in own for each in _disabled(name, own[name], accepted.get(name))
        ]
        self.is_open = not self.disabled and all(
            name in own and not conflict(schema, own[name], name)
            for name, schema in accepted.items()
        )

    def check(self, command: bytes) -> None:
        """Check that the cluster accepts a command, and that this node's classes can decode it.

        Raises:
            CommandFailed: The cluster does not accept it.
            MachineIncompatible: The cluster accepts it, but the classes cannot decode it.
        """
        try:
            name, fields = from_bytes(command, ITEMS_MAX)
            accepted = self._accepted[name]
        except (KeyError, TypeError, ValueError):
            raise CommandFailed(NOT_KNOWN) from None
        try:
            accepted(fields, name)
        except Mismatch as mismatch:
            raise CommandFailed(f"{NOT_KNOWN}: {mismatch}") from None
        try:
            self._own[name](fields, name)
        except KeyError:
            raise _missing(f"there is no command named {name!r}") from None
        except Mismatch as mismatch:
            raise _missing(str(mismatch)) from None


def _missing(why: str) -> MachineIncompatible:
    return MachineIncompatible(f"the cluster applied a command there, but {why}. {_RETIRE}")


def _disabled(name: str, own: Any, accepted: Any) -> list[str]:
    if accepted is None:
        return [name]
    if not conflict(own, accepted, name):
        return []
    fields = accepted["fields"]
    found = [
        f"{name}.{field}"
        for field, (schema, _) in own["fields"].items()
        if field not in fields or intersect(schema, schema) != fields[field][0]
    ]
    return found or [name]
