"""Log lines that show how far a slow start has come."""

from __future__ import annotations

import time
from collections.abc import Iterator

from paxos.core.consensus.records import Recovered
from paxos.core.ids import Slot
from paxos.core.snapshot import Snapshot, SnapshotPart
from paxos.logging.setup import NodeLog

INTERVAL_S = 3.0
"""The time before the first line, and between lines."""


class StartupProgress:
    """Follows a replica as it starts from ``recovered``, whose snapshot this object wraps.

    Attributes:
        replay_s: The time from the first replayed slot to the latest.
    """

    def __init__(self, recovered: Recovered, log: NodeLog) -> None:
        self._log = log
        self._next_report_at = time.monotonic() + INTERVAL_S
        self.replay_s = 0.0
        self._replay_started_at: float | None = None
        self._first_slot = 0
        self._last_slot = max(recovered.held, default=0)
        if recovered.snapshot is not None:
            name, snapshot = recovered.snapshot
            self._first_slot = name.through
            snapshot_with_progress = snapshot._replace(
                parts=lambda: self._iter_parts(snapshot, name.size)
            )
            recovered.snapshot = name, snapshot_with_progress

    def _iter_parts(self, snapshot: Snapshot, size: int) -> Iterator[SnapshotPart]:
        done = 0
        for part in snapshot.parts():
            done += len(part.chunk)
            self._report("restoring the snapshot", done, size, code="snapshot_restoring")
            yield part

    def on_replayed(self, slot: Slot) -> None:
        """Record that a slot of the log was applied."""
        if self._replay_started_at is None:
            self._replay_started_at = time.monotonic()
        self.replay_s = time.monotonic() - self._replay_started_at
        self._report(
            "replaying the log",
            slot - self._first_slot,
            self._last_slot - self._first_slot,
            code="log_replaying",
        )

    def _report(self, step: str, done: int, total: int, *, code: str) -> None:
        if (now := time.monotonic()) >= self._next_report_at:
            self._next_report_at = now + INTERVAL_S
            self._log.info(step, code=code, percent=100 * done // total)
