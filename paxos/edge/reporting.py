"""Status reporting: an edge writes its sync status to the cluster when that status changes.

A thousand edges may receive a change at the same moment. Each one therefore waits for a random
delay, and reports at most once a minute.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final

import trio

from paxos.client.client import Client
from paxos.core.state_machine import CommandFailed
from paxos.edge.failures import FAILURES, Cause, cause_of
from paxos.edge.staleness import CopyStaleness, elapsed
from paxos.fleet.key_layout import report_key, site_of
from paxos.fleet.reports import EdgeReport
from paxos.fleet.sync_status import SyncStatus, sync_status_of
from paxos.logging.setup import NodeLog
from statemachines.common.client import MachineClient
from statemachines.config_copy.requests import about_query, decode_about, decode_names, names_query
from statemachines.edge_config.client import (
    EdgeConfigClient,
    RevisionCompacted,
    RevisionInFuture,
    decode_failure,
)
from statemachines.edge_config.format import DEFAULT_LIMITS, JSON

SETTLE_S: Final = 2.0
"""The debounce delay, which combines consecutive changes into one report."""

SPREAD_S: Final = 8.0
"""The maximum jitter added to the delay."""

PAUSE_S: Final = 60.0
"""The minimum interval between reports."""


class Reporter:
    """Reports the sync status of one edge. Its state persists across reconnections.

    Args:
        local: A client of the edge's local replica.
        machine: The state machine name of the configuration store, on both sides.
        scope: The key prefixes that the edge follows.
        name: The edge's unique name.
        ages: Tracks the staleness of the copy.
        log: Logs reports that the cluster rejects.
        rng: The source of jitter.
    """

    def __init__(
        self,
        local: Client,
        machine: str,
        scope: Sequence[str],
        name: str,
        ages: CopyStaleness,
        log: NodeLog,
        rng: random.Random,
    ) -> None:
        self._local = local
        self._machine = machine
        self._scope = tuple(scope)
        self._key = report_key(site_of(scope), name, is_edge=True)
        self._ages = ages
        self._log = log
        self._rng = rng
        self._next_at = 0.0  # the earliest time of the next report
        self._is_refused = False  # the cluster refused the last report
        self._told: SyncStatus | None = None
        self._held = SyncStatus()  # the last observed status; ``_held_since`` is when it began
        self._held_since = _now()

    async def run(self, upstream: MachineClient, moving: Callable[[], trio.Event]) -> None:
        """Send reports until the connection fails.

        Args:
            upstream: A client of the cluster.
            moving: Returns an event that is set on the next change to the copy.
        """
        config = EdgeConfigClient(upstream, self._machine)
        if self._told is None:
            self._told = await self._told_before()
        seen = -1
        while True:
            moved = moving()  # get the event before reading, so that no change is missed
            if seen == await self._revision() and self._held == self._told:
                await moved.wait()
                continue
            moved_at = _now()
            await trio.sleep(SETTLE_S + self._rng.random() * SPREAD_S)
            seen = await self._look(moved_at)
            if self._held != self._told:
                await trio.sleep(max(0.0, self._next_at - _now()))
                await self._report(config)

    async def _report(self, config: EdgeConfigClient) -> None:
        now = _now()
        through = await self._look(now)
        age = self._ages.age(elapsed(), 0) / 1e6
        report = EdgeReport(self._held, through, self._scope, now - self._held_since, age)
        self._next_at = now + PAUSE_S
        try:
            await config.put(self._key, report.packed(), JSON)
        except FAILURES as error:
            if cause_of(error) is Cause.UNREACHABLE:
                raise
            if not self._is_refused:
                is_denied = cause_of(error) is Cause.DENIED
                event = "this site may not say what it runs" if is_denied else "report refused"
                self._log.warning(event, why=str(error))
            self._is_refused = True
        else:
            self._told, self._is_refused = report.holding, False

    async def _told_before(self) -> SyncStatus | None:
        """Return the status that this edge last reported before it was restarted."""
        there = (await EdgeConfigClient(self._local, self._machine).get(self._key)).item
        report = there and EdgeReport.unpacked(there.value)
        return report.holding if report and report.scope == self._scope else None

    async def _revision(self) -> int:
        answer = await self._local.read(self._machine, about_query())
        return decode_about(answer.data).about.revision

    async def _look(self, since: float) -> int:
        """Refresh the sync status, and return the copy's revision.

        If the status has changed, ``since`` is recorded as the time of the change.
        """
        while True:
            try:
                revision, found = await self._read()
            except CommandFailed as failure:
                if not isinstance(decode_failure(failure), RevisionCompacted | RevisionInFuture):
                    raise
                continue  # the copy was resynchronized between two pages
            if found != self._held:
                self._held, self._held_since = found, since
            return revision

    async def _read(self) -> tuple[int, SyncStatus]:
        found = SyncStatus()
        revision: int | None = None
        for prefix in self._scope:
            start: str | None = ""
            while start is not None:
                query = names_query(prefix, start, DEFAULT_LIMITS.answer_items_max, revision)
                answer = await self._local.read(self._machine, query)
                revision, names, start = decode_names(answer.data)
                found += sync_status_of((name.key, name.revision) for name in names)
        assert revision is not None  # a scope is never empty
        return revision, found


def _now() -> float:
    return elapsed() / 1e6
