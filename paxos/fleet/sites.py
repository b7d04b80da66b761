"""Site status, computed by comparing each site's reports with its desired configuration.

The status uses replicated state, and what the nodes know about the edges' connections; sites are
never contacted. This module defines when a site is unhealthy, lagging or drifting.
A read lists the sites' internal keys, and then only the settings that their reports concern. Values
are cached by revision, so repeated reads fetch only the values that changed.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import Any, Final, Literal, Protocol

from paxos.core.client.events import Done, Outcome
from paxos.core.state_machine import CommandFailed
from paxos.errors import RequestRefused
from paxos.fleet.backlog import Backlog
from paxos.fleet.key_layout import ReportKey, parse_report_key, probe_key, source_keys
from paxos.fleet.presence import Liveness, Presence
from paxos.fleet.reports import DEADLINE_MIN_S, EdgeReport, ProgramReport, values_match
from paxos.fleet.superseded import without_superseded
from paxos.fleet.sync_status import SyncStatus, SyncStatusIndex
from statemachines.common.client import Level
from statemachines.edge_config.client import (
    EdgeConfigClient,
    KeySummary,
    KeyValue,
    RevisionCompacted,
    decode_failure,
    decode_get,
    get_query,
)
from statemachines.edge_config.format import any_key_limits, check_pattern
from statemachines.edge_config.json_client import plain
from statemachines.edge_config.key_selection import KeySelection
from statemachines.edge_config.kv.keys import is_path
from statemachines.edge_config.listing import read_internal_keys, read_listing
from statemachines.recipes.protocols import RecipeClient

State = Literal[
    "bad", "held", "offline", "lags", "rejected", "drifts", "unknown", "changing", "fine"
]
"""The status of a site. If several apply, the first in this list is used.

- "bad": a program reports bad health.
- "held": the cluster does not take the commands that the site has sent.
- "offline": an edge of the site has stopped, has lost its connection, or has fallen silent.
- "lags": the site is out of sync, and not merely because of a recent change.
- "rejected": the cluster has rejected commands of the site, and nobody has dismissed them.
- "drifts": a program is running with a value other than the configured one.
- "unknown": there is no recent evidence that the site or one of its programs is running.
- "changing": the site has not received a recent change yet.
- "fine": none of the above.
"""

STATES_BY_SEVERITY: Final[tuple[State, ...]] = (
    "bad",
    "held",
    "offline",
    "lags",
    "rejected",
    "drifts",
    "unknown",
    "changing",
    "fine",
)

LAG_GRACE_PERIOD_S: Final = 150.0
"""The seconds after a change until a site that has not received it counts as lagging.

The grace period is needed because sites report only once a minute.
"""

REPORT_AGE_MAX_S: Final = 600.0
"""How long a program's report counts as a sign of life of a site that has no edge.

An unchanged report is not written, so an older one may be that of a healthy or of a dead program.
"""

NO_RECENT_REPORT: Final = "it has no edge, and no recent report"

READ_BATCH_MAX: Final = 500
"""Maximum number of queries in one batch."""


class FleetClient(RecipeClient, Protocol):
    """A client that supports batched reads, as this library's clients do."""

    async def read_many(
        self, machine: str, queries: Sequence[bytes], *, level: Level = "linearizable"
    ) -> Sequence[Outcome]:
        """Send several queries to a state machine, and return the outcome of each."""


@dataclass(frozen=True, slots=True)
class Drift:
    """A setting whose running value differs from its configured value."""

    name: str
    wanted: Any
    runs: Any


