"""The flight recorder: a node's recent log events, in two rotating files in its data directory.

Events are written as JSON Lines, whether or not the regular log is kept. ``paxos incident`` uses
the files of all nodes to reproduce an incident. Recording is best effort: it does not fsync, and
losing the files does not affect the node.
"""

from __future__ import annotations

import json
import os
import time
from functools import partial
from pathlib import Path
from typing import Any

from paxos.support.directory_pin import DirectoryPin

EVENTS_FILE_NAME = "events.jsonl"
ROTATED_FILE_NAME = "events.before.jsonl"

FILE_BYTES_MAX = 512 * 1024
"""Size at which the file is rotated, replacing the previous one. Roughly 4,000 events."""

CONTEXT_EVENTS = ("began", "leader changed")
"""Events that are needed to interpret the others.

The latest occurrence of each is repeated at the start of every new file.
"""


class FlightRecorder:
    """Appends events to the flight recorder files.

    Args:
        directory: The node's data directory.
        bytes_max: The size at which a file is rotated.
    """

    def __init__(self, directory: Path, bytes_max: int = FILE_BYTES_MAX) -> None:
        self.directory = directory
        self._path = directory / EVENTS_FILE_NAME
        self._rotated_path = directory / ROTATED_FILE_NAME
        self._bytes_max = bytes_max
        self._pin = DirectoryPin(directory)
        self._lost_events = 0
        self._context_lines: dict[str, str] = {}

    def record(self, event: str, **fields: object) -> None:
        """Record an event. Failed writes are counted in the ``lost`` field of the next event."""
        lost = {"lost": self._lost_events} if self._lost_events else {}
        line = json.dumps({"at": time.time(), "event": event, **fields, **lost}, default=str)
        try:
            self._pin.check()
            # Open the file each time: events are rare, and this recreates a deleted file.
            # It is private, because an exception may quote a command.
            with open(self._path, "ab", opener=partial(os.open, mode=0o600)) as file:
                if not file.tell():
                    file.writelines(f"{each}\n".encode() for each in self._context_lines.values())
                file.write(line.encode() + b"\n")
                is_full = file.tell() >= self._bytes_max
            if is_full:
                self._path.replace(self._rotated_path)
            self._lost_events = 0
        except OSError:  # for example, a full disk
            self._lost_events += 1
        if event in CONTEXT_EVENTS:
            self._context_lines[event] = line

    def clear(self) -> None:
        """Delete the events. An exception in them may quote a command.

        Raises:
            OSError: A file cannot be deleted.
        """
        self._pin.check()
        self._path.unlink(missing_ok=True)
        self._rotated_path.unlink(missing_ok=True)


def read_events(directory: Path) -> list[dict[str, Any]]:
    """Return the recorded events of a data directory, oldest first.

    A line that was truncated by a crash is skipped.

    Raises:
        OSError: The files do not exist or cannot be read.
    """
    rotated, latest = directory / ROTATED_FILE_NAME, directory / EVENTS_FILE_NAME
    texts = [path.read_text("utf-8", "replace") for path in (rotated, latest) if path.exists()]
    if not texts:
        raise FileNotFoundError(f"{directory}: no events are kept there")
    lines = dict.fromkeys(line for text in texts for line in text.splitlines())  # deduplicate
    return [event for line in lines if (event := _parse_event(line))]


def _parse_event(line: str) -> dict[str, Any] | None:
    try:
        event = json.loads(line)
    except ValueError:
        return None
    return event if isinstance(event, dict) and {"at", "event"} <= event.keys() else None
