"""The version that a machine runs: its classes, narrowed to what the cluster's schema allows."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos.core.state_machine import CommandFailed
from statemachines.typed.active_schema import SchemaDescription
from statemachines.typed.codec.serializers import Convert
from statemachines.typed.gate import SchemaGate
from statemachines.typed.generation import Generation
from statemachines.typed.requests.base import adapt_result, decode, get_codec
from statemachines.typed.requests.pending_fields import PendingFields


class ActiveVersion:
    """The requests and hooks of one version.

    The copies of a machine share it, so it is replaced and not changed once a machine has it.

    Args:
        number: The version.
        generation: The classes that serve it.
        keeps_set_fields: See ``Rules.keeps_set_fields``.

    Attributes:
        commands: The command classes by wire name. ``queries`` and ``watches`` have the others.
        has_timers: Whether the state's timers fire.
        custom_acl_commands: The commands whose ``needs`` applies.
        gate: Checks commands against the cluster's schema. None without a schema.
        pending_fields: Keeps queries from the fields that are not in force yet. None unless there
            is a schema, and these classes have a migration ahead.
        skipped_migrations: The versions for which this code has a migration, but which took effect
            without one.
    """

    def __init__(self, number: int, generation: Generation, keeps_set_fields: bool) -> None:
        self.number = number
        self.generation = generation
        self.keeps_set_fields = keeps_set_fields
        self.commands, self.queries, self.watches = generation.requests
        self.has_timers = generation.hooks.has_timers
        self.custom_acl_commands: Mapping[str, Any] = generation.hooks.custom_acl_commands
        self.gate: SchemaGate | None = None
        self.pending_fields: PendingFields | None = None
        self.skipped_migrations: list[int] = []

    def narrow(self, active: SchemaDescription | None) -> None:
        """Allow only what a compatible schema does. Without one, no optional hook applies."""
        if active is None:
            self.has_timers = False
            self.custom_acl_commands = {}
            return
        generation, commands = self.generation, active["commands"]
        self.has_timers = active["timers"]
        self.custom_acl_commands = {
            n: c for n, c in self.custom_acl_commands.items() if commands.get(n, {}).get("needs")
        }
        self.gate = SchemaGate(generation, commands, self.keeps_set_fields)
        if max(generation._migrations, default=0) > self.number:
            self.pending_fields = PendingFields(generation.layout.cls, active["state"], self.number)

    def decode_command(self, name: str, fields: Any, is_format_2: bool) -> Any:
        """Create a command from the output of ``parse``, or raise ``CommandFailed``."""
        gate = self.gate
        if gate is not None and not gate.matches_cluster:
            fields = gate.check(name, fields, is_format_2)
        try:
            return decode(name, fields, is_format_2, self.commands, self.keeps_set_fields)
        except CommandFailed:
            if gate is not None:
                gate.check(name, fields, is_format_2)  # its error names the field
            raise

    def result_converter(self, name: str, fields: Any, is_format_2: bool) -> Convert | None:
        """Return what makes a plain result readable for the sender of that command."""
        convert = None
        if is_format_2 and self.gate is not None:
            convert = self.gate.result_default_adders[name]
        elif is_format_2:
            convert = get_codec(self.commands[name], self.keeps_set_fields).add_result_defaults
        if name in self.generation.commands_returning_datetimes:
            return adapt_result(fields, convert)
        return convert
