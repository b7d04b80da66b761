"""Status reporting: an edge writes its sync status to the cluster when that status changes.

A thousand edges may receive a change at the same moment. Each one therefore waits for a random
delay, and reports at most once a minute. An edge also reports when it starts and stops, and repeats
its report as a heartbeat, so that ``paxos fleet`` can tell whether it is running. It reports
again when a rollout writes a probe to ask for a sign of life.
"""

from __future__ import annotations

import math
import random
import secrets
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import trio

from paxos.client.client import Client
from paxos.core.state_machine import CommandFailed
from paxos.edge.failures import RECOVERABLE_ERRORS, FailureCause, classify_error
from paxos.edge.formats import detect_query_format
from paxos.edge.staleness import EdgeStalenessTracker, elapsed_us
from paxos.fleet.backlog import Backlog
from paxos.fleet.key_layout import SCHEMAS_KEY, probe_key, report_key
from paxos.fleet.reports import EdgeReport
from paxos.fleet.superseded import without_superseded
from paxos.fleet.sync_status import SyncStatus, compute_sync_status
from paxos.logging.setup import NodeLog
from paxos.net.edge_secret import connection_id, encode_edge_secret
from statemachines.common import send_format
from statemachines.common.client import MachineClient
from statemachines.config_copy.requests import (
    CopyPosition,
    decode_key_infos,
    decode_status,
    key_info_query,
    status_query,
)
from statemachines.edge_config.client import (
    EdgeConfigClient,
    RevisionCompacted,
    RevisionInFuture,
    decode_failure,
)
from statemachines.edge_config.format import DEFAULT_LIMITS, FORMAT, JSON

DEBOUNCE_S: Final = 2.0
"""The debounce delay, which combines consecutive changes into one report."""

JITTER_S: Final = 8.0
"""The maximum jitter added to the delay."""

INTERVAL_MIN_S: Final = 60.0
"""The minimum interval between reports."""

HEARTBEAT_INTERVAL_S: Final = 600.0
"""The longest interval between reports. It is long because each report uses up a revision."""

BACKLOG_POLL_S: Final = 10.0
"""The interval at which the reporter looks at the send queues."""

BACKLOG_COMMANDS_MIN: Final = 100
"""Fewer pending commands cause no report of their own. A busy site always has some in flight."""

_HOLDS_FOR_AN_OPERATOR = (*send_format.HISTORY_CONFLICTS, send_format.HoldCause.CHANGED)


