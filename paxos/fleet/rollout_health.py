"""Health checks for the sites that a rollout has reached.

Site reports show which sites became unhealthy after the change and which have not received it yet.
A site without an edge reads directly from the cluster, so it never lags.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from paxos.core.client_events import Done
from paxos.errors import RequestRefused
from paxos.fleet.key_layout import parse_report_key, reports_prefix
from paxos.fleet.reports import EdgeReport, ProgramReport
from paxos.fleet.rollout_plan import was_prefix
from paxos.fleet.rollout_steps import Seen
from paxos.fleet.sites import GETS, FleetClient
from statemachines.edge_config.client import EdgeConfigClient, KeyValue, decode_page, range_query

NAMED_MAX: Final = 3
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
        named = [f"{site} ({why})" if why else site for site, why in self.ill.items()]
        more = len(named) - NAMED_MAX
        rest = f" and {more} more" if more > 0 else ""
        return f"bad health at {', '.join(named[:NAMED_MAX])}{rest}"

    def __bool__(self) -> bool:
        """Return True if no site reports bad health."""
        return not self.ill


class Watch:
    """A monitor that polls the health of one rollout's sites.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
    """

    def __init__(self, client: FleetClient, machine: str) -> None:
        self._client = client
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        self._reached = 0
        self._written: dict[str, int] = {}  # site -> revision at which the change was written
        self._well_since: float | None = None

    def well_since(self, now: float, *, is_well: bool) -> float | None:
        """Record whether the current rollout stage is healthy.

        Return the time at which the stage became healthy, or None if it is unhealthy.
        """
        if not is_well:
            self._well_since = None
        elif self._well_since is None:
            self._well_since = now
        return self._well_since

    async def look(self, seen: Seen) -> Health:
        """Return the health of the sites to which the change has been written."""
        if self._reached != seen.state.reached:
            self._written = await self._revisions(seen)
            self._reached, self._well_since = seen.state.reached, None
        ill: dict[str, str] = {}
        lacking: list[str] = []
        sites = list(self._written)
        for start in range(0, len(sites), GETS):
            part = sites[start : start + GETS]
            for site, items in zip(part, await self._reports(part), strict=True):
                why = _illness(items, max(self._written[site], seen.state.known))
                if why is not None:
                    ill[site] = why
                if _is_behind(items, self._written[site]):
                    lacking.append(site)
        return Health(ill, tuple(lacking))

    async def _revisions(self, seen: Seen) -> dict[str, int]:
        """Return the revision of each site's change, omitting sites that needed no change."""
        prefix = was_prefix(seen.name)
        written: dict[str, int] = {}
        start: str | None = ""
        while start is not None:
            page = await self._store.summary_page(prefix, start=start)
            written |= {item.key.removeprefix(prefix): item.mod_revision for item in page.items}
            start = page.next_key
        found: dict[str, int] = {}
        for site in seen.plan.sites[: seen.state.reached]:
            keys = (f"{site}/{setting}" for setting in (*seen.plan.put, *seen.plan.delete))
            revisions = [written[key] for key in keys if key in written]
            if revisions:
                found[site] = max(revisions)
        return found

    async def _reports(self, sites: Sequence[str]) -> list[tuple[KeyValue, ...]]:
        queries = [range_query(reports_prefix(site)) for site in sites]
        found = []
        for outcome in await self._client.read_many(self._machine, queries):
            if not isinstance(outcome, Done):
                raise RequestRefused(outcome.reason)
            found.append(decode_page(outcome.data).items)
        return found


def _illness(items: Sequence[KeyValue], after: int) -> str | None:
    """Return the detail of a bad health report newer than revision ``after``, or None."""
    told = None
    for item in items:
        by = parse_report_key(item.key)
        if by is not None and not by.is_edge and item.mod_revision > after:
            report = ProgramReport.unpacked(item.value)
            if report is not None and report.health == "bad":
                told = told or report.detail
    return told


def _is_behind(items: Sequence[KeyValue], revision: int) -> bool:
    """Return True if any edge of the site has not reached ``revision`` yet."""
    for item in items:
        by = parse_report_key(item.key)
        if by is not None and by.is_edge:
            report = EdgeReport.unpacked(item.value)
            if report is not None and report.through < revision:
                return True
    return False
