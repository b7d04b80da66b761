"""Recognition of the requests that every typed machine has. Their names start with a zero byte."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from paxos.core.state_machine import CommandFailed
from statemachines.typed.requests.base import NOT_KNOWN, parse
from statemachines.typed.requests.idempotency import KEYED_COMMAND, KeyedCommand
from statemachines.typed.requests.key_table import KEY_QUOTA
from statemachines.typed.requests.marks import SENT_ACKNOWLEDGMENT, SENT_COMMAND, SentCommand
from statemachines.typed.requests.outbox import OUTBOX_ASSIGNMENT, OUTBOX_REMOVAL

BUILT_IN_COMMANDS: tuple[str, ...] = (
    KEYED_COMMAND,
    OUTBOX_ASSIGNMENT,
    OUTBOX_REMOVAL,
    KEY_QUOTA,
    SENT_COMMAND,
    SENT_ACKNOWLEDGMENT,
)


def is_named(data: bytes, name: str) -> bool:
    """Return whether a request is one of the built-in ones, without decoding any other."""
    return name.encode() in data[:32] and parse_if_known(data, (name,)) is not None


def parse_if_known(data: bytes, names: Collection[str]) -> tuple[str, Any, bool] | None:
    """Return the output of ``parse`` if the data is a request with one of these names."""
    try:
        parsed = parse(data) if names else None
    except CommandFailed:
        return None
    return parsed if parsed is not None and parsed[0] in names else None


def parse_keyed(fields: Any) -> KeyedCommand:
    """Return a command with an idempotency key, or raise ``CommandFailed``."""
    keyed = KeyedCommand.parse(fields)
    if _is_built_in(keyed.command):
        raise CommandFailed(NOT_KNOWN)  # its permissions would not be checked
    return keyed


def parse_sent(fields: Any) -> SentCommand:
    """Return a command that an edge has uploaded, or raise ``CommandFailed``."""
    sent = SentCommand.parse(fields)
    if isinstance(sent.command, bytes) and _is_built_in(sent.command):
        raise CommandFailed(NOT_KNOWN)
    return sent


def _is_built_in(command: bytes) -> bool:
    return b"\0" in command[:32] and any(is_named(command, name) for name in BUILT_IN_COMMANDS)
