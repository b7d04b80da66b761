"""The read-only cluster dashboard at ``/``, and its data at ``/status.json``.

The data is cached, so many viewers cost no more than one. The page is ``cluster.html``.

The node reads the data with its own permissions, and the HTTP listener does not authenticate
viewers. All stored values are therefore redacted, unless the operator chooses to show them.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import trio

from paxos import connect
from paxos.core.state_machine import StateMachine
from paxos.errors import NoReplicaReachable, RequestFailed, RequestRefused
from paxos.fleet.sites import STATES_BY_SEVERITY as SITE_STATES
from paxos.fleet.sites import SiteStatusReader, site_to_json
from paxos.monitoring.findings import check_sites, check_tasks
from paxos.monitoring.http import Page
from paxos.monitoring.machine_summary import summarize_machines
from paxos.monitoring.page import load_page
from paxos.operations.diagnostics import Diagnostic, check_divergence, diagnose
from paxos.operations.live import LiveCluster
from paxos.operations.status import NodeResponse, cluster_document, match_responses
from paxos.runtime.network.request_stats import HISTORY_INTERVALS, INTERVAL_S
from paxos.runtime.reporting.redaction import REDACTED, redacted_status
from paxos.support.url_secrets import without_url_secrets
from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import MICRO, NODE_KINDS, NODE_STATES, STATE_NAMES, Backlog
from statemachines.task_log.machine import TaskLog

if TYPE_CHECKING:
    from paxos.client.client import Client
    from paxos.runtime.node import Node

Backlogs = Mapping[str, list[dict[str, Any]]]
"""The groups of ready tasks, by the name of their task log."""

CACHE_TTL_S = 1.0
"""How long the document is cached."""

SITES_TTL_S = 10.0
"""Minimum time for which the fleet's sites are cached. Reading them scans all keys."""

TTL_TO_SCAN_TIME_RATIO = 50
"""The sites stay cached for at least this many times the duration of the last scan."""

SITES_MAX = 100
"""Maximum number of sites shown. Unhealthy sites come first."""

EXPIRED_WORKER_DISPLAY_S = 3600
"""How long a lapsed worker is shown. A worker with a generated name never comes back."""

TIMEOUT_S = 2.0
"""Timeout for each replica's status. The page does not wait longer for a replica to respond."""


