"""How the sites are that a rollout has reached: which fell ill since, and which lack the change.

Both are told by what sites report. A site without an edge reads the configuration from the cluster,
and lacks nothing.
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
"""Sites named in a sentence."""


@dataclass(frozen=True, slots=True)
class Health:
    """How the sites of a rollout are.

    Attributes:
        ill: Sites that report bad health, and did not before they had the change; with what they
            say about it.
        lacking: Sites whose edge does not have the change yet.
    """

    ill: dict[str, str]
    lacking: tuple[str, ...]

    def told(self) -> str:
        """Return which are ill, in a sentence."""
        named = [f"{site} ({why})" if why else site for site, why in self.ill.items()]
        more = len(named) - NAMED_MAX
        rest = f" and {more} more" if more > 0 else ""
        return f"bad health at {', '.join(named[:NAMED_MAX])}{rest}"

    def __bool__(self) -> bool:
        """Return whether no site reports bad health."""
        return not self.ill


class Watch:
    """Looks at the sites of one rollout, again and again.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the configuration.
    """

    def __init__(self, client: FleetClient, machine: str) -> None:
        self._client = client
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        self._reached = 0
        self._written: dict[str, int] = {}  # by site, at which revision it got the change
        self._well_since: float | None = None

    def well_since(self, now: float, *, is_well: bool) -> float | None:
        """Note how a stage is now; return since when it has been well, or None if it is not."""
        if not is_well:
            self._well_since = None
        elif self._well_since is None:
            self._well_since = now
        return self._well_since

    async def look(self, seen: Seen) -> Health:
        """Return how the sites are that have the change."""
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
        """Return when each site got the change; those that had it before are left out."""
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
    """Return what programs say that fell ill after a revision; None if none did."""
    told = None
    for item in items:
        by = parse_report_key(item.key)
        if by is not None and not by.is_edge and item.mod_revision > after:
            report = ProgramReport.unpacked(item.value)
            if report is not None and report.health == "bad":
                told = told or report.detail
    return told


def _is_behind(items: Sequence[KeyValue], revision: int) -> bool:
    """Whether an edge of a site does not have a revision yet."""
    for item in items:
        by = parse_report_key(item.key)
        if by is not None and by.is_edge:
            report = EdgeReport.unpacked(item.value)
            if report is not None and report.through < revision:
                return True
    return False