@dataclass(frozen=True, slots=True)
class Site:
    """The status of a site, as recorded in the cluster.

    Attributes:
        name: The site's path, such as ``site-7``.
        state: The overall status.
        revision: The revision of the latest change that the site's edge has received. With several
            edges, the edge that is furthest behind is used. None if the site has no edge.
        wanted: The revision of the latest change that the site should have.
        since: When the site reached ``revision``, in seconds since the Unix epoch on the cluster's
            clock.
        age: An upper bound on the staleness of the edge's copy when it reported, in seconds, or
            None if unknown.
        health: "bad" if any program reports bad health, otherwise "ok". None if no program has
            reported.
        detail: The health details that programs reported.
        drifts: The settings whose running value differs from the configured value.
        runs: All running values that programs reported, by setting name.
        told: The time of the latest report, in seconds since the Unix epoch.
        seen: The time of the last sign of life of the site's edge, in seconds since the Unix epoch.
            With several edges, an offline one counts first, and then the earliest time. Without
            an edge, it is ``told``.
        backlog: The sent commands that waited or were rejected at the site's edges, as of their
            last reports.
        offline_reason: Why an edge of the site counts as offline, or "". It is also set if a more
            severe state applies.
        state_since: A time since which the site has had ``state``, in seconds since the Unix epoch,
            or None if the reports do not tell. For "fine", it is ``since``.
        unknown_reason: Why the site's reports may be out of date, or "". It is also set if a more
            severe state applies.
    """

    name: str
    state: State
    revision: int | None
    wanted: int | None
    since: float | None
    age: float | None
    health: str | None
    detail: str
    drifts: tuple[Drift, ...]
    runs: Mapping[str, Any]
    told: float
    seen: float | None = None
    backlog: Backlog = field(default_factory=Backlog)
    offline_reason: str = ""
    state_since: float | None = None
    unknown_reason: str = ""


@dataclass(frozen=True, slots=True)
class _StoredReport:
    """A report with its author and the time it was written."""

    reporter: ReportKey
    report: EdgeReport | ProgramReport
    written_at: float


StatusSource = Callable[[], Awaitable[Iterable[Mapping[str, Any]]]]
"""Returns the status documents of the cluster's nodes."""


async def _run_inline[T](function: Callable[..., T], *arguments: Any) -> T:
    return function(*arguments)


