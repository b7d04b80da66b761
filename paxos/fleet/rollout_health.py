"""The evidence about the sites that a rollout has reached: their keys and their reports.

This module reads what is true of each site now. ``rollout_gate`` judges it over time.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import batched
from math import inf
from typing import Final

from paxos.core.client.events import Done
from paxos.errors import RequestRefused
from paxos.fleet.key_layout import parse_report_key, probe_key, reports_prefix, source_keys
from paxos.fleet.reports import EdgeReport, ProgramReport, values_match
from paxos.fleet.rollout_plan import ObservedRollout, backup_prefix
from paxos.fleet.rollout_steps import StepExecutor, has_same_value
from paxos.fleet.sites import READ_BATCH_MAX, FleetClient
from paxos.fleet.superseded import without_superseded
from statemachines.edge_config.client import EdgeConfigClient, KeyValue, decode_page, range_query
from statemachines.edge_config.format import DEFAULT_LIMITS
from statemachines.edge_config.json_client import plain
from statemachines.edge_config.keys import find_key_error

SUMMARY_SITES_MAX: Final = 3
"""Maximum number of sites that a summary names for each kind of problem."""


@dataclass(frozen=True, slots=True)
class Health:
    """The problems of a rollout's sites. It is true if there are none.

    Attributes:
        ill: The sites that report bad health, each mapped to the reported detail.
        lacking: The sites whose edge has not received the change, or whose keys another client has
            changed since.
        drifting: The sites at which a program runs with another value of a setting of the rollout.
        silent: The sites that have never reported, or at which a program or edge has not answered
            the rollout's request for a sign of life.
        restarting: The sites at which a program has answered from a process that has not run for
            the soak time.
    """

    ill: dict[str, str]
    lacking: tuple[str, ...]
    drifting: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()
    restarting: tuple[str, ...] = ()

    def told(self) -> str:
        """Return a one-line summary of the problems."""
        ill = [f"{site} ({detail})" if detail else site for site, detail in self.ill.items()]
        problems = {
            "bad health at": ill,
            "the change is missing at": self.lacking,
            "another value runs at": self.drifting,
            "no sign of life from": self.silent,
            "a program restarts at": self.restarting,
        }
        return "; ".join(f"{what} {_summarize(sites)}" for what, sites in problems.items() if sites)

    def __bool__(self) -> bool:
        """Return True if no site has a problem."""
        return not (self.ill or self.lacking or self.drifting or self.silent or self.restarting)


def _summarize(sites: Sequence[str]) -> str:
    omitted_count = len(sites) - SUMMARY_SITES_MAX
    suffix = f" and {omitted_count} more" if omitted_count > 0 else ""
    return ", ".join(sites[:SUMMARY_SITES_MAX]) + suffix


@dataclass(frozen=True, slots=True)
class SiteEvidence:
    """What the cluster knows about one site of a rollout.

    Attributes:
        changed: The revision since which the site's keys have the rollout's values.
        is_lacking: Whether a key has another value, or an edge has not received the change.
        is_drifting: Whether a program runs with another value of a setting of the rollout.
        bad: The revision of the latest report of bad health, or 0 if no program is bad.
        detail: The detail of that report.
        probe: The revision of the latest probe, or 0 if there is none.
        answered: The revision up to which all of the site's programs and edges have answered
            probes. None if the site has no report.
        uptime: The shortest uptime in the programs' answers, in seconds. Infinite if none has one.
    """

    changed: int
    is_lacking: bool
    is_drifting: bool
    bad: int
    detail: str
    probe: int
    answered: int | None
    uptime: float

    def has_answered(self, probe: int) -> bool:
        """Return True if the site reports, and all its reporters have seen the given probe."""
        return self.answered is not None and self.answered >= probe


def build_health(
    sites: Mapping[str, SiteEvidence], silent: Iterable[str], restarting: Iterable[str]
) -> Health:
    """Return the problems of the given sites. The caller has judged their answers to probes."""
    return Health(
        {site: each.detail for site, each in sites.items() if each.bad},
        tuple(site for site, each in sites.items() if each.is_lacking),
        tuple(site for site, each in sites.items() if each.is_drifting),
        tuple(silent),
        tuple(restarting),
    )


class EvidenceReader:
    """A reader of the evidence about the sites that one rollout has reached.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
        rollout: The rollout.
    """

    def __init__(self, client: FleetClient, machine: str, rollout: ObservedRollout) -> None:
        self._client = client
        self._machine = machine
        self._rollout = rollout
        self._store = EdgeConfigClient(client, machine)
        self._steps = StepExecutor(client, machine)
        self._values: dict[str, KeyValue | None] = {}
        # For the sites whose keys had the rollout's values: the revision since which they did.
        self._change_revisions: dict[str, int] = {}

    async def read(self, *, reread_keys: bool = True) -> dict[str, SiteEvidence]:
        """Return the evidence about each site.

        Args:
            reread_keys: If false, assume that the keys which had the rollout's values still do.
                A rollout may have a million keys, which is too many for every poll.
        """
        rollout = self._rollout
        self._values = self._values or await self._steps.read_new_values(rollout)
        if reread_keys:
            self._change_revisions.clear()
        evidence: dict[str, SiteEvidence] = {}
        reached_sites = rollout.plan.sites[: rollout.state.reached]
        for sites in batched(reached_sites, READ_BATCH_MAX, strict=False):
            await self._read_changes([each for each in sites if each not in self._change_revisions])
            reports = dict(zip(sites, await self._read_reports(sites), strict=True))
            drifting = await self._find_drifting(reports)
            for site, items in reports.items():
                changed = self._change_revisions.get(site)
                evidence[site] = _build_evidence(site, items, changed, is_drifting=site in drifting)
        return evidence

    async def _read_changes(self, sites: Sequence[str]) -> None:
        """Record the change revision of each site whose keys have the rollout's values."""
        revisions = dict.fromkeys(sites, 0)
        for setting, value in self._values.items():
            keys = {site: f"{site}/{setting}" for site in revisions}
            existing = await self._steps.read(list(keys.values()))
            # A deleted key has no revision, but its previous value was saved at the same one.
            prefix = "" if value else backup_prefix(self._rollout.name)
            dated = (
                existing if value else await self._steps.read([prefix + k for k in keys.values()])
            )
            for site, key in keys.items():
                if not has_same_value(existing.get(key), value):
                    del revisions[site]
                elif item := dated.get(prefix + key):
                    revisions[site] = max(revisions[site], item.mod_revision)
        self._change_revisions |= revisions

    async def _read_reports(self, sites: Sequence[str]) -> list[list[KeyValue]]:
        queries = [range_query(reports_prefix(site)) for site in sites]
        outcomes = await self._client.read_many(self._machine, queries)
        reports = []
        for site, outcome in zip(sites, outcomes, strict=True):
            if not isinstance(outcome, Done):
                raise RequestRefused(outcome.reason)
            page = decode_page(outcome.data)
            items = list(page.items)
            while page.next_key is not None:
                page = await self._store.page(reports_prefix(site), start=page.next_key)
                items += page.items
            reports.append(without_superseded(items))
        return reports

    async def _find_drifting(self, reports: Mapping[str, Sequence[KeyValue]]) -> set[str]:
        """Return the sites at which a running value differs from what this rollout configures.

        That includes a value which a device inherits from a default that the rollout writes, and
        one which it inherits because the rollout deletes its own.
        """
        # The site, the running value, the keys that may supply it, and those of them that are ours.
        running: list[tuple[str, object, list[str], set[str]]] = []
        for site, items in reports.items():
            rollout_keys = {f"{site}/{setting}" for setting in self._values}
            for _, report in _program_reports(items):
                for name, value in report.running_values.items() if report else ():
                    keys = source_keys(f"{site}/{name}")
                    if ours := rollout_keys.intersection(keys):
                        running.append((site, value, keys, ours))
        drifting: set[str] = set()
        # Each round reads one more level of defaults, for the values that have no source yet.
        while running:
            next_keys = {keys[0]: self._new_value(site, keys[0]) for site, _, keys, _ in running}
            existing = await self._steps.read(
                [
                    key
                    for key, value in next_keys.items()
                    if value is None and not find_key_error(key, DEFAULT_LIMITS)
                ]
            )
            unresolved = []
            for site, value, (key, *defaults), ours in running:
                item = next_keys[key] or existing.get(key)
                if item is None:
                    if defaults:
                        unresolved.append((site, value, defaults, ours))
                elif not ours.issubset(defaults) and not values_match(
                    plain(item.value, item.content_type), value
                ):
                    drifting.add(site)
            running = unresolved
        return drifting

    def _new_value(self, site: str, key: str) -> KeyValue | None:
        """Return the value that the rollout writes to a key of the site, if it writes one."""
        setting = key.removeprefix(f"{site}/")
        return None if setting == key else self._values.get(setting)


