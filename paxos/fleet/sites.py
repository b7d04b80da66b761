"""Site status, computed by comparing each site's reports with its desired configuration.

The status uses only replicated state; sites are never contacted. This module defines when a site is
unhealthy, lagging or drifting. Values are cached by revision, so repeated reads fetch only the
values that changed.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, Protocol, TypeVar

from paxos.core.client_events import Done, Outcome
from paxos.core.state_machine import CommandFailed
from paxos.errors import RequestRefused
from paxos.fleet.key_layout import ReportKey, parse_report_key
from paxos.fleet.reports import EdgeReport, ProgramReport, is_same
from paxos.fleet.sync_status import SyncStatus, SyncStatuses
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
from statemachines.edge_config.inheritance import DEFAULTS
from statemachines.edge_config.json_client import plain
from statemachines.edge_config.kv.keys import is_path
from statemachines.edge_config.listing import read_listing
from statemachines.recipes.protocols import RecipeClient

T = TypeVar("T")

State = Literal["bad", "lags", "offline", "drifts", "changing", "fine"]
"""The status of a site. If several apply, the first in this list is used.

- "bad": a program reports bad health.
- "lags": the site is out of sync, and not merely because of a recent change.
- "offline": an edge of the site has stopped, or has missed two heartbeats.
- "drifts": a program is running with a value other than the configured one.
- "changing": the site has not received a recent change yet.
- "fine": none of the above.
"""

STATES: Final[tuple[State, ...]] = ("bad", "lags", "offline", "drifts", "changing", "fine")

GRACE_S: Final = 150.0
"""The seconds after a change until a site that has not received it counts as lagging.

The grace period is needed because sites report only once a minute.
"""

GETS: Final = 500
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
        seen: The time of the latest report by the site's edge, in seconds since the Unix epoch.
            With several edges, the earliest such time. None if the site has no edge.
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


@dataclass(frozen=True, slots=True)
class _Told:
    """A report with its author and the time it was written."""

    by: ReportKey
    report: EdgeReport | ProgramReport
    at: float


async def _here(function: Callable[..., T], *arguments: Any) -> T:
    return function(*arguments)


class Sites:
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
        run: Callable[..., Awaitable[Any]] = _here,
    ) -> None:
        self._client = client
        self._machine = machine
        self._level: Level = level
        self._store = EdgeConfigClient(client, machine)
        self._run = run
        self._values: dict[str, KeyValue] = {}  # cache of the values used by the last read

    async def read(self, below: str = "") -> tuple[Site, ...]:
        """Return the sites whose path starts with ``below``, sorted by severity, then name."""
        listed = await read_listing(self._store, [""], keys_only=True, level=self._level)
        keys: dict[str, KeySummary] = {item.key: item for item in listed.items}
        reports = await self._run(_reports_in, keys, below)
        values = await self._read(listed.revision, reports)
        told = [each for each in map(_told, values.values()) if each is not None]
        settings = await self._run(_settings_of, told, keys)
        wanted = await self._read(
            listed.revision, map(keys.__getitem__, dict.fromkeys(settings.values()))
        )
        self._values = values | wanted
        desired = {
            name: plain(wanted[key].value, wanted[key].content_type)
            for name, key in settings.items()
            if key in wanted
        }
        return await self._run(_judged, keys, told, desired) if told else ()

    async def _read(self, revision: int, wanted: Iterable[KeySummary]) -> dict[str, KeyValue]:
        """Return values at a revision, fetching only those that are not cached."""
        found: dict[str, KeyValue] = {}
        lacking: list[str] = []
        for each in wanted:
            known = self._values.get(each.key)
            if known is not None and known.mod_revision == each.mod_revision:
                found[each.key] = known
            else:
                lacking.append(each.key)
        for start in range(0, len(lacking), GETS):
            batch = lacking[start : start + GETS]
            try:
                found |= await self._values_at(revision, batch)
            except RevisionCompacted:
                # Current values can only make a site look out of sync until the next read.
                found |= await self._values_at(None, batch)
        return found

    async def _values_at(self, revision: int | None, keys: Sequence[str]) -> dict[str, KeyValue]:
        level: Level = "local" if self._level == "local" else "session"
        queries = [get_query(key, revision) for key in keys]
        found: dict[str, KeyValue] = {}
        for outcome in await self._client.read_many(self._machine, queries, level=level):
            if not isinstance(outcome, Done):
                error = decode_failure(CommandFailed(outcome.reason))
                raise error if isinstance(error, RevisionCompacted) else RequestRefused(str(error))
            if (item := decode_get(outcome.data).item) is not None:
                found[item.key] = item
        return found


def _told(item: KeyValue) -> _Told | None:
    by = parse_report_key(item.key)
    assert by is not None  # only report keys are passed in
    kind = EdgeReport if by.is_edge else ProgramReport
    report = kind.unpacked(item.value)
    return None if report is None else _Told(by, report, item.time / 1e6)


def _reports_in(keys: Mapping[str, KeySummary], below: str) -> list[KeySummary]:
    """Return the report keys of the sites whose path starts with ``below``."""
    return [item for key, item in keys.items() if key.startswith(below) and parse_report_key(key)]


def _settings_of(told: Iterable[_Told], keys: Mapping[str, object]) -> dict[str, str]:
    """Map each setting that programs report to the key that supplies its configured value."""
    found: dict[str, str] = {}
    for each in told:
        if isinstance(each.report, ProgramReport):
            for name in (_joined(each.by.site, name) for name in each.report.runs):
                key = _inherited(name, keys)
                if key is not None:
                    found[name] = key
    return found


def _joined(site: str, name: str) -> str:
    return f"{site}/{name}" if site else name


def _judged(
    keys: Mapping[str, KeySummary], told: Iterable[_Told], desired: Mapping[str, Any]
) -> tuple[Site, ...]:
    """Return the status of every site that has reported, sorted by severity, then name."""
    by_site: dict[str, list[_Told]] = defaultdict(list)
    for each in told:
        by_site[each.by.site].append(each)
    look = _Look(keys, desired, time.time())
    sites = [look.site(name, reports) for name, reports in by_site.items()]
    return tuple(sorted(sites, key=lambda site: (STATES.index(site.state), site.name)))


def _inherited(name: str, keys: Mapping[str, object]) -> str | None:
    """Return the key that supplies a setting: the device's own key, or the nearest default."""
    device, _, setting = name.rpartition("/")
    levels = device.split("/") if device else []
    above = (
        "/".join([*levels[:depth], DEFAULTS, setting]) for depth in reversed(range(len(levels)))
    )
    return next((key for key in (name, *above) if key in keys), None)