class SiteStatusReader:
    """A reader of site status that caches values between calls.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
        level: The consistency level of the reads.
        run: An async function that runs the CPU-heavy steps, for example in a thread. These steps
            can be slow with 100,000 keys. By default they run in the calling task.
    """

    def __init__(
        self,
        client: FleetClient,
        machine: str = "config",
        level: Level = "linearizable",
        run: Callable[..., Awaitable[Any]] = _run_inline,
    ) -> None:
        self._client = client
        self._machine = machine
        self._read_level: Level = level
        self._store = EdgeConfigClient(client, machine)
        self._run = run
        self._value_cache: dict[str, KeyValue] = {}  # cache of the values used by the last read

    async def read(
        self, prefix: str = "", statuses: StatusSource | None = None
    ) -> tuple[Site, ...]:
        """Return the sites whose path starts with ``prefix``, sorted by severity, then name.

        Without ``statuses``, only its reports tell whether an edge is offline.
        """
        revision, keys, values = await self._read_report_values(prefix)
        if not (reports := await self._run(_decode_reports, values.values())):
            self._value_cache = values
            return ()
        revision, summaries = await self._list_settings(reports, revision)
        keys = await self._run(_merge_summaries, keys, summaries)
        settings = await self._run(_setting_sources, reports, keys)
        configured_items = await self._read(
            revision, map(keys.__getitem__, dict.fromkeys(settings.values()))
        )
        self._value_cache = values | configured_items
        desired = {
            name: plain(configured_items[key].value, configured_items[key].content_type)
            for name, key in settings.items()
            if key in configured_items
        }
        has_edges = any(each.reporter.is_edge for each in reports)
        presence = Presence(await statuses() if statuses and has_edges else (), time.time())
        sites: tuple[Site, ...] = await self._run(_evaluate_sites, keys, reports, desired, presence)
        return sites

    async def read_holds(self) -> dict[str, str]:
        """Return the cause for each site whose sent commands are held. This reads no settings."""
        _, _, values = await self._read_report_values("")
        backlogs: dict[str, list[Backlog]] = defaultdict(list)
        for each in _decode_reports(values.values()):
            if isinstance(each.report, EdgeReport):
                backlogs[each.reporter.site].append(each.report.backlog)
        causes = ((site, Backlog.total(backlogs[site]).held) for site in sorted(backlogs))
        return {site: cause for site, cause in causes if cause}

    async def _read_report_values(
        self, prefix: str
    ) -> tuple[int, dict[str, KeySummary], dict[str, KeyValue]]:
        """Return a revision, all internal keys at it, and the reports of the sites in a prefix."""
        listing = await read_internal_keys(self._store, "", self._read_level)
        keys = {item.key: item for item in listing.items}
        report_keys = await self._run(_find_report_keys, keys, prefix)
        return listing.revision, keys, await self._read(listing.revision, report_keys)

    async def _list_settings(
        self, reports: Sequence[_StoredReport], revision: int
    ) -> tuple[int, Sequence[KeySummary]]:
        """List the keys that the reports concern, at ``revision`` if that is still retained."""
        selection = await self._run(_select_settings, reports)
        level: Level = "local" if self._read_level == "local" else "session"
        read = partial(read_listing, self._store, [""], keys_only=True, selection=selection)
        try:
            listing = await read(revision=revision, level=level)
        except RevisionCompacted:
            listing = await read(level=level)  # see ``_read``
        return listing.revision, listing.items

    async def _read(self, revision: int, summaries: Iterable[KeySummary]) -> dict[str, KeyValue]:
        """Return values at a revision, fetching only those that are not cached."""
        values: dict[str, KeyValue] = {}
        missing: list[str] = []
        for each in summaries:
            cached = self._value_cache.get(each.key)
            if cached is not None and cached.mod_revision == each.mod_revision:
                values[each.key] = cached
            else:
                missing.append(each.key)
        for start in range(0, len(missing), READ_BATCH_MAX):
            batch = missing[start : start + READ_BATCH_MAX]
            try:
                values |= await self._fetch_values(revision, batch)
            except RevisionCompacted:
                # Current values can only make a site look out of sync until the next read.
                values |= await self._fetch_values(None, batch)
        return values

    async def _fetch_values(self, revision: int | None, keys: Sequence[str]) -> dict[str, KeyValue]:
        level: Level = "local" if self._read_level == "local" else "session"
        queries = [get_query(key, revision) for key in keys]
        values: dict[str, KeyValue] = {}
        for outcome in await self._client.read_many(self._machine, queries, level=level):
            if not isinstance(outcome, Done):
                error = decode_failure(CommandFailed(outcome.reason))
                raise error if isinstance(error, RevisionCompacted) else RequestRefused(str(error))
            if (item := decode_get(outcome.data).item) is not None:
                values[item.key] = item
        return values


def _decode_reports(items: Collection[KeyValue]) -> list[_StoredReport]:
    return [each for each in map(_decode_report, without_superseded(items)) if each is not None]


def _decode_report(item: KeyValue) -> _StoredReport | None:
    reporter = parse_report_key(item.key)
    assert reporter is not None  # only report keys are passed in
    kind = EdgeReport if reporter.is_edge else ProgramReport
    report = kind.decode(item.value)
    return None if report is None else _StoredReport(reporter, report, item.time / 1e6)


def _find_report_keys(keys: Mapping[str, KeySummary], prefix: str) -> list[KeySummary]:
    """Return the report keys of the sites whose path starts with ``prefix``."""
    return [item for key, item in keys.items() if key.startswith(prefix) and parse_report_key(key)]


def _select_settings(reports: Iterable[_StoredReport]) -> KeySelection:
    """Select the scopes of the edges, and the keys that may supply what the programs run."""
    prefixes: set[str] = set()
    for each in reports:
        if isinstance(each.report, EdgeReport):
            prefixes.update(each.report.scope)
        else:
            for name in each.report.running_values:
                prefixes.update(source_keys(_setting_key(each.reporter.site, name)))
    return KeySelection(filter(_can_begin_key, prefixes), are_prefixes=True)


def _can_begin_key(prefix: str) -> bool:
    """A report may have any text, such as a lone surrogate, which no request can name."""
    try:
        check_pattern(prefix, any_key_limits())
    except CommandFailed:
        return False
    return True


