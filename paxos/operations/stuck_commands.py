"""The command that keeps a node down, for ``paxos doctor``.

Such a node answers no request, so the evidence comes from its data directory.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from paxos.core.ids import NodeId, Slot
from paxos.logging.flight_recorder import read_events
from paxos.operations.diagnostics import Diagnostic
from paxos.operations.preflight import PreflightResult
from paxos.replay.history import read_history
from paxos.replay.unfinished import describe_unfinished, last_finished_slot
from paxos.runtime.user_code.watchdog import (
    COMMAND_REMEDY,
    HANG_EVENT,
    OUT_OF_MEMORY_EVENT,
    RETURN_EVENT,
)
from paxos.storage.base import StorageError


def check_commands(node: NodeId, directory: Path) -> Iterator[PreflightResult]:
    """Say how far a node has applied its log, and what has stopped it. The node may be running."""
    subject = f"log of node {node}"
    finished, unfinished, summary = None, "", ""
    try:
        history = read_history(directory)
    except (StorageError, OSError) as error:  # for example, a hung node locks its SQLite file
        summary = f"progress unknown: {error}"
    else:
        if history.record.run is not None:
            finished = last_finished_slot(history.record, history.latest)
            unfinished = describe_unfinished(history.entries, history.record, finished)
            summary = f"finished through slot {finished}"
    try:
        report = _find_open_report(read_events(directory), finished)
    except FileNotFoundError:  # the node has logged nothing since a purge, or has never run
        report = None
    except OSError as error:
        report, summary = None, f"{summary}; its events cannot be read: {error.strerror}"
    if report is not None:
        text = report["problem"] + (f", at {report['line']}" if "line" in report else "")
        text += f"; the command is {report['command']}" if "command" in report else ""
        problem = Diagnostic(text, report["remedy"])
        yield PreflightResult(subject, summary or "progress unknown", (problem,))
    elif unfinished:
        problem = Diagnostic(
            f"logged, but not finished: {unfinished}",
            "That is normal after a stop. But if nodes hang or are killed after every start,"
            f" suspect the first of these. {COMMAND_REMEDY}",
        )
        yield PreflightResult(subject, summary, (problem,))
    elif summary:
        yield PreflightResult(subject, summary)


def _find_open_report(events: list[dict[str, Any]], finished: Slot | None) -> dict[str, Any] | None:
    """Return the watchdog's last report, unless the node has got past that call."""
    report = None
    for event in events:
        if event["event"] in (HANG_EVENT, OUT_OF_MEMORY_EVENT) and "problem" in event:
            report = event
        elif event["event"] == RETURN_EVENT:
            report = None
        elif event["event"] == "ready" and report is not None:
            # A start alone proves nothing: a node applies its last slots only after an election.
            is_past = finished is None or finished >= report.get("slot", 0)
            report = None if is_past else report
    return report
