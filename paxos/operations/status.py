"""The cluster status document that ``paxos status --json`` prints.

Each node's fields come from ``paxos.runtime.reporting.status``. An unreachable node is reported as
a row, not as an error.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from paxos.client.admin.discovery import StatusResult, latest_configuration
from paxos.core.config import Member
from paxos.core.ids import NodeId, Slot
from paxos.input.quantities import duration_text
from paxos.logging.format_bytes import difference_text
from paxos.net.handshake import FOREIGN_CLUSTER_TEXT
from paxos.net.urls import normalize_url

NODE_STATUS_FIELDS = (
    "role",
    "ballot",
    "decided_through",
    "applied_through",
    "lag",
    "digest",
    "connections",
    "sessions",
    "disk_bytes",
    "disk_full",
    "part",
    "version",
    "snapshot",
    "compacted_through",
    "fetching",
    "unknown",
    "damage",
    "differs",
    "differences",
    "confirmation",
    "level_raise",
    "certificate",
    "waiting",
    "syncs",
    "sync_s",
    "sync_in_flight_s",
    "cpu_s",
    "quotas",
    "idempotency_keys",
    "feeds",
    "is_edge",
    "edge",
    "machines",
    "timer_errors",
    "enqueued",
    "without_worker",
    "formation",
    "archive",
    "policy",
    "code",
)
"""The fields reported for each node, besides its ID, URL and reachability.

A field is null if the node does not report it, for example because it runs an older release.
"""


class NodeResponse(NamedTuple):
    """One node's response: its status document, or the reason why there is none."""

    url: str
    node: int | None
    document: dict[str, Any] | None
    reason: str


def match_responses(
    statuses: Mapping[str, StatusResult], urls: Mapping[NodeId, str]
) -> list[NodeResponse]:
    """Match the responses, keyed by URL, to node IDs.

    The membership reported by the cluster takes precedence. If no node reports a membership, the
    IDs of unreachable nodes are taken from the cluster file.

    Args:
        statuses: The result of ``LiveCluster.ask_members``.
        urls: The node URLs from the cluster file. Empty if the operator gave URLs directly.
    """
    statuses = _keep_one_cluster(statuses)
    responses = [
        NodeResponse(url, None, None, each)
        if isinstance(each, str)
        else NodeResponse(url, each["node"], dict(each), "")
        for url, each in statuses.items()
    ]
    latest = latest_configuration(statuses.values())
    if latest is None:
        nodes = {normalize_url(url): node for node, url in urls.items()}
        return [
            each._replace(node=each.node or nodes.get(normalize_url(each.url)))
            for each in responses
        ]
    return _match_members(responses, latest.configuration.members, has_explicit_urls=not urls)


def _keep_one_cluster(statuses: Mapping[str, StatusResult]) -> Mapping[str, StatusResult]:
    """Keep the cluster that most nodes are in. The others' node IDs and slots do not compare."""
    ids = {
        url: each.get("cluster_id") for url, each in statuses.items() if not isinstance(each, str)
    }
    kept = next(iter(Counter(ids.values()).most_common(1)), ("",))[0]
    return {
        url: each
        if ids.get(url, kept) == kept
        else f"it {FOREIGN_CLUSTER_TEXT} {ids[url]}, not to {kept}"
        for url, each in statuses.items()
    }


def _match_members(
    responses: list[NodeResponse], members: Sequence[Member], *, has_explicit_urls: bool
) -> list[NodeResponse]:
    """Match the responses to the members.

    Args:
        responses: One response per URL.
        members: The members of the latest configuration.
        has_explicit_urls: Whether the operator gave the URLs directly. If so, unreachable URLs that
            belong to no member are included.
    """
    responding_nodes = {response.node for response in responses}
    rows: list[NodeResponse] = []
    for response in responses:
        # List a node once, even if it responds both directly and through a proxy.
        if response.document is not None and response.node not in {each.node for each in rows}:
            rows.append(response)
        members_at_url = [
            each for each in members if normalize_url(each.url) == normalize_url(response.url)
        ]
        for member in members_at_url:
            if member.node not in responding_nodes:
                reason = response.reason or f"node {response.node} responds at that URL"
                rows.append(NodeResponse(response.url, member.node, None, reason))
        if has_explicit_urls and not members_at_url and response.document is None:
            rows.append(response)
    return rows