class _Look:
    """An evaluator of site status against one snapshot of the configuration.

    Args:
        keys: All keys in the store.
        desired: The configured value of each device setting.
        now: The current time, in seconds since the Unix epoch.
    """

    def __init__(
        self, keys: Mapping[str, KeySummary], desired: Mapping[str, Any], now: float
    ) -> None:
        self._holdings = SyncStatuses((key, item.mod_revision) for key, item in keys.items())
        self._path_holdings = SyncStatuses(
            (key, item.mod_revision) for key, item in keys.items() if is_path(key)
        )
        self._times = {item.mod_revision: item.time / 1e6 for item in keys.values()}
        self._desired = desired
        self._now = now

    def site(self, name: str, told: Sequence[_Told]) -> Site:
        """Compute the status of one site from its reports."""
        edges = [(each.report, each.at) for each in told if isinstance(each.report, EdgeReport)]
        programs = [each.report for each in told if isinstance(each.report, ProgramReport)]
        runs = {name: value for each in programs for name, value in each.runs.items()}
        drifts = tuple(self._drifts(name, runs))
        bad = [each for each in programs if each.health == "bad"]
        lag: State = "fine"
        revision = wanted = since = age = None
        if edges:
            # With several edges, the one furthest behind determines the site's status.
            report, at = min(edges, key=lambda edge: (edge[0].through, edge[1]))
            holding = (self._holdings if report.any_key else self._path_holdings).of(report.scope)
            lag = self._lag(report.holding, holding)
            revision, wanted = report.holding.revision, holding.revision
            since, age = report.received_at(at), report.age
        applies = {
            lag: True,
            "bad": bool(bad),
            "offline": any(report.is_offline(self._now - at) for report, at in edges),
            "drifts": bool(drifts),
        }
        state = next(each for each in STATES if applies.get(each))
        return Site(
            name=name,
            state=state,
            revision=revision,
            wanted=wanted,
            since=since,
            age=age,
            health=("bad" if bad else "ok") if programs else None,
            detail="; ".join(each.detail for each in bad or programs if each.detail),
            drifts=drifts,
            runs=runs,
            told=max(each.at for each in told),
            seen=min((at for _, at in edges), default=None),
        )

    def _lag(self, has: SyncStatus, wanted: SyncStatus) -> State:
        if has == wanted:
            return "fine"
        changed = self._times.get(wanted.revision, 0.0)
        is_new = wanted.revision > has.revision and self._now - changed < GRACE_S
        return "changing" if is_new else "lags"

    def _drifts(self, site: str, runs: Mapping[str, Any]) -> Iterable[Drift]:
        for name, value in runs.items():
            setting = _joined(site, name)
            if setting in self._desired and not is_same(self._desired[setting], value):
                yield Drift(name, self._desired[setting], value)


def site_fields(site: Site) -> dict[str, Any]:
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
            {"name": each.name, "wanted": _json(each.wanted), "runs": each.runs}
            for each in site.drifts
        ],
        "runs": dict(site.runs),
        "told": site.told,
        "seen": site.seen,
    }


def _json(value: Any) -> Any:
    return f"({len(value)} bytes)" if isinstance(value, bytes) else value
