"""Unexpected exceptions in the user's state machine: their tracebacks and warning class."""

from __future__ import annotations

import traceback
from typing import NamedTuple

_LIBRARY_PREFIXES = ("jepsen_like.harness.", "paxos.", "statemachines.typed")


class StateMachineCrashWarning(UserWarning):
    """A state machine raised an exception other than ``CommandFailed`` during a cluster test."""


class Crash(NamedTuple):
    """An unexpected exception.

    Attributes:
        text: What raised it, for example the command.
        traceback: The formatted traceback.
        file: The source file that raised it.
        line: The line number in that file.
    """

    text: str
    traceback: str
    file: str
    line: int


def describe_crash(text: str, error: BaseException) -> Crash:
    """Describe an exception. The traceback starts at the first frame of the user's code."""
    first = error.__traceback__
    while first is not None and first.tb_frame.f_globals.get("__name__", "").startswith(
        _LIBRARY_PREFIXES
    ):
        first = first.tb_next
    lines = traceback.format_exception(type(error), error, first)
    last = traceback.extract_tb(error.__traceback__)[-1]
    return Crash(text, "".join(lines).rstrip(), last.filename, last.lineno or 0)
