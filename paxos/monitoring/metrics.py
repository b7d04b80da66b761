"""A node's Prometheus metrics: their names, units and help texts.

Dashboards and alerts rely on the names, so metrics are only ever added. The values come from the
node's status and from the operating system. Labels have low cardinality: none holds a client, key
or address.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Any

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, ProcessCollector
from prometheus_client import generate_latest as text_of
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from paxos.core.config import Part
from paxos.core.messages import Status
from paxos.operations.fault_tolerance import promised_failures, tolerated_failures
from paxos.operations.policy import count_policy_problems
from paxos.runtime.network.request_stats import LATENCY_BOUNDS_S, RequestTotals
from paxos.runtime.user_code.stalls import CAUSES as STALL_CAUSES
from paxos.security.credentials import listener_credentials
from paxos.support.release import version

if TYPE_CHECKING:
    from paxos.monitoring.dashboard import Backlogs
    from paxos.runtime.reporting.metrics import NodeMetrics

GAUGES = {
    "paxos_has_leader": "1 if the node knows of a leader.",
    "paxos_is_leader": "1 if the node is the leader.",
    "paxos_promised_round": "Round of the highest promised ballot. Increases with elections.",
    "paxos_decided_slot": "Last slot up to which the node knows every decision.",
    "paxos_applied_slot": "Last slot applied to the state machines. Absent on a witness.",
    "paxos_snapshot_slot": "Last slot in the node's latest snapshot, or 0 if there is none.",
    "paxos_configuration_version": "Version of the latest decided configuration.",
    "paxos_voters": "Number of voters in the latest configuration.",
    "paxos_voters_connected": "Number of voters connected to the node, including itself.",
    "paxos_failures_tolerated": "Number of voters that the latest configuration can lose.",
    "paxos_failures_promised": "Failures that the node's peer list, if any, should tolerate.",
    "paxos_client_connections": "Number of open client connections.",
    "paxos_client_sessions": "Number of client sessions in the session table.",
    "paxos_pending_bytes": "Size of the commands that the leader has received but not decided.",
    "paxos_disk_used_bytes": "Disk space used by the log and snapshots, including preallocation.",
    "paxos_disk_free_bytes": "Free space on the file system of the data directory.",
    "paxos_disk_full": "1 if the node has too little disk space to vote.",
    "paxos_damaged_places": "Corrupt log regions found at startup and not yet repaired.",
    "paxos_snapshot_failed": "1 if the last snapshot could not be saved or downloaded.",
    "paxos_differing_nodes": "Number of nodes whose results diverged from this node's.",
    "paxos_certificate_end_timestamp_seconds": "Expiry time of the node's TLS certificate, if any.",
    "paxos_archive_lag_seconds": "Age of the oldest write that the archive, if any, may lack.",
    "paxos_archive_failing": "1 if archiving has stopped, or the archive cannot be restored.",
    "paxos_archive_cleanup_failing": "1 if archiving works, but files are not expired or merged.",
    "paxos_archive_gaps": "Gaps in the archive's retention period that nobody has accepted.",
    "paxos_policy_problems": "Lost, misspelled or unusable settings that weaken the protection.",
}
"""The help text of each gauge.

Slots are gauges, not counters, because they can decrease slightly after a restart, which Prometheus
would treat as a counter reset.
"""

QUOTA_GAUGES = {
    "paxos_state_bytes": "Size of a state machine's current data.",
    "paxos_history_bytes": "Size of a state machine's history: old values, or finished tasks.",
    "paxos_state_quota_bytes": "State size at which commands that add data are rejected.",
    "paxos_history_quota_bytes": "History size above which the oldest entries are discarded.",
}
"""Gauges with the label ``machine``, in the order of the fields of ``Usage``."""

KEY_GAUGES = {
    "paxos_idempotency_keys": "Number of idempotency keys of a typed state machine.",
    "paxos_idempotency_keys_bytes": "Size of those keys and their results.",
    "paxos_idempotency_keys_quota_bytes": "Size at which commands with new keys are rejected.",
}
"""Gauges with the label ``machine``, in the order of the fields of ``KeyUsage``."""

FEED_GAUGES = {
    "paxos_feed_bytes": "Size of the recent changes that this node keeps for a change feed.",
    "paxos_feed_limit_bytes": "Size above which the oldest of those changes are discarded.",
    "paxos_feed_seconds": "Time that they cover. A consumer that is further behind starts over.",
}
"""Gauges with the label ``machine``, in the order of the fields of ``FeedUsage``."""

EDGE_GAUGES = {
    "paxos_edge_connected": "1 if the edge follows its cluster.",
    "paxos_edge_staleness_seconds": "Upper bound on the age of the edge's copy; +Inf if unknown.",
    "paxos_edge_revision": "Revision of the edge's copy.",
    "paxos_edge_pending_writes": "Number of writes that the edge has not uploaded yet.",
    "paxos_edge_uploads_refused": "1 if the cluster is reachable but refuses the edge's writes.",
    "paxos_edge_send_fill_ratio": "Used fraction of the send queue; 1 if its disk is nearly full.",
}
"""Gauges that only an edge has."""

SEND_GAUGES = {
    "paxos_edge_send_pending": "Number of sent commands that the cluster has not confirmed.",
    "paxos_edge_send_pending_bytes": "What those commands count toward the edge's queue size.",
    "paxos_edge_send_oldest_seconds": "Age of the oldest of those commands, or 0.",
    "paxos_edge_send_rejected": "Number of rejected commands that nobody has dismissed.",
    "paxos_edge_send_held": "1 if the cluster is reachable but does not take the commands.",
}
"""An edge's gauges with the label ``machine``, in the order of ``_send_queue_values``."""