def _program_reports(items: Iterable[KeyValue]) -> list[tuple[KeyValue, ProgramReport | None]]:
    return [
        (item, ProgramReport.decode(item.value))
        for item in items
        if (reporter := parse_report_key(item.key)) and not reporter.is_edge
    ]


def _build_evidence(
    site: str, items: Sequence[KeyValue], changed: int | None, *, is_drifting: bool
) -> SiteEvidence:
    """Combine a site's reports. ``changed`` is None if a key lacks the rollout's value."""
    programs = _program_reports(items)
    edges = [
        EdgeReport.decode(item.value)
        for item in items
        if (reporter := parse_report_key(item.key)) and reporter.is_edge
    ]
    bad, detail = max(
        (
            (item.mod_revision, each.detail)
            for item, each in programs
            if each and each.health == "bad"
        ),
        default=(0, ""),
    )
    # A malformed report is no answer. An edge answers by reporting that its copy has the probe.
    answers = [each.probe if each else 0 for _, each in programs]
    answers += [each.through if each and not each.stopped else 0 for each in edges]
    return SiteEvidence(
        changed=changed or 0,
        is_lacking=changed is None or any(each and each.through < changed for each in edges),
        is_drifting=is_drifting,
        bad=bad,
        detail=detail,
        probe=next((item.mod_revision for item in items if item.key == probe_key(site)), 0),
        answered=min(answers, default=None),
        uptime=min(
            (each.uptime for _, each in programs if each and each.uptime is not None), default=inf
        ),
    )
