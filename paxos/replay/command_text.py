"""The names and texts of commands for a node's logs, which run none of the application's code.

Only a command in the format of typed machines loads them. A node that runs any state machine of
the application has loaded them at its start.
"""

from __future__ import annotations

from paxos.core.state_machine import request_name
from paxos.logging.format_bytes import format_bytes


def format_command(command: bytes) -> str:
    """Return a command with its arguments, truncated and without secrets."""
    if not request_name(command):
        return format_bytes(command)
    from paxos.replay.descriptions import unwrap_command
    from statemachines.typed.interface import DEFAULT_VALUE_MARKER

    return format_bytes(unwrap_command(command)).replace(f"{DEFAULT_VALUE_MARKER!r}: None, ", "", 1)


def command_name(command: bytes) -> str:
    """Return the wire name of a typed command, or ""."""
    if not request_name(command):
        return ""
    from paxos.replay.descriptions import unwrap_command

    return request_name(unwrap_command(command)).decode(errors="replace")
