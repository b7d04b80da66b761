"""Stall detection for an edge's uploads.

It looks only at whether the oldest pending item changes, so it also finds causes that no error
names. For example, a site that reaches a follower but not the leader has an uplink that seems fine.
"""

from __future__ import annotations

from typing import Any, Final, NoReturn

import trio

from statemachines.config_copy.machine import ConfigCopy

STALL_S: Final = 30.0
"""The time without progress that counts as a stall. It outlasts a failover and a retry."""

SAMPLE_INTERVAL_S: Final = 5.0


class StallDetector:
    """Tracks how long the pending writes, and each send queue, have had the same oldest item."""

    def __init__(self, machine: ConfigCopy) -> None:
        self._machine = machine
        self._now = trio.lowlevel.current_clock().current_time
        self._first_seen: dict[tuple[str | None, int], float] = {}

    async def run(self) -> NoReturn:
        """Take samples until cancelled."""
        while True:
            now = self._now()
            self._first_seen = {each: self._first_seen.get(each, now) for each in self._oldest()}
            await trio.sleep(SAMPLE_INTERVAL_S)

    def _oldest(self) -> list[tuple[str | None, int]]:
        """Return each queue's name and position. A held queue already reports its cause."""
        oldest: list[tuple[str | None, int]] = [
            (name, queue.head().settled)
            for name, queue in self._machine.send_queues.by_machine.items()
            if queue.pending_bytes and queue.status(name).hold is None
        ]
        if (number := self._machine.oldest_pending_write) is not None:
            oldest.append((None, number))
        return oldest

    def stalls(self) -> list[dict[str, Any]]:
        """Return the ``stalls`` of an edge's status. The machine of pending writes is None."""
        now = self._now()
        ages = {each[0]: now - self._first_seen.get(each, now) for each in self._oldest()}
        return [{"machine": name, "for_s": age} for name, age in ages.items() if age >= STALL_S]
