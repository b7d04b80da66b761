"""Reporting of a write's outcome, as text or JSON, and its exit status.

Defines the values of the ``outcome`` field. A write that completes without effect, for example
because its condition was false, exits with status 1.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Literal

from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line, warn
from paxos.errors import OutcomeUnknown
from statemachines.edge_config.format import PENDING_REVISION_BASE

Outcome = Literal["done", "condition_false", "absent", "refused", "unknown", "unreachable"]
"""The values of the ``outcome`` field in ``--json`` output."""

_FAILURE_OUTCOMES: dict[int, Outcome] = {
    Exit.REFUSED: "refused",
    Exit.UNKNOWN: "unknown",
    Exit.UNREACHABLE: "unreachable",
}


@contextmanager
def report_write_errors(target: Target, **extra: Any) -> Iterator[None]:
    """With ``--json``, print a failed write as a JSON object before re-raising its error.

    Args:
        target: Indicates whether ``--json`` was given.
        **extra: Extra fields for the object, such as the ID of the affected task.
    """
    try:
        yield
    except CommandError as error:
        if target.json and error.exit_code in _FAILURE_OUTCOMES:
            outcome = _FAILURE_OUTCOMES[error.exit_code]
            fields = {"outcome": outcome, "revision": None, "slot": None, "reason": error.message}
            if isinstance(error.__cause__, OutcomeUnknown) and error.__cause__.request:
                fields["request"] = error.__cause__.request
            print_json(fields | extra)
        raise


def report_change(
    target: Target, outcome: Outcome, revision: int, slot: int, text: str, **extra: Any
) -> None:
    """Print a write's outcome, and exit with status 1 unless it is "done"."""
    is_pending = revision >= PENDING_REVISION_BASE  # a pending write at an edge, not uploaded yet
    if target.json:
        extra |= {"waiting": True} if is_pending else {}
        print_json({"outcome": outcome, "revision": revision, "slot": slot} | extra)
    elif outcome == "done" and is_pending:
        print_line(f"{text} (waits for the cluster)")
    elif outcome == "done":
        print_line(f"{text} (revision {revision})")
    else:
        warn(text)
    if outcome != "done":
        sys.exit(Exit.REFUSED)
