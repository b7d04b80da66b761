"""Redaction of stored data from a node's status, for readers that may not see it.

A status quotes data in two places: the command and results at which replicas diverged, and the
exception of a state machine whose snapshot failed. Every field stays present, with its type.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos.runtime.disk.snapshots.store import SNAPSHOT_ERROR_PREFIX

REDACTED = "(hidden)"
"""Replaces a value that is not shown."""


def redacted_status(status: Mapping[str, Any]) -> dict[str, Any]:
    """Return a status without stored data. The status may come from an earlier release."""
    redacted = dict(status)
    if status.get("differences"):
        redacted["differences"] = {
            node: difference
            | {key: REDACTED for key in ("command", "here", "there") if difference[key]}
            for node, difference in status["differences"].items()
        }
    error = status.get("snapshot_trouble", "")
    if error.startswith(SNAPSHOT_ERROR_PREFIX):
        kind = error.removeprefix(SNAPSHOT_ERROR_PREFIX).partition(":")[0]
        redacted["snapshot_trouble"] = f"{SNAPSHOT_ERROR_PREFIX}{kind}: {REDACTED}"
    if status.get("machines"):
        redacted["machines"] = {
            name: each | {"migration_error": each["migration_error"] and REDACTED}
            for name, each in status["machines"].items()
        }
    return redacted
