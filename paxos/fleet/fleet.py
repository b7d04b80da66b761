"""The fleet client, which reads the status of sites and publishes program health reports."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Any, Final, Protocol, get_args, runtime_checkable

from paxos.fleet.key_layout import parse_report_key, probe_key, report_key, reports_prefix
from paxos.fleet.reports import Health, ProgramReport
from paxos.fleet.sites import FleetClient, Site, SiteStatusReader
from statemachines.edge_config.client import Delete, EdgeConfigClient, RequestInvalid
from statemachines.edge_config.format import DEFAULT_LIMITS, JSON
from statemachines.edge_config.keys import find_key_error

REPORT_INTERVAL_S: Final = 60.0
"""Minimum seconds between two reports of a program. ``Fleet.report`` names the exceptions."""

REPORT_BYTES_MAX: Final = 16 * 1024
"""Maximum size of a report. It is small because reading the fleet status fetches all reports."""

DELETE_BATCH_MAX: Final = 100
"""Maximum number of keys deleted in one transaction."""


STATUS_TIMEOUT_S: Final = 2.0
"""How long ``Fleet.sites`` waits for a node's status. It is short, because a node may hang."""

_first_report_times: dict[str, float] = {}
"""When this process first reported, by report key, on the monotonic clock.

It belongs to the process and not to a client, because a program may open one for each report.
"""


@runtime_checkable
class _StatusClient(Protocol):
    """A client that can ask the nodes for their status, as this library's clients can."""

    async def members_status(self, *, timeout: float) -> dict[str, dict[str, Any]]:  # noqa: ASYNC109
        """See ``Client.members_status``."""


class Fleet:
    """A client for the status of a cluster's sites.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
        reports_uptime: False if this process only reports on behalf of a program, and then exits.
    """

    def __init__(
        self, client: FleetClient, machine: str = "config", *, reports_uptime: bool = True
    ) -> None:
        self._reports_uptime = reports_uptime
        self._client = client
        self._store = EdgeConfigClient(client, machine)
        self._site_reader = SiteStatusReader(client, machine)

    async def sites(self, below: str = "") -> tuple[Site, ...]:
        """Return the sites that have reported, sorted by severity and then by name.

        Args:
            below: Include only sites whose path starts with this prefix.
        """
        return await self._site_reader.read(below, self._read_statuses)

    async def _read_statuses(self) -> Iterable[Mapping[str, Any]]:
        if not isinstance(self._client, _StatusClient):
            return ()
        return (await self._client.members_status(timeout=STATUS_TIMEOUT_S)).values()

    async def report(
        self,
        site: str,
        *,
        health: Health = "ok",
        detail: str = "",
        runs: Mapping[str, Any] = MappingProxyType({}),
        program: str = "main",
    ) -> bool:
        """Report a program's health and the settings it is running with.

        Call this regularly, for example every few seconds, from the code that does the program's
        work: a rollout passes a site only if its programs still call it after the soak time, from a
        process that has run that long. It writes only if the report has changed or a rollout asks,
        and is rate limited to one write a minute. A change to bad health and an answer to a rollout
        are written immediately.

        Args:
            site: The site's path, such as ``site-7``.
            health: "ok" or "bad".
            detail: A human-readable description of the program's health.
            runs: The values in use, by setting name, such as ``{"cam-3/fps": 25}``. They are
                displayed next to the configured values. Names are relative to the site.
            program: The name of the reporting program within the site.

        Returns:
            True if the cluster has the report, or an edge has accepted it for upload. False if the
                report was rate limited; call again in a minute.

        Raises:
            RequestInvalid: An argument is invalid, or the report is too large.
        """
        if health not in get_args(Health):
            raise RequestInvalid(f"health must be 'ok' or 'bad', not {health!r}")
        site = site.removesuffix("/")
        if "/" in program:
            raise RequestInvalid(f"a program name must not contain a slash: {program!r}")
        key = report_key(site, program, is_edge=False)
        if error := find_key_error(key, DEFAULT_LIMITS):
            raise RequestInvalid(f"invalid report key for {program!r} at {site!r}: {error}")
        report = ProgramReport(health, detail, runs)
        value = report.encode()
        if len(value) > REPORT_BYTES_MAX:
            raise RequestInvalid(
                f"a report of {len(value)} bytes is too long: the limit is {REPORT_BYTES_MAX};"
                " store large values in separate keys"
            )
        started_at = _first_report_times.setdefault(key, time.monotonic())
        probe = (await self._store.get(probe_key(site))).item
        report = replace(report, probe=probe.mod_revision if probe else 0)
        existing = (await self._store.get(key)).item
        if existing is not None:
            previous = ProgramReport.decode(existing.value)
            # The uptime always changes, so it is no reason to write.
            if previous and existing.value == replace(report, uptime=previous.uptime).encode():
                return True
            # A stored report dated in the future means clock skew, so skip the rate limit.
            is_recent = 0 <= time.time() - existing.time / 1e6 < REPORT_INTERVAL_S
            if is_recent and not _is_urgent(report, previous):
                return False
        if self._reports_uptime:
            report = replace(report, uptime=time.monotonic() - started_at)
        await self._store.put(key, report.encode(), JSON)
        return True

    async def forget(self, site: str) -> int:
        """Delete the reports of a decommissioned site, and return how many were deleted.

        An edge or program that is still running will report again when something changes.
        """
        items = self._store.items(reports_prefix(site.removesuffix("/")))
        keys = [item.key async for item in items]
        for start in range(0, len(keys), DELETE_BATCH_MAX):
            await self._store.transaction(
                [], [Delete(key) for key in keys[start : start + DELETE_BATCH_MAX]]
            )
        return sum(parse_report_key(key) is not None for key in keys)


def _is_urgent(report: ProgramReport, previous: ProgramReport | None) -> bool:
    """Return True if a report is exempt from the rate limit."""
    if previous is not None and previous.health == "bad":
        # A recovery is never urgent, so that a rollout's next poll still sees the bad report.
        return report.health == "bad" and report.probe > previous.probe
    return report.health == "bad" or report.probe > (previous.probe if previous else 0)