def _merge_summaries(
    keys: Mapping[str, KeySummary], summaries: Iterable[KeySummary]
) -> dict[str, KeySummary]:
    merged = {**keys, **{item.key: item for item in summaries}}
    return {key: merged[key] for key in sorted(merged)}


def _setting_sources(
    reports: Iterable[_StoredReport], keys: Mapping[str, object]
) -> dict[str, str]:
    """Map each setting that programs report to the key that supplies its configured value."""
    sources: dict[str, str] = {}
    for each in reports:
        if isinstance(each.report, ProgramReport):
            for name in (
                _setting_key(each.reporter.site, name) for name in each.report.running_values
            ):
                key = _effective_key(name, keys)
                if key is not None:
                    sources[name] = key
    return sources


def _setting_key(site: str, name: str) -> str:
    return f"{site}/{name}" if site else name


def _evaluate_sites(
    keys: Mapping[str, KeySummary],
    all_reports: Iterable[_StoredReport],
    desired: Mapping[str, Any],
    presence: Presence,
) -> tuple[Site, ...]:
    """Return the status of every site that has reported, sorted by severity, then name."""
    reports_by_site: dict[str, list[_StoredReport]] = defaultdict(list)
    for each in all_reports:
        reports_by_site[each.reporter.site].append(each)
    evaluator = _SiteEvaluator(keys, desired, presence, time.time())
    sites = [evaluator.site(name, reports) for name, reports in reports_by_site.items()]
    return tuple(sorted(sites, key=lambda site: (STATES_BY_SEVERITY.index(site.state), site.name)))


def _effective_key(name: str, keys: Mapping[str, object]) -> str | None:
    """Return the key that supplies a setting: the device's own key, or the nearest default."""
    return next((key for key in source_keys(name) if key in keys), None)


