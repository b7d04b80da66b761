"""Health checks for the sites that a rollout has reached.

Site reports show which sites became unhealthy after the change and which have not received it yet.
A site without an edge reads directly from the cluster, so it never lags.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from paxos.core.client.events import Done
from paxos.errors import RequestRefused
from paxos.fleet.key_layout import parse_report_key, reports_prefix
from paxos.fleet.reports import EdgeReport, ProgramReport
from paxos.fleet.rollout_plan import backup_prefix
from paxos.fleet.rollout_steps import ObservedRollout
from paxos.fleet.sites import READ_BATCH_MAX, FleetClient
from paxos.fleet.superseded import without_superseded
from statemachines.edge_config.client import EdgeConfigClient, KeyValue, decode_page, range_query

SUMMARY_SITES_MAX: Final = 3
"""Maximum number of sites named in a summary."""


@dataclass(frozen=True, slots=True)
class Health:
    """The health of a rollout's sites.

    Attributes:
        ill: The sites that reported bad health after the change was written, each mapped to the
            reported detail.
        lacking: The sites whose edge has not received the change yet.
    """

    ill: dict[str, str]
    lacking: tuple[str, ...]

    def told(self) -> str:
        """Return a one-line summary of the unhealthy sites."""
        labels = [f"{site} ({detail})" if detail else site for site, detail in self.ill.items()]
        omitted_count = len(labels) - SUMMARY_SITES_MAX
        suffix = f" and {omitted_count} more" if omitted_count > 0 else ""
        return f"bad health at {', '.join(labels[:SUMMARY_SITES_MAX])}{suffix}"

    def __bool__(self) -> bool:
        """Return True if no site reports bad health."""
        return not self.ill


class HealthMonitor:
    """A monitor that polls the health of one rollout's sites.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
    """

    def __init__(self, client: FleetClient, machine: str) -> None:
        self._client = client
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        self._updated_site_count = 0
        # Site -> revision at which the change was written.
        self._change_revisions: dict[str, int] = {}
        self._healthy_since: float | None = None

    def healthy_since(self, now: float, *, is_healthy: bool) -> float | None:
        """Record whether the current rollout stage is healthy.

        Return the time at which the stage became healthy, or None if it is unhealthy.
        """
        if not is_healthy:
            self._healthy_since = None
        elif self._healthy_since is None:
            self._healthy_since = now
        return self._healthy_since

    async def poll(self, rollout: ObservedRollout) -> Health:
        """Return the health of the sites to which the change has been written."""
        if self._updated_site_count != rollout.state.reached:
            self._change_revisions = await self._read_change_revisions(rollout)
            self._updated_site_count, self._healthy_since = rollout.state.reached, None
        unhealthy_sites: dict[str, str] = {}
        lagging_sites: list[str] = []
        sites = list(self._change_revisions)
        for start in range(0, len(sites), READ_BATCH_MAX):
            batch = sites[start : start + READ_BATCH_MAX]
            for site, items in zip(batch, await self._read_reports(batch), strict=True):
                detail = _bad_health_detail(
                    items, max(self._change_revisions[site], rollout.state.known)
                )
                if detail is not None:
                    unhealthy_sites[site] = detail
                if _is_lagging(items, self._change_revisions[site]):
                    lagging_sites.append(site)
        return Health(unhealthy_sites, tuple(lagging_sites))

    async def _read_change_revisions(self, rollout: ObservedRollout) -> dict[str, int]:
        """Return the revision of each site's change, omitting sites that needed no change."""
        prefix = backup_prefix(rollout.name)
        revisions_by_key: dict[str, int] = {}
        start: str | None = ""
        while start is not None:
            page = await self._store.summary_page(prefix, start=start)
            revisions_by_key |= {
                item.key.removeprefix(prefix): item.mod_revision for item in page.items
            }
            start = page.next_key
        revisions_by_site: dict[str, int] = {}
        for site in rollout.plan.sites[: rollout.state.reached]:
            keys = (f"{site}/{setting}" for setting in (*rollout.plan.put, *rollout.plan.delete))
            revisions = [revisions_by_key[key] for key in keys if key in revisions_by_key]
            if revisions:
                revisions_by_site[site] = max(revisions)
        return revisions_by_site

    async def _read_reports(self, sites: Sequence[str]) -> list[tuple[KeyValue, ...]]:
        queries = [range_query(reports_prefix(site)) for site in sites]
        reports = []
        for outcome in await self._client.read_many(self._machine, queries):
            if not isinstance(outcome, Done):
                raise RequestRefused(outcome.reason)
            reports.append(decode_page(outcome.data).items)
        return reports


def _bad_health_detail(items: Sequence[KeyValue], after: int) -> str | None:
    """Return the detail of a bad health report newer than revision ``after``, or None."""
    detail = None
    for item in items:
        reporter = parse_report_key(item.key)
        if reporter is not None and not reporter.is_edge and item.mod_revision > after:
            report = ProgramReport.decode(item.value)
            if report is not None and report.health == "bad":
                detail = detail or report.detail
    return detail


def _is_lagging(items: Sequence[KeyValue], revision: int) -> bool:
    """Return True if any edge of the site has not reached ``revision`` yet."""
    for item in without_superseded(items):
        reporter = parse_report_key(item.key)
        if reporter is not None and reporter.is_edge:
            report = EdgeReport.decode(item.value)
            if report is not None and report.through < revision:
                return True
    return False
