"""Exit statuses, and the exception that carries them.

Every failure that a user can cause or fix is raised as a ``CommandError``, with a message that
names the cause and a hint that gives the fix. Any other exception is a bug and prints a traceback.
"""

from __future__ import annotations

from enum import IntEnum
from typing import IO, Any

import click

from paxos.cli.output import warn


class Exit(IntEnum):
    """Exit statuses, the same for every command."""

    DONE = 0
    """Success."""
    REFUSED = 1
    """The request was refused, a condition was false, or the key is absent. Nothing changed."""
    USAGE = 2
    """Invalid usage or input, such as a bad option, file, port or data directory."""
    UNKNOWN = 3
    """The outcome is unknown. Check whether the change took effect before retrying."""
    UNREACHABLE = 4
    """No replica responded, there is no quorum, or the connection was denied."""
    CORRUPT = 5
    """Data on disk is corrupt."""
    OUTPUT_FAILED = 6
    """The command succeeded, but its result could not be written to standard output."""
    DIVERGED = 7
    """Divergence: replicas that applied the same commands have different states."""


EXIT_INTERRUPTED = 130
"""The conventional exit status after Ctrl-C (128 + SIGINT)."""


class CommandError(click.ClickException):
    """An error that ends a command with a message on standard error and an exit status.

    Args:
        exit_status: The process's exit status.
        message: One sentence that names the cause.
        hint: The suggested fix, printed on a separate line.
        more_hints: Further lines.
    """

    def __init__(self, exit_status: Exit, message: str, hint: str = "", *more_hints: str) -> None:
        super().__init__(message)
        # click reads this from the instance, but annotates it as a class variable.
        self.exit_code = exit_status  # type: ignore[misc]
        self.hint, self._more_hints = hint, more_hints

    def show(self, file: IO[Any] | None = None) -> None:
        """Print the message, and the hint below it."""
        warn(self.message, "", self.hint, *self._more_hints)