class _SiteEvaluator:
    """An evaluator of site status against one snapshot of the configuration.

    Args:
        keys: The internal keys of the sites and the settings that they have, in order.
        desired: The configured value of each device setting.
        presence: What the nodes know about the edges' connections.
        now: The current time, in seconds since the Unix epoch.
    """

    def __init__(
        self,
        keys: Mapping[str, KeySummary],
        desired: Mapping[str, Any],
        presence: Presence,
        now: float,
    ) -> None:
        self._all_keys_sync_index = SyncStatusIndex(
            (key, item.mod_revision) for key, item in keys.items()
        )
        self._path_keys_sync_index = SyncStatusIndex(
            (key, item.mod_revision) for key, item in keys.items() if is_path(key)
        )
        self._revision_times = {item.mod_revision: item.time / 1e6 for item in keys.values()}
        self._keys = keys
        self._desired_values = desired
        self._presence = presence
        self._now = now

    def site(self, name: str, reports: Sequence[_StoredReport]) -> Site:
        """Compute the status of one site from its reports."""
        edge_reports = [
            (each.report, each.written_at)
            for each in reports
            if isinstance(each.report, EdgeReport)
        ]
        program_reports = [
            each.report for each in reports if isinstance(each.report, ProgramReport)
        ]
        running = {
            name: value for each in program_reports for name, value in each.running_values.items()
        }
        drifts = tuple(self._find_drifts(name, running))
        unhealthy_reports = [each for each in program_reports if each.health == "bad"]
        lag: State = "fine"
        revision = desired = since = age = changed_at = None
        if edge_reports:
            # With several edges, the one furthest behind determines the site's status.
            report, written_at = min(edge_reports, key=lambda edge: (edge[0].through, edge[1]))
            status = (
                self._all_keys_sync_index if report.covers_all_keys else self._path_keys_sync_index
            ).scope_status(report.scope)
            lag = self._lag_state(report.sync_status, status)
            revision, desired = report.sync_status.revision, status.revision
            since, age = report.received_at(written_at), report.age
            if desired > revision:  # a deletion leaves no time behind
                changed_at = self._revision_times.get(desired)
        seen, offline_reason, unknown_reason = self._judge_liveness(reports)
        if silent := self._find_silent_programs(name, reports):
            unknown_reason = f"no answer to a rollout from the program {', '.join(silent)}"
        backlog = Backlog.total(report.backlog for report, _ in edge_reports)
        state_flags = {
            lag: True,
            "bad": bool(unhealthy_reports),
            "offline": bool(offline_reason),
            "held": bool(backlog.held),
            "rejected": bool(backlog.rejected),
            "drifts": bool(drifts),
            "unknown": bool(unknown_reason),
        }
        state = next(each for each in STATES_BY_SEVERITY if state_flags.get(each))
        state_times = {
            "bad": min(
                (each.written_at for each in reports if each.report in unhealthy_reports),
                default=None,
            ),
            "offline": seen,
            "lags": changed_at,
            "changing": changed_at,
            "fine": since,
        }
        return Site(
            name=name,
            state=state,
            revision=revision,
            wanted=desired,
            since=since,
            age=age,
            health=("bad" if unhealthy_reports else "ok") if program_reports else None,
            detail="; ".join(
                each.detail for each in unhealthy_reports or program_reports if each.detail
            ),
            drifts=drifts,
            runs=running,
            told=max(each.written_at for each in reports),
            seen=seen,
            backlog=backlog,
            offline_reason=offline_reason,
            state_since=state_times.get(state),
            unknown_reason=unknown_reason,
        )

    def _judge_liveness(self, reports: Sequence[_StoredReport]) -> Liveness:
        """Judge a site by its worst edge, or by its latest report if it has no edge."""
        edges = [
            self._presence.judge(each.report, each.written_at)
            for each in reports
            if isinstance(each.report, EdgeReport)
        ]
        if edges:
            return min(
                edges,
                key=lambda edge: (not edge.offline_reason, not edge.unknown_reason, edge.seen),
            )
        told = max(each.written_at for each in reports)
        is_recent = self._now - told <= REPORT_AGE_MAX_S
        return Liveness(told, unknown_reason="" if is_recent else NO_RECENT_REPORT)

    def _find_silent_programs(self, site: str, reports: Iterable[_StoredReport]) -> list[str]:
        """Return the programs that have not reported since a probe, although they had time."""
        probe = self._keys.get(probe_key(site))
        if probe is None or self._now - probe.time / 1e6 <= DEADLINE_MIN_S:
            return []
        return [
            each.reporter.name
            for each in reports
            if not each.reporter.is_edge and each.written_at < probe.time / 1e6
        ]

    def _lag_state(self, actual: SyncStatus, desired: SyncStatus) -> State:
        if actual == desired:
            return "fine"
        changed_at = self._revision_times.get(desired.revision, 0.0)
        is_in_grace_period = (
            desired.revision > actual.revision and self._now - changed_at < LAG_GRACE_PERIOD_S
        )
        return "changing" if is_in_grace_period else "lags"

    def _find_drifts(self, site: str, running: Mapping[str, Any]) -> Iterable[Drift]:
        for name, value in running.items():
            setting = _setting_key(site, name)
            if setting in self._desired_values and not values_match(
                self._desired_values[setting], value
            ):
                yield Drift(name, self._desired_values[setting], value)


def site_to_json(site: Site) -> dict[str, Any]:
    """Return a site as a JSON object. Scripts and the dashboard depend on the field names."""
    return {
        "site": site.name,
        "state": site.state,
        "revision": site.revision,
        "wanted": site.wanted,
        "since": site.since,
        "age": site.age,
        "health": site.health,
        "detail": site.detail,
        "drifts": [
            {"name": each.name, "wanted": to_json_value(each.wanted), "runs": each.runs}
            for each in site.drifts
        ],
        "runs": dict(site.runs),
        "told": site.told,
        "seen": site.seen,
        "backlog": asdict(site.backlog),
        "offline_reason": site.offline_reason,
        "state_since": site.state_since,
        "unknown_reason": site.unknown_reason,
    }


def to_json_value(value: Any) -> Any:
    """Replace a binary value with its size."""
    return f"({len(value)} bytes)" if isinstance(value, bytes) else value
