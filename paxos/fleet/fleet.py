"""What programs ask and say of a fleet: how its sites are, and how one is."""

from __future__ import annotations

import time
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final, get_args

from paxos.fleet.key_layout import report_key, reports_prefix
from paxos.fleet.reports import Health, ProgramReport
from paxos.fleet.sites import FleetClient, Site, Sites
from statemachines.edge_config.client import Delete, EdgeConfigClient, RequestInvalid
from statemachines.edge_config.format import DEFAULT_LIMITS, JSON
from statemachines.edge_config.keys import key_fault

PAUSE_S: Final = 60.0
"""Between two reports of one program, unless it fell ill."""

REPORT_BYTES_MAX: Final = 16 * 1024
"""A report: whoever looks at a fleet reads those of all its sites."""

DELETES: Final = 100
"""Keys that are deleted together."""


class Fleet:
    """The sites of a cluster.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the configuration.
    """

    def __init__(self, client: FleetClient, machine: str = "config") -> None:
        self._store = EdgeConfigClient(client, machine)
        self._sites = Sites(client, machine)

    async def sites(self, below: str = "") -> tuple[Site, ...]:
        """Return the sites that have reported: those with trouble first, then by name.

        Args:
            below: Only those whose path begins so.
        """
        return await self._sites.read(below)

    async def report(
        self,
        site: str,
        *,
        health: Health = "ok",
        detail: str = "",
        runs: Mapping[str, Any] = MappingProxyType({}),
        program: str = "main",
    ) -> bool:
        """Say how a program on a site is, and what it runs. Call it as often as you like.

        It writes only what has changed, and once a minute at most, except that a program has fallen
        ill: that is written at once.

        Args:
            site: Its path, like ``site-7``.
            health: "ok" or "bad".
            detail: More about that, for people.
            runs: By setting what the program runs, such as ``{"cam-3/fps": 25}``: it is shown
                beside what the site's configuration says. Names begin below the site.
            program: Which of the site's programs this is.

        Returns:
            Whether the cluster has it, or at an edge will. If not, a call in a minute tells it.

        Raises:
            RequestInvalid: It cannot be written.
        """
        if health not in get_args(Health):
            raise RequestInvalid(f"health is 'ok' or 'bad', not {health!r}")
        site = site.removesuffix("/")
        if "/" in program:
            raise RequestInvalid(f"the name of a program has no slash: {program!r}")
        key = report_key(site, program, is_edge=False)
        if fault := key_fault(key, DEFAULT_LIMITS):
            raise RequestInvalid(f"the report of {program!r} at {site!r}: {fault}")
        value = ProgramReport(health, detail, runs).packed()
        if len(value) > REPORT_BYTES_MAX:
            raise RequestInvalid(
                f"a report of {len(value)} bytes is too long: the limit is {REPORT_BYTES_MAX}; put"
                " what is long into a key of its own"
            )
        there = (await self._store.get(key)).item
        if there is not None:
            if there.value == value:
                return True
            before = ProgramReport.unpacked(there.value)
            fell_ill = health == "bad" and (before is None or before.health != "bad")
            # Clocks may differ by more than that: then it is written.
            if not fell_ill and 0 <= time.time() - there.time / 1e6 < PAUSE_S:
                return False
        await self._store.put(key, value, JSON)
        return True

    async def forget(self, site: str) -> int:
        """Delete what a site has reported, because it is gone; return how many reports that were.

        An edge or program that is still there reports again when something changes.
        """
        items = self._store.items(reports_prefix(site.removesuffix("/")))
        keys = [item.key async for item in items]
        for start in range(0, len(keys), DELETES):
            await self._store.transaction(
                [], [Delete(key) for key in keys[start : start + DELETES]]
            )
        return len(keys)