class PrometheusCollector(Collector):
    """Renders a node's metrics in the Prometheus text format.

    Args:
        directory: The node's data directory, or None if its log is not on disk.
    """

    kind = CONTENT_TYPE_LATEST
    """The HTTP content type."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._version = version()
        self._metrics: NodeMetrics
        self._backlogs: Backlogs = {}
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)

    def text(self, metrics: NodeMetrics, backlogs: Backlogs | None = None) -> bytes:
        """Render the metrics of a node.

        This reads files, so call it in a worker thread. It is not thread-safe.
        """
        self._metrics, self._backlogs = metrics, backlogs or {}
        return text_of(self) + text_of(self._registry)

    def collect(self) -> Iterable[Metric]:
        """Yield the node's metrics to ``prometheus_client``."""
        replica, runtime = self._metrics
        labels = {
            "node": str(replica.node),
            "part": runtime.initial_role.name.lower(),
            "version": self._version,
        }
        yield InfoMetricFamily("paxos_node", "ID, member role and version of the node.", labels)
        gauges = _node_gauges(self._metrics)
        if self._directory is not None:
            disk = os.statvfs(self._directory)
            gauges["paxos_disk_free_bytes"] = disk.f_bavail * disk.f_frsize
        for name, value in gauges.items():
            yield GaugeMetricFamily(name, GAUGES[name], value)
        for name, value in _edge_gauges(runtime.edge).items():
            yield GaugeMetricFamily(name, EDGE_GAUGES[name], value)
        if runtime.edge is not None:
            yield from _usage_gauges(SEND_GAUGES, _send_queue_values(runtime.edge))
        yield from _usage_gauges(QUOTA_GAUGES, runtime.quotas)
        yield from _usage_gauges(KEY_GAUGES, runtime.idempotency_keys)
        yield from _usage_gauges(FEED_GAUGES, runtime.feeds)
        yield CounterMetricFamily("paxos_syncs_total", "Number of log fsyncs.", runtime.syncs)
        yield CounterMetricFamily(
            "paxos_sync_seconds_total", "Total duration of log fsyncs.", runtime.sync_s
        )
        yield CounterMetricFamily(
            "paxos_snapshot_sent_bytes_total",
            "Bytes of snapshots sent to peers and clients.",
            runtime.served_bytes,
        )
        dropped = CounterMetricFamily(
            "paxos_dropped_total", "Messages and connections dropped.", labels=["reason"]
        )
        for reason, count in (*replica.dropped.items(), *runtime.dropped.items()):
            dropped.add_metric([reason], count)
        yield dropped
        yield from _stall_metrics(runtime.stalls)
        yield from _request_metrics(runtime.requests)
        versions = GaugeMetricFamily(
            "paxos_machine_version",
            "Version in force of a typed or versioned state machine.",
            labels=["machine"],
        )
        for machine, status in replica.machines.items():
            if status.version is not None:
                versions.add_metric([machine], status.version)
        yield versions
        yield from _backlog_metrics(self._backlogs)


def _backlog_metrics(backlogs: Backlogs) -> Iterable[Metric]:
    names = ["machine", "kind", "node_kind", "labels"]
    ready = GaugeMetricFamily("paxos_tasks_ready", "Tasks waiting for a worker.", labels=names)
    age = GaugeMetricFamily(
        "paxos_tasks_oldest_ready_seconds",
        "Time that the oldest ready task has waited.",
        labels=names,
    )
    for machine, rows in backlogs.items():
        for row in rows:
            labels = [machine, *(row[name] for name in names[1:])]
            ready.add_metric(labels, row["ready"])
            age.add_metric(labels, max(0, time.time() - row["since"]))
    return ready, age


def _stall_metrics(stalls: Mapping[str, Mapping[str, Any]]) -> Iterable[Metric]:
    counts = CounterMetricFamily(
        "paxos_stalls_total", "Stalls of the event loop of 0.1 s or more.", labels=["cause"]
    )
    seconds = CounterMetricFamily(
        "paxos_stall_seconds_total", "Total duration of those stalls.", labels=["cause"]
    )
    for cause in STALL_CAUSES:  # a series that starts at 0 lets ``rate`` see the first stall
        counts.add_metric([cause], stalls[cause]["count"] if cause in stalls else 0)
        seconds.add_metric([cause], stalls[cause]["total_s"] if cause in stalls else 0)
    return counts, seconds


