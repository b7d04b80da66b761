"""Decoding of commands under the schema in force, which may differ from this node's classes.

Every replica must accept the same commands, so the schema decides, and not the local code.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos.core.errors import CommandUnreadable
from paxos.core.state_machine import CommandFailed
from statemachines.typed.codec.arms import Schema, kinds_in, schema_content, unfold
from statemachines.typed.codec.compatibility import find_conflict
from statemachines.typed.codec.defaults import make_default_adder, make_default_resolver
from statemachines.typed.codec.validation import validator
from statemachines.typed.generation import Generation
from statemachines.typed.requests.base import check_fields, parse, unknown_request_error
from statemachines.typed.requests.idempotency import digest_fields
from statemachines.typed.values.encoding import Mismatch

_REMOVAL_HINT = (
    "To rename a class or field, keep its wire name with name=. To remove one, stop using it, and"
    " run `paxos snapshot` on every node with the previous code first. If you are rolling back,"
    " deploy the newer code again"
)


class SchemaGate:
    """Validates commands against the schema in force.

    Args:
        generation: This node's classes for the version in force.
        commands: The member ``commands`` of the schema in force.
        keep_set_fields: Whether pydantic models keep their set fields.

    Attributes:
        matches_cluster: Whether the classes decode exactly what the cluster accepts. This is the
            usual case, in which ``check`` need not be called.
        disabled_paths: The commands and fields that the classes have and the cluster does not
            accept.
        result_default_adders: For each command, adds the schema's defaults to a result. The classes
            may have more fields, for a later version, and every replica must send the same bytes.
    """

    def __init__(
        self, generation: Generation, commands: Mapping[str, Any], keep_set_fields: bool
    ) -> None:
        local = generation.commands
        cluster_schemas: dict[str, Schema] = {
            name: each["fields"] for name, each in commands.items()
        }
        self.result_default_adders = {
            name: make_default_adder(each["result"]) for name, each in commands.items()
        }
        self._default_resolvers = {
            name: make_default_resolver(schema, keep_set_fields)
            for name, schema in cluster_schemas.items()
        }
        self._cluster_validators = {
            name: validator(schema) for name, schema in cluster_schemas.items()
        }
        self._local_validators = {name: validator(schema) for name, schema in local.items()}
        self._commands_with_records = {
            name: None
            for name, schema in cluster_schemas.items()
            if [*kinds_in(unfold(schema))].count("fields") > 1
        }
        self.disabled_paths = [
            each
            for name in local
            for each in _find_disabled_paths(name, local[name], cluster_schemas.get(name))
        ]
        self.matches_cluster = not self.disabled_paths and all(
            name in local and not find_conflict(schema, local[name], name)
            for name, schema in cluster_schemas.items()
        )

    def digest_for_key(self, command: bytes) -> bytes:
        """Return ``digest_fields`` of a command with nested records, and ``b""`` for any other."""
        if not self._commands_with_records:
            return b""
        try:
            name, fields, _ = parse(command)
        except CommandFailed:
            return b""
        if name not in self._commands_with_records:
            return b""
        return digest_fields(name, self._default_resolvers[name](fields))

    def check(self, name: str, fields: Any, is_format_2: bool) -> Any:
        """Check that the cluster accepts a command, and that this node's classes can decode it.

        The arguments are the output of ``parse``.

        Returns:
            The fields that differ from their defaults in the schema.

        Raises:
            CommandFailed: The cluster does not accept it.
            CommandUnreadable: The cluster accepts it, but the classes cannot decode it.
        """
        if name not in self._cluster_validators:
            raise unknown_request_error(is_format_2)
        resolved_fields = self._default_resolvers[name](fields)
        check_fields(
            self._cluster_validators[name], name, resolved_fields if is_format_2 else fields
        )
        try:
            self._local_validators[name](resolved_fields, name)
        except KeyError:
            raise _unreadable_error(f"there is no command named {name!r}") from None
        except Mismatch as mismatch:
            raise _unreadable_error(str(mismatch)) from None
        return resolved_fields


def _unreadable_error(reason: str) -> CommandUnreadable:
    return CommandUnreadable(f"the cluster applied a command there, but {reason}. {_REMOVAL_HINT}")


def _find_disabled_paths(name: str, local: Any, cluster_schema: Any) -> list[str]:
    if cluster_schema is None:
        return [name]
    if not find_conflict(local, cluster_schema, name):
        return []
    fields = schema_content(unfold(cluster_schema))
    paths = [
        f"{name}.{field}"
        for field, (schema, _) in schema_content(unfold(local)).items()
        if field not in fields or find_conflict(schema, fields[field][0], "")
    ]
    return paths or [name]
