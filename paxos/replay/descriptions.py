"""Commands and results in the form in which the replay check shows them."""

from __future__ import annotations

import codecs
from contextlib import suppress
from typing import Any

from paxos.core.messages import Result
from paxos.core.results import REJECTED
from paxos.core.state_machine import CRASHED, StateMachine
from paxos.logging.format_bytes import format_bytes, format_pair
from paxos.replay.record import VERBATIM_BYTES_MAX
from statemachines import typed
from statemachines.typed.requests import request_of, result_of

SHOWN_MAX = 400
"""The maximum length of a decoded command or result, in characters."""

_as_utf_8 = codecs.getincrementaldecoder("utf-8")


def describe_command(machine: StateMachine, command: bytes) -> str:
    """Return a command as, for example, ``Reserve(sku='a', count=1)``."""
    # Decoding runs the application's code, whose failure must not hide the difference.
    with suppress(Exception):
        if isinstance(machine, typed.Machine):
            return _short(_decode(machine, command))
    return format_bytes(command)


def describe_results(
    machine: StateMachine, command: bytes, recorded: bytes, result: Result
) -> tuple[str, str]:
    """Return the recorded and the new result of a command."""
    kept = recorded[:VERBATIM_BYTES_MAX]
    before, now = format_pair(kept, result.data)
    if recorded == REJECTED:
        before = "CommandFailed"
    elif recorded.startswith(CRASHED.encode()):
        before = _failure(kept)
    elif kept != recorded:
        before = f"a long result that starts with {format_bytes(kept)}"
    else:
        before = _decoded(machine, command, recorded) or before
    now = _failure(result.data) if result.status else _decoded(machine, command, result.data) or now
    return (before, now) if before != now else format_pair(recorded, result.data)


def could_be_error_text(recorded: bytes) -> bool:
    """Whether a recorded result is printable text."""
    try:
        text = _as_utf_8().decode(recorded[:VERBATIM_BYTES_MAX])
    except UnicodeDecodeError:
        return False
    return "".join(text.split()).isprintable()


def _failure(data: bytes) -> str:
    text = data.decode(errors="backslashreplace")
    if text.startswith(CRASHED):
        return f"an unhandled {text.removeprefix(CRASHED)}"
    return f"CommandFailed({_short(text)})"


def _decode(machine: typed.Machine[Any], command: bytes) -> Any:
    return request_of(command, machine._commands)


def _decoded(machine: StateMachine, command: bytes, data: bytes) -> str:
    with suppress(Exception):
        if isinstance(machine, typed.Machine):
            return _short(result_of(_decode(machine, command), data))
    return ""


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= SHOWN_MAX else f"{text[: SHOWN_MAX - 3]}..."