def describe_divergence(nodes: Sequence[dict[str, Any]]) -> str:
    """Describe which nodes have diverged and at which slot. Return ``""`` if none have."""
    slots = {
        (min(node["node"], int(other)), max(node["node"], int(other))): slot
        for node in nodes
        for other, slot in (node["differs"] or {}).items()
    }
    if slots:
        pairs = [f"nodes {one} and {other}" for one, other in sorted(slots)]
        others = f" (as did {'; '.join(pairs[1:])})" if pairs[1:] else ""
        first = min(slots.values())
        text = (
            f"{pairs[0]} returned different results for the same commands{others}, starting at"
            f" slot {first}"
        )
        return f"{text}{_first_difference(nodes, first)}"
    states: dict[int, dict[str, int]] = {}
    for node in nodes:
        if node["digest"] and node["part"] != "witness":
            states.setdefault(node["applied_through"], {}).setdefault(node["digest"], node["node"])
    for slot, digests in states.items():
        if len(digests) > 1:
            node_ids = ", ".join(map(str, sorted(digests.values())))
            return f"nodes {node_ids} have different states at slot {slot}"
    return ""


def _first_difference(nodes: Sequence[dict[str, Any]], slot: Slot) -> str:
    """Describe the first command with different results, if a node reported it."""
    for node in nodes:
        for other, difference in (node.get("differences") or {}).items():
            if difference["slot"] == slot:
                return f": {difference_text(difference, node['node'], int(other))}"
    return ""


def archive_summary(nodes: Sequence[Mapping[str, Any]]) -> dict[str, Any] | None:
    """Return the leader's view of the archive, which is the most recent, or else the worst."""
    ordered = sorted(
        (each for each in nodes if each.get("archive")),
        key=lambda each: (each["role"] == "leader", each["archive"]["lag_s"]),
    )
    return dict(ordered[-1]["archive"]) if ordered else None


def describe_archive(archive: Mapping[str, Any]) -> str:
    """Return the location, lag and retention of an archive."""
    retention = duration_text(archive["retention_s"] * 1_000_000)
    return f"{archive['location']}, lag {archive['lag_s']:.1f} s, retention {retention}"


def cluster_document(cluster: str | None, responses: Sequence[NodeResponse]) -> dict[str, Any]:
    """Combine the nodes' responses into the cluster status document.

    Args:
        cluster: The cluster ID from the cluster file, or None to use the ID that the nodes report.
        responses: One response per node, in display order.
    """
    documents = [response.document for response in responses if response.document is not None]
    decided = max((document["decided_through"] for document in documents), default=0)
    if cluster is None and documents:
        cluster = documents[0]["cluster_id"]
    configurations = [
        document["configuration"] for document in documents if "configuration" in document
    ]
    return {
        "cluster_id": cluster,
        "configuration": max(configurations, key=lambda each: int(each["version"]), default=None),
        "nodes": [_node_fields(response, decided) for response in responses],
        "archive": archive_summary(documents),
    }


def _node_fields(response: NodeResponse, decided_through: int) -> dict[str, Any]:
    document = response.document
    if document is None:
        null_fields: dict[str, Any] = dict.fromkeys(NODE_STATUS_FIELDS)
        return {"node": response.node, "url": response.url, "reachable": False} | null_fields
    # A witness runs no state machine, so its lag is measured in decided slots.
    progress_field = "decided_through" if document.get("part") == "witness" else "applied_through"
    status = document | {"lag": decided_through - document[progress_field]}
    fields = {name: status.get(name) for name in NODE_STATUS_FIELDS}
    return {"node": document["node"], "url": response.url, "reachable": True} | fields
