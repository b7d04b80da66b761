"""Decoding of commands under the schema in force, which may differ from this node's classes.

Every replica must accept the same commands, so the schema decides, and not the local code.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos.core.errors import CommandUnreadable
from statemachines.typed.arms import Schema
from statemachines.typed.compatibility import conflict, intersect
from statemachines.typed.defaults import adder, resolver
from statemachines.typed.encoding import Mismatch
from statemachines.typed.generation import Generation
from statemachines.typed.requests import check_fields, unknown_name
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
        commands: The member ``commands`` of the schema in force.

    Attributes:
        is_open: Whether the classes decode exactly what the cluster accepts. This is the usual
            case, in which ``check`` need not be called.
        disabled: The commands and fields that the classes have and the cluster does not accept.
        add_result_defaults: For each command, adds the schema's defaults to a result. The classes
            may have more fields, for a later version, and every replica must send the same bytes.
    """

    def __init__(self, generation: Generation, commands: Mapping[str, Any]) -> None:
        own = generation.commands
        accepted: dict[str, Schema] = {name: each["fields"] for name, each in commands.items()}
        self.add_result_defaults = {name: adder(each["result"]) for name, each in commands.items()}
        self._resolvers = {name: resolver(schema) for name, schema in accepted.items()}
        self._accepted = {name: validator(schema) for name, schema in accepted.items()}
        self._own = {name: validator(schema) for name, schema in own.items()}
        self.disabled = [
            each for name in own for each in _disabled(name, own[name], accepted.get(name))
        ]
        self.is_open = not self.disabled and all(
            name in own and not conflict(schema, own[name], name)
            for name, schema in accepted.items()
        )

    def check(self, name: str, fields: Any, is_exact: bool) -> Any:
        """Check that the cluster accepts a command, and that this node's classes can decode it.

        The arguments are the output of ``requests.parse``.

        Returns:
            The fields that differ from their defaults in the schema.

        Raises:
            CommandFailed: The cluster does not accept it.
            CommandUnreadable: The cluster accepts it, but the classes cannot decode it.
        """
        if name not in self._accepted:
            raise unknown_name(is_exact)
        resolved = self._resolvers[name](fields)
        check_fields(self._accepted[name], name, resolved if is_exact else fields)
        try:
            self._own[name](resolved, name)
        except KeyError:
            raise _missing(f"there is no command named {name!r}") from None
        except Mismatch as mismatch:
            raise _missing(str(mismatch)) from None
        return resolved


def _missing(why: str) -> CommandUnreadable:
    return CommandUnreadable(f"the cluster applied a command there, but {why}. {_RETIRE}")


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