class Dashboard:
    """The dashboard that one node serves.

    Args:
        node: The node.
        machines: The node's state machines.
        client: A client that reads from this node's local state.
        transport_for: Returns the transport for a URL.
        shows_values: Whether to show stored values.
    """

    def __init__(
        self,
        node: Node,
        machines: Mapping[str, StateMachine],
        client: Client,
        transport_for: connect.TransportFor,
        shows_values: bool = False,
    ) -> None:
        self._shows_values = shows_values
        self._node = node
        # An edge has only a part of the store, so it cannot judge the fleet.
        self._machines = {} if node.status()["is_edge"] else machines
        self._client = client
        self._transport_for = transport_for
        self._page = load_page()
        self._lock = trio.Lock()
        self._cached_document = b""
        self._expires_at = 0.0
        self._fleet_caches: dict[str, _FleetCache] = {}

    async def page(self) -> Page:
        """Return the HTML page, whose script polls the JSON document."""
        return self._page

    def backlogs(self) -> Backlogs:
        """Return the ready tasks of each task log, from this node's local state."""
        logs = ((name, each) for name, each in self._machines.items() if isinstance(each, TaskLog))
        return {name: [_backlog_fields(row) for row in log.backlog()] for name, log in logs}

    async def document(self) -> Page:
        """Return the cluster's state as JSON, a superset of ``paxos status --json``."""
        async with self._lock:
            if trio.current_time() >= self._expires_at:
                status = without_url_secrets(await self._collect_status())
                # ASCII, because a stored report may contain a lone surrogate, which UTF-8 cannot.
                self._cached_document = json.dumps(status).encode()
                self._expires_at = trio.current_time() + CACHE_TTL_S
            return Page(200, self._cached_document, "application/json")

    async def _collect_status(self) -> dict[str, Any]:
        status = self._node.status()
        live = LiveCluster([self._node.url], status["cluster_id"], TIMEOUT_S, self._transport_for)
        statuses = await live.ask_members()
        machine_diagnostics: list[Diagnostic] = []
        responding = [each for each in statuses.values() if not isinstance(each, str)]
        machines = await self._machines_document(responding, machine_diagnostics)
        if not self._shows_values:
            statuses = {
                url: each if isinstance(each, str) else redacted_status(each)
                for url, each in statuses.items()
            }
            machines["fleets"] = {
                name: fleet | {"sites": [_redacted_site(site) for site in fleet["sites"]]}
                for name, fleet in machines["fleets"].items()
            }
        responses = match_responses(statuses, {})
        document = cluster_document(status["cluster_id"], responses)
        diagnostics = diagnose(document, responses)
        divergence = check_divergence(document)
        if divergence:
            diagnostics.insert(0, divergence)
        diagnostics += machine_diagnostics
        diagnostics.sort(key=lambda each: not each.is_urgent)
        own = [n for n, m in self._machines.items() if not isinstance(m, EdgeConfig | TaskLog)]
        reports = [each.document for each in responses if each.document]
        return {
            **document,
            "asked": self._node.id,
            "time": time.time(),
            "values_hidden": not self._shows_values,
            "findings": [finding._asdict() for finding in diagnostics],
            "writes": _command_time_series(responses),
            **machines,
            **summarize_machines(own, reports),
        }

    async def _machines_document(
        self, statuses: Sequence[Mapping[str, Any]], diagnostics: list[Diagnostic]
    ) -> dict[str, Any]:
        """Summarize the configuration stores and task logs from this node's local state.

        A diagnostic is appended to ``diagnostics`` for each problem of a site or task, and for each
        state machine that this node cannot read.
        """
        configurations: dict[str, Any] = {}
        fleets: dict[str, Any] = {}
        tasks: dict[str, Any] = {}
        for name, machine in self._machines.items():
            try:
                if isinstance(machine, EdgeConfig):
                    stats = await EdgeConfigClient(self._client, name).stats("local")
                    configurations[name] = {"keys": stats.keys, "revision": stats.revision}
                    fleet = self._fleet_caches.setdefault(name, _FleetCache(self._client, name))
                    if sites := await fleet.document(statuses):
                        fleets[name] = sites
                        diagnostics += check_sites(name, sites["states"])
                elif isinstance(machine, TaskLog):
                    tasks[name] = await _task_log_summary(TaskLogClient(self._client, name))
                    diagnostics += check_tasks(name, tasks[name]["states"])
            except RequestFailed as error:  # this node lacks the permission
                text, _, remedy = str(error).partition("; ")
                diagnostics.append(Diagnostic(f"{name} is not shown: {text}", remedy))
            except (NoReplicaReachable, RequestRefused) as error:  # it may be fetching a snapshot
                remedy = "If this persists, open the dashboard of another node."
                diagnostics.append(Diagnostic(f"{name} is not shown: {error}", remedy))
        return {"configurations": configurations, "fleets": fleets, "tasks": tasks}


