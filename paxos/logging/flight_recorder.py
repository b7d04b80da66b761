"""The flight recorder: a node's latest events, in two files of bounded size beside its log.

It takes what the node logs, as one JSON object on a line, also where nobody keeps the logs.
``paxos replay`` runs an incident again from the files of all nodes. Losing it harms nothing: it is
written without a sync, and never holds the node up for long.
"""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

EVENTS_NAME = "events.jsonl"
BEFORE_NAME = "events.before.jsonl"

FILE_BYTES_MAX = 512 * 1024
"""Some 4,000 events. Then the file takes the place of the one before."""

STANDING = ("began", "leader changed")
"""Each file begins with the latest of these: without them, later events cannot be understood."""


class FlightRecorder:
    """Writes events down until it is closed.

    Args:
        directory: The node's data directory.
        bytes_max: Size of one file.
    """

    def __init__(self, directory: Path, bytes_max: int = FILE_BYTES_MAX) -> None:
        self._path = directory / EVENTS_NAME
        self._before = directory / BEFORE_NAME
        self._bytes_max = bytes_max
        self._lost = 0
        self._standing: dict[str, str] = {}

    def note(self, event: str, **fields: object) -> None:
        """Write an event down. What cannot be written is counted, and told once it can."""
        lost = {"lost": self._lost} if self._lost else {}
        line = json.dumps({"at": time.time(), "event": event, **fields, **lost}, default=str)
        try:
            # Opened each time: events are rare, and a file that was deleted comes back.
            with self._path.open("ab") as file:
                if not file.tell():
                    file.writelines(f"{each}\n".encode() for each in self._standing.values())
                file.write(line.encode() + b"\n")
                is_full = file.tell() >= self._bytes_max
            if is_full:
                self._path.replace(self._before)
            self._lost = 0
        except OSError:  # a full disk
            self._lost += 1
        if event in STANDING:
            self._standing[event] = line


def read_events(directory: Path) -> list[dict[str, Any]]:
    """Return the events of a data directory, the oldest first.

    A line that was cut off by a crash is left out.

    Raises:
        OSError: There are none, or they cannot be read.
    """
    before, latest = directory / BEFORE_NAME, directory / EVENTS_NAME
    texts = [path.read_text("utf-8", "replace") for path in (before, latest) if path.exists()]
    if not texts:
        raise FileNotFoundError(f"{directory}: no events are kept there")
    lines = dict.fromkeys(line for text in texts for line in text.splitlines())  # some stand twice
    return [event for line in lines if (event := _event(line))]


def _event(line: str) -> dict[str, Any] | None:
    try:
        event = json.loads(line)
    except ValueError:
        return None
    return event if isinstance(event, dict) and {"at", "event"} <= event.keys() else None
