"""Commands and results in the form in which the replay check shows them."""

from __future__ import annotations

import codecs
from contextlib import suppress
from typing import Any

from paxos.core.messages import Result
from paxos.core.serving.results import REJECTED_PLACEHOLDER
from paxos.core.state_machine import CRASH_PREFIX, CommandFailed, StateMachine, request_name
from paxos.error_texts import decode_request_error
from paxos.errors import CommandCrashed
from paxos.logging.format_bytes import format_bytes, format_differing_bytes
from paxos.replay.record import VERBATIM_BYTES_MAX
from statemachines import typed
from statemachines.typed.interface import (
    KEYED_COMMAND,
    SENT_COMMAND,
    KeyedCommand,
    SentCommand,
    command_classes,
    decode_request,
    decode_request_result,
    parse,
)

OUTPUT_CHARS_MAX = 400
"""The maximum length of a decoded command or result, in characters."""

_utf8_decoder = codecs.getincrementaldecoder("utf-8")


def describe_command(machine: StateMachine, command: bytes) -> str:
    """Return a command as, for example, ``Reserve(sku='a', count=1)``."""
    # Decoding runs the application's code, whose failure must not hide the difference.
    with suppress(Exception):
        if isinstance(machine, typed.Machine):
            return _short_repr(decode_command(machine, command))
    return format_bytes(command)


def describe_results(
    machine: StateMachine, command: bytes, recorded: bytes, result: Result
) -> tuple[str, str]:
    """Return the recorded and the new result of a command."""
    prefix = recorded[:VERBATIM_BYTES_MAX]
    before, now = format_differing_bytes(prefix, result.data)
    if recorded == REJECTED_PLACEHOLDER:
        before = "CommandFailed"
    elif recorded.startswith(CRASH_PREFIX.encode()):
        before = _describe_failure(prefix)
    elif prefix != recorded:
        before = f"a long result that starts with {format_bytes(prefix)}"
    else:
        before = _describe_result(machine, command, recorded) or before
    now = (
        _describe_failure(result.data)
        if result.status
        else _describe_result(machine, command, result.data) or now
    )
    return (before, now) if before != now else format_differing_bytes(recorded, result.data)


def is_printable_text(recorded: bytes) -> bool:
    """Whether a recorded result is printable text."""
    try:
        text = _utf8_decoder().decode(recorded[:VERBATIM_BYTES_MAX])
    except UnicodeDecodeError:
        return False
    return "".join(text.split()).isprintable()


def _describe_failure(data: bytes) -> str:
    text = data.decode(errors="backslashreplace")
    if isinstance(error := decode_request_error(text), CommandCrashed):
        return f"an unhandled {error.reason}"
    return f"CommandFailed({_short_repr(text)})"


def decode_command(machine: typed.Machine[Any], command: bytes) -> Any:
    """Decode a logged command, without its idempotency key or its place in an edge's queue."""
    return decode_request(unwrap_command(command), command_classes(machine))


def unwrap_command(command: bytes) -> bytes:
    """Remove the idempotency key or the place in an edge's queue. Other bytes stay as they are."""
    name = request_name(command)
    with suppress(CommandFailed):  # a malformed wrapper is shown as it is
        if name == KEYED_COMMAND.encode():
            return KeyedCommand.parse(parse(command)[1]).command
        if name == SENT_COMMAND.encode():
            sent = SentCommand.parse(parse(command)[1]).command
            return sent if isinstance(sent, bytes) else command
    return command


def idempotency_key(command: bytes) -> str | None:
    """Return the key of a logged typed command, if it has one."""
    kind, fields, _ = parse(command)
    return KeyedCommand.parse(fields).key if kind == KEYED_COMMAND else None


def _describe_result(machine: StateMachine, command: bytes, data: bytes) -> str:
    with suppress(Exception):
        if isinstance(machine, typed.Machine):
            return _short_repr(decode_request_result(decode_command(machine, command), data))
    return ""


def _short_repr(value: object) -> str:
    text = repr(value)
    return text if len(text) <= OUTPUT_CHARS_MAX else f"{text[: OUTPUT_CHARS_MAX - 3]}..."