def _request_metrics(totals: RequestTotals) -> Iterable[Metric]:
    requests = CounterMetricFamily(
        "paxos_requests_total", "Commands and reads (including watches) answered.", labels=["kind"]
    )
    errors = CounterMetricFamily(
        "paxos_request_errors_total",
        "Requests that a state machine or the ACL rejected (failed), that had no session (expired),"
        " or that a limit turned away (refused, overloaded).",
        labels=["kind", "reason"],
    )
    for kind, counts in (("command", totals.commands), ("read", totals.reads)):
        requests.add_metric([kind], counts.total())
        for status in (Status.FAILED, Status.EXPIRED, Status.REFUSED):
            errors.add_metric([kind, status.name.lower()], counts[status])
    errors.add_metric(["command", "overloaded"], totals.overloads)
    yield from (requests, errors)
    yield CounterMetricFamily(
        "paxos_redirects_total", "Clients redirected to the leader.", totals.redirects
    )
    yield CounterMetricFamily(
        "paxos_leader_changes_total",
        "Changes of the leader seen by the node.",
        totals.leader_changes,
    )
    bounds = [*(str(float(bound)) for bound in LATENCY_BOUNDS_S), "+Inf"]
    yield HistogramMetricFamily(
        "paxos_commit_duration_seconds",
        "Time from a command's arrival to its response, for one command per connection at a time.",
        buckets=list(zip(bounds, accumulate(totals.latency_buckets), strict=True)),
        sum_value=totals.latency_sum_s,
    )


def _usage_gauges(
    gauges: Mapping[str, str], usages: Mapping[str, tuple[float, ...]]
) -> Iterator[GaugeMetricFamily]:
    for position, (name, text) in enumerate(gauges.items()):
        gauge = GaugeMetricFamily(name, text, labels=["machine"])
        for machine, usage in usages.items():
            gauge.add_metric([machine], usage[position])
        yield gauge


def _send_queue_values(edge: Mapping[str, Any]) -> dict[str, tuple[float, ...]]:
    return {
        queue["machine"]: (
            queue["pending"],
            queue["pending_bytes"],
            queue["oldest_s"] or 0,
            queue["rejected"],
            queue["hold"] is not None,
        )
        for queue in edge["send_queues"]
    }


def _edge_gauges(edge: Mapping[str, Any] | None) -> dict[str, float]:
    if edge is None:
        return {}
    return {
        "paxos_edge_connected": edge["connected"],
        "paxos_edge_staleness_seconds": math.inf if edge["age_s"] is None else edge["age_s"],
        "paxos_edge_revision": edge["revision"],
        "paxos_edge_pending_writes": edge["pending_writes"],
        "paxos_edge_uploads_refused": edge["upload_trouble"] is not None,
        "paxos_edge_send_fill_ratio": edge["send_fill"],
    }


def _node_gauges(metrics: NodeMetrics) -> dict[str, float]:
    replica, runtime = metrics
    configuration = runtime.latest_configuration.configuration
    voters = {member.node for member in configuration.members if member.part is not Part.LEARNER}
    # The results may also differ from those of a node that has since stopped or restarted.
    is_held = replica.confirmation is not None and bool(replica.confirmation.refusal)
    gauges: dict[str, float] = {
        "paxos_has_leader": replica.leader != 0,
        "paxos_is_leader": replica.role == "leader",
        "paxos_promised_round": replica.promised.round,
        "paxos_decided_slot": replica.decided_through,
        "paxos_snapshot_slot": 0 if runtime.snapshot is None else runtime.snapshot.through,
        "paxos_configuration_version": configuration.version,
        "paxos_voters": len(voters),
        "paxos_voters_connected": len(voters & {replica.node, *runtime.peers}),
        "paxos_failures_tolerated": tolerated_failures(configuration.quorums),
        "paxos_failures_promised": promised_failures(runtime.formation),
        "paxos_client_connections": runtime.connections,
        "paxos_client_sessions": replica.sessions,
        "paxos_pending_bytes": replica.pending_bytes,
        "paxos_disk_used_bytes": runtime.disk_bytes,
        "paxos_disk_full": replica.disk_full,
        "paxos_damaged_places": len(runtime.corruption),
        "paxos_snapshot_failed": bool(runtime.snapshot_error),
        "paxos_differing_nodes": len(replica.differs) or is_held,
    }
    if runtime.initial_role is not Part.WITNESS:
        gauges["paxos_applied_slot"] = replica.applied_through
    if (archive := runtime.archive) is not None:
        gauges["paxos_archive_lag_seconds"] = archive["lag_s"]
        gauges["paxos_archive_failing"] = archive["is_failing"]
        gauges["paxos_archive_cleanup_failing"] = bool(archive["error"]) > archive["is_failing"]
        gauges["paxos_archive_gaps"] = len(archive["gaps"])
    if runtime.policy is not None:
        gauges["paxos_policy_problems"] = count_policy_problems(
            runtime.policy,
            is_witness=runtime.initial_role is Part.WITNESS,
            members=len(configuration.members),
        )
    if runtime.url in listener_credentials:
        gauges["paxos_certificate_end_timestamp_seconds"] = listener_credentials[
            runtime.url
        ].own.ends
    return gauges