class Reporter:
    """Reports the sync status of one edge. Its state persists across reconnections.

    Args:
        local: A client of the edge's local replica.
        machine: The state machine name of the configuration store, on both sides.
        site: The path of the edge's site.
        name: The edge's name within the site.
        staleness: Tracks the staleness of the copy.
        log: Logs reports that the cluster rejects.
        rng: The source of jitter.
        reports_schemas: Whether the schemas are in the scope. If they are only copied, the report
            omits them, because its readers must be able to read its whole scope.

    Attributes:
        hello_settings: The handshake item that ties a connection to this reporter's reports.
    """

    def __init__(
        self,
        local: Client,
        machine: str,
        site: str,
        name: str,
        staleness: EdgeStalenessTracker,
        log: NodeLog,
        rng: random.Random,
        *,
        reports_schemas: bool,
    ) -> None:
        self._reports_schemas = reports_schemas
        self._local_client = local
        self._machine = machine
        self._key = report_key(site, name, is_edge=True)
        self._probe_key = probe_key(site)
        self._staleness_tracker = staleness
        self._log = log
        self._rng = rng
        secret = secrets.token_hex(16)
        self.hello_settings = encode_edge_secret(secret)
        self._connection_id = connection_id(secret)
        self._cluster_id = ""  # of the last connection
        self._next_report_at = 0.0  # the earliest time of the next report
        self._was_report_refused = False  # the cluster refused the last report
        self._last_report: EdgeReport | None = None  # the last report that the cluster has stored
        self._reported_at = _now()
        self._next_heartbeat_at = -math.inf  # when the next report is due even without a change
        # The last observed status; ``_status_changed_at`` is when it began.
        self._status = SyncStatus()
        self._status_changed_at = _now()
        self._backlog = Backlog()  # as last observed
        self._covers_all_keys = True  # whether ``_status`` covers the keys that are not paths
        # As of the last run, and since when.
        self._previous_status: tuple[SyncStatus, float] | None = None

    async def run(
        self, upstream: MachineClient, cluster_id: str, next_change: Callable[[], trio.Event]
    ) -> None:
        """Send reports until the connection fails.

        Args:
            upstream: A client of the cluster.
            cluster_id: Its ID. A restored cluster may have an outdated report, or none.
            next_change: Returns an event that is set on the next change to the copy.
        """
        config = EdgeConfigClient(upstream, self._machine)
        if self._last_report is None:
            await self._load_last_report()
        if cluster_id != self._cluster_id:
            self._cluster_id, self._next_heartbeat_at, self._next_report_at = (
                cluster_id,
                -math.inf,
                0.0,
            )
        last_revision = -1
        while True:
            changed = next_change()  # get the event before reading, so that no change is missed
            await self._refresh_backlog()
            if last_revision == (await self._read_position()).revision and not self._is_report_due:
                until_heartbeat_s = max(0.0, self._next_heartbeat_at - _now())
                with trio.move_on_after(min(BACKLOG_POLL_S, until_heartbeat_s)):
                    await changed.wait()
                continue
            changed_at = _now()
            await trio.sleep(DEBOUNCE_S + self._rng.random() * JITTER_S)
            last_revision = await self._refresh_sync_status(changed_at)
            if await self._is_superseded() or await self._is_probed():
                self._next_heartbeat_at = -math.inf
            if self._is_report_due:
                await self._wait_for_rate_limit()
                await self._send_report(config)

    async def _is_superseded(self) -> bool:
        """Return whether a new edge of this site has made the cluster ignore this one's report."""
        store = EdgeConfigClient(self._local_client, self._machine)
        items = (await store.page(f"{self._key.rpartition('/')[0]}/")).items
        current = without_superseded(items)
        return any(item.key == self._key and item not in current for item in items)

    async def _is_probed(self) -> bool:
        """Return whether a rollout has asked for a sign of life since the last report."""
        store = EdgeConfigClient(self._local_client, self._machine)
        probe = (await store.get(self._probe_key)).item
        if probe is None or probe.pending or self._last_report is None:
            return False
        return probe.mod_revision > self._last_report.through

    async def _wait_for_rate_limit(self) -> None:
        """Wait until a report is allowed. An operator must hear at once of a restore's holds."""
        remaining_s = self._next_report_at - _now()
        with trio.move_on_after(max(0.0, remaining_s)):
            while self._was_report_refused or not self._has_decision_news:
                await trio.sleep(BACKLOG_POLL_S)
                await self._refresh_backlog()

    @property
    def _has_decision_news(self) -> bool:
        """Whether a hold that needs a decision has begun or ended. Such a hold cannot flap."""
        causes = {self._last_report.backlog.held if self._last_report else "", self._backlog.held}
        return len(causes) > 1 and not causes.isdisjoint(_HOLDS_FOR_AN_OPERATOR)

    async def report_stop(self, upstream: MachineClient, backlog: Backlog) -> None:
        """Repeat the last report, if there is one, with the mark that the edge has stopped."""
        if self._last_report is not None:
            report = replace(
                self._last_report,
                received_ago_s=self._last_report.received_ago_s + _now() - self._reported_at,
                stopped=True,
                backlog=backlog,
            )
            await EdgeConfigClient(upstream, self._machine).put(self._key, report.encode(), JSON)

    @property
    def _is_report_due(self) -> bool:
        return (
            self._last_report is None
            or self._last_report.sync_status != self._status
            or _is_news(self._last_report.backlog, self._backlog)
            or _now() >= self._next_heartbeat_at
        )

    async def _send_report(self, config: EdgeConfigClient) -> None:
        now = _now()
        through = await self._refresh_sync_status(now)
        await self._refresh_backlog()
        scope, status_age_s = await self._read_scope(), now - self._status_changed_at
        since = (
            self._previous_status[1]
            if self._previous_status and self._previous_status[0] == self._status
            else None
        )
        report = EdgeReport(
            self._status,
            through,
            scope,
            status_age_s,
            self._staleness_tracker.age_s(),
            HEARTBEAT_INTERVAL_S,
            since,
            covers_all_keys=self._covers_all_keys,
            backlog=self._backlog,
            connection_id=self._connection_id,
        )
        self._next_report_at = now + INTERVAL_MIN_S
        try:
            await config.put(self._key, report.encode(), JSON)
        except RECOVERABLE_ERRORS as error:
            if classify_error(error) is FailureCause.UNREACHABLE:
                raise
            if not self._was_report_refused:
                is_denied = classify_error(error) is FailureCause.DENIED
                self._log.warning(
                    "this site may not say what it runs" if is_denied else "report refused",
                    code="report_denied" if is_denied else "report_refused",
                    why=str(error),
                )
            self._was_report_refused = True
        else:
            self._last_report, self._reported_at, self._was_report_refused = report, now, False
            self._next_heartbeat_at = now + HEARTBEAT_INTERVAL_S

    async def _load_last_report(self) -> None:
        """Read the report that this edge wrote before it was restarted."""
        item = (await EdgeConfigClient(self._local_client, self._machine).get(self._key)).item
        report = item and EdgeReport.decode(item.value)
        if item and report:
            self._previous_status = report.sync_status, report.received_at(item.time / 1e6)
            self._last_report = replace(report, since=self._previous_status[1])

    async def _refresh_backlog(self) -> None:
        query = send_format.encode_request(send_format.Kind.STATUS)
        queues = send_format.decode_status(
            (await self._local_client.read(self._machine, query)).data
        )
        self._backlog = Backlog.total(map(Backlog.of_queue, queues))

    async def _read_scope(self) -> tuple[str, ...]:
        scope = (await self._read_position()).scope
        return tuple(each for each in scope if self._reports_schemas or each != SCHEMAS_KEY)

    async def _read_position(self) -> CopyPosition:
        return decode_status(
            (await self._local_client.read(self._machine, status_query())).data
        ).position

    async def _refresh_sync_status(self, since: float) -> int:
        """Refresh the sync status, and return the copy's revision.

        If the status has changed, ``since`` is recorded as the time of the change.
        """
        while True:
            try:
                revision, status = await self._read_sync_status()
            except CommandFailed as failure:
                if not isinstance(decode_failure(failure), RevisionCompacted | RevisionInFuture):
                    raise
                continue  # the copy was resynchronized between two pages
            if status != self._status:
                self._status, self._status_changed_at = status, since
            return revision

    async def _read_sync_status(self) -> tuple[int, SyncStatus]:
        status = SyncStatus()
        revision: int | None = None
        scope = await self._read_scope()
        query_format = await detect_query_format(self._local_client, self._machine, scope)
        self._covers_all_keys = query_format != FORMAT
        for prefix in scope:
            start: str | None = ""
            while start is not None:
                query = key_info_query(
                    prefix, start, DEFAULT_LIMITS.answer_items_max, revision, query_format
                )
                response = await self._local_client.read(self._machine, query)
                revision, names, start = decode_key_infos(response.data)
                status += compute_sync_status((name.key, name.revision) for name in names)
        assert revision is not None  # a scope is never empty
        return revision, status


def _is_news(reported: Backlog, current: Backlog) -> bool:
    if (reported.held, reported.rejected) != (current.held, current.rejected):
        return True
    is_notable = reported.pending > 0 or current.pending >= BACKLOG_COMMANDS_MIN or current.held
    return bool(is_notable) and reported.pending != current.pending


def _now() -> float:
    return elapsed_us() / 1e6
