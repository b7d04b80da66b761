"""Exit statuses shared by all commands."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum

from jepsen_like.verdict import Verdict


class ExitCode(IntEnum):
    """The exit status of a command."""

    PASSED = 0
    """All checks passed."""
    VIOLATION = 1
    """A violation was found."""
    INCONCLUSIVE = 2
    """No violation was found, but the result is inconclusive."""
    BAD_INPUT = 3
    """The input is invalid or the harness itself failed, so there is no verdict."""


EXIT_CODE_BY_VERDICT: dict[Verdict, ExitCode] = {
    "yes": ExitCode.PASSED,
    "no": ExitCode.VIOLATION,
    "unknown": ExitCode.INCONCLUSIVE,
}


def format_verdict(violations: int, subject: str, gaps: Sequence[str]) -> str:
    """Return the start of a sweep's last line. ``subject`` is what a seed can violate."""
    if violations:
        return f"{violations} seeds violate {subject}"
    return "unknown, because coverage is insufficient" if gaps else "no violation"
