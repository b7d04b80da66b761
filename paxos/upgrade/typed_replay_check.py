"""The check of typed commands that were logged before their machine had a schema."""

from __future__ import annotations

from typing import Any

from paxos.core.state_machine import CommandFailed
from statemachines.typed.codec.validation import defaults_used
from statemachines.typed.machine import Machine
from statemachines.typed.requests.base import parse
from statemachines.typed.values.encoding import Mismatch


def find_replay_error(
    machine: Machine[Any], command: bytes, previous: dict[str, Any] | None
) -> str:
    """Return why a logged command would replay differently, or ``""`` if it would not.

    Args:
        machine: The machine that would replay it.
        command: The encoded command from the log.
        previous: The ``command_schema`` of the code that previously ran on this node. If it is
            None, every well-formed request other than a query is assumed to have been applied.
    """
    generation = machine._generations[0]
    try:
        name, fields, is_format_2 = parse(command)
        if is_format_2 or type(fields) is not dict:  # format 2 fails below feature level 8
            return ""
        old_defaults = {} if previous is None else defaults_used(previous[name], fields, name)
    except CommandFailed, KeyError, TypeError, ValueError:
        return ""  # the previous code rejected it too
    if name not in generation.commands:
        is_query = previous is None and name in generation.requests.queries
        return "" if is_query else f"there is no command named {name!r}"
    try:
        new_defaults = defaults_used(generation.commands[name], fields, name)
    except Mismatch as mismatch:
        return str(mismatch)
    changed_paths = [
        path for path, default in old_defaults.items() if new_defaults.get(path, default) != default
    ]
    return f"the default of {changed_paths[0]} has changed" if changed_paths else ""