class _FleetCache:
    """The cached site status of one configuration store, from this node's local state.

    Args:
        client: A client that reads from this node's local state.
        machine: The name of the configuration store.
    """

    def __init__(self, client: Client, machine: str) -> None:
        # Process the keys in a thread, so that a large store does not stall the node.
        self._site_reader = SiteStatusReader(client, machine, "local", trio.to_thread.run_sync)
        self._cached_document: dict[str, Any] = {}
        self._expires_at = 0.0

    async def document(self, statuses: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
        """Return the site counts by state and the sites to show. Empty if there are no sites."""

        async def get_statuses() -> Sequence[Mapping[str, Any]]:
            return statuses

        if trio.current_time() >= self._expires_at:
            start = trio.current_time()
            sites = await self._site_reader.read("", get_statuses)
            counts = Counter(site.state for site in sites)
            states = {state: counts[state] for state in SITE_STATES if counts[state]}
            rows = [site_to_json(site) for site in sites[:SITES_MAX]]
            fleet = {"time": time.time(), "states": states, "sites": rows}
            self._cached_document = fleet if sites else {}
            now = trio.current_time()
            self._expires_at = now + max(SITES_TTL_S, TTL_TO_SCAN_TIME_RATIO * (now - start))
        return self._cached_document


def _command_time_series(responses: Iterable[NodeResponse]) -> dict[str, Any]:
    """Merge the nodes' recent commands into series for the plots, oldest first.

    Each node counts what it answered as the leader. An interval without commands therefore has no
    rate, rather than zero, if a node is unreachable or has restarted since.
    """
    buckets: list[list[list[Any]]] = [[] for _ in range(HISTORY_INTERVALS)]
    covered_intervals = HISTORY_INTERVALS
    for response in responses:
        history = (response.document or {}).get("writes", {})
        covered_intervals = min(covered_intervals, history.get("covered", 0))
        for age, *values in history.get("intervals", ()):
            buckets[HISTORY_INTERVALS - age].append(values)
    rates, means, maxima = [], [], []
    for index, rows in enumerate(buckets):
        has_data = rows or HISTORY_INTERVALS - index <= covered_intervals
        samples = sum(row[1] for row in rows)
        rates.append(sum(row[0] for row in rows) / INTERVAL_S if has_data else None)
        means.append(sum(row[2] for row in rows) / samples if samples else None)
        maxima.append(max(row[3] for row in rows) if samples else None)
    return {"interval_s": INTERVAL_S, "per_s": rates, "mean_s": means, "max_s": maxima}


def _redacted_site(site: Mapping[str, Any]) -> dict[str, Any]:
    """Return a site with its setting names, but without values or application messages."""
    return {
        **site,
        "detail": site["detail"] and REDACTED,
        "drifts": [drift | {"wanted": REDACTED, "runs": REDACTED} for drift in site["drifts"]],
        "runs": dict.fromkeys(site["runs"], REDACTED),
    }


def _backlog_fields(row: Backlog) -> dict[str, Any]:
    return {
        "kind": row.kind,
        "node_kind": NODE_KINDS[row.node_kind],
        "labels": ",".join(map("=".join, row.labels)),
        "ready": row.ready,
        "since": row.since / MICRO,
    }


async def _task_log_summary(log: TaskLogClient) -> dict[str, Any]:
    stats = await log.stats("local")
    nodes = (await log.nodes("local")).nodes
    return {
        "states": dict(zip(STATE_NAMES.values(), stats.states, strict=True)),
        "backlog": [_backlog_fields(row) for row in await log.backlog("local")],
        "nodes": [
            {
                "name": node.spec.name,
                "state": NODE_STATES[node.state],
                "drained": node.drained,
                "claimed": node.claimed,
                "queued": node.queued,
            }
            for node in nodes
            if stats.time - node.until < EXPIRED_WORKER_DISPLAY_S * MICRO
        ],
    }


@asynccontextmanager
async def open_dashboard(
    node: Node,
    machines: Mapping[str, StateMachine],
    transport_for: connect.TransportFor,
    shows_values: bool = False,
) -> AsyncIterator[Dashboard]:
    """Provide a node's dashboard for the duration of the context."""
    cluster = node.status()["cluster_id"]
    async with connect.open_client(
        [node.url], cluster=cluster, near=node.url, timeout=TIMEOUT_S, transport_for=transport_for
    ) as client:
        yield Dashboard(node, machines, client, transport_for, shows_values)
