"""The cluster status document that ``paxos status --json`` prints.

Each node's fields come from ``paxos.runtime.status``. An unreachable node is reported as a row, not
as an error.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from paxos.client.admin.discovery import Told, latest_configuration
from paxos.core.config import Member
from paxos.core.ids import NodeId, Slot
from paxos.net.urls import plain
from paxos.runtime.command_errors import difference_text

FIELDS = (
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
    "certificate",
    "waiting",
    "syncs",
    "sync_s",
    "cpu_s",
    "quotas",
    "is_edge",
    "edge",
    "machines",
    "timer_errors",
)
"""The fields reported for each node, besides its ID, URL and reachability.

A field is null if the node does not report it, for example because it runs an older release.
"""


class NodeAnswer(NamedTuple):
    """One node's response: its status document, or the reason why there is none."""

    url: str
    node: int | None
    document: dict[str, Any] | None
    reason: str


def answers_of(told: Mapping[str, Told], urls: Mapping[NodeId, str]) -> list[NodeAnswer]:
    """Match the responses, keyed by URL, to node IDs.

    The membership reported by the cluster takes precedence. If no node reports a membership, the
    IDs of unreachable nodes are taken from the cluster file.

    Args:
        told: The result of ``LiveCluster.ask_members``.
        urls: The node URLs from the cluster file. Empty if the operator gave URLs directly.
    """
    answers = [
        NodeAnswer(url, None, None, each)
        if isinstance(each, str)
        else NodeAnswer(url, each["node"], dict(each), "")
        for url, each in told.items()
    ]
    latest = latest_configuration(told.values())
    if latest is None:
        nodes = {plain(url): node for node, url in urls.items()}
        return [each._replace(node=each.node or nodes.get(plain(each.url))) for each in answers]
    return _of_members(answers, latest.configuration.members, given=not urls)


def _of_members(
    answers: list[NodeAnswer], members: Sequence[Member], *, given: bool
) -> list[NodeAnswer]:
    """Match the responses to the members.

    Args:
        answers: One response per URL.
        members: The members of the latest configuration.
        given: Whether the operator gave the URLs directly. If so, unreachable URLs that belong to
            no member are included.
    """
    present = {answer.node for answer in answers}
    shown: list[NodeAnswer] = []
    for answer in answers:
        # List a node once, even if it responds both directly and through a proxy.
        if answer.document is not None and answer.node not in {each.node for each in shown}:
            shown.append(answer)
        here = [each for each in members if plain(each.url) == plain(answer.url)]
        for member in here:
            if member.node not in present:
                why = answer.reason or f"node {answer.node} responds at that URL"
                shown.append(NodeAnswer(answer.url, member.node, None, why))
        if given and not here and answer.document is None:
            shown.append(answer)
    return shown


def differing(nodes: Sequence[dict[str, Any]]) -> str:
    """Describe which nodes have diverged and at which slot. Return ``""`` if none have."""
    told = {
        (min(node["node"], int(other)), max(node["node"], int(other))): slot
        for node in nodes
        for other, slot in (node["differs"] or {}).items()
    }
    if told:
        pairs, first = (
            ", ".join(f"{one} and {other}" for one, other in sorted(told)),
            min(told.values()),
        )
        text = (
            f"nodes {pairs} returned different results for the same commands, starting at slot"
            f" {first}"
        )
        return f"{text}{_first_difference(nodes, first)}"
    states: dict[int, dict[str, int]] = {}
    for node in nodes:
        if node["digest"] and node["part"] != "witness":
            states.setdefault(node["applied_through"], {}).setdefault(node["digest"], node["node"])
    for slot, found in states.items():
        if len(found) > 1:
            which = ", ".join(map(str, sorted(found.values())))
            return f"nodes {which} have different states at slot {slot}"
    return ""


def _first_difference(nodes: Sequence[dict[str, Any]], slot: Slot) -> str:
    """Describe the first command with different results, if a node reported it."""
    for node in nodes:
        for other, found in (node.get("differences") or {}).items():
            if found["slot"] == slot:
                return f": {difference_text(found, node['node'], int(other))}"
    return ""


def cluster_document(cluster: str | None, answers: Sequence[NodeAnswer]) -> dict[str, Any]:
    """Combine the nodes' responses into the cluster status document.

    Args:
        cluster: The cluster ID from the cluster file, or None to use the ID that the nodes report.
        answers: One response per node, in display order.
    """
    documents = [answer.document for answer in answers if answer.document is not None]
    decided = max((document["decided_through"] for document in documents), default=0)
    if cluster is None and documents:
        cluster = documents[0]["cluster_id"]
    told = [document["configuration"] for document in documents if "configuration" in document]
    return {
        "cluster_id": cluster,
        "configuration": max(told, key=lambda each: int(each["version"]), default=None),
        "nodes": [_node_fields(answer, decided) for answer in answers],
    }


def _node_fields(answer: NodeAnswer, decided_through: int) -> dict[str, Any]:
    document = answer.document
    if document is None:
        absent: dict[str, Any] = dict.fromkeys(FIELDS)
        return {"node": answer.node, "url": answer.url, "reachable": False} | absent
    # A witness runs no state machine, so its lag is measured in decided slots.
    behind = "decided_through" if document.get("part") == "witness" else "applied_through"
    known = document | {"lag": decided_through - document[behind]}
    shown = {name: known.get(name) for name in FIELDS}
    return {"node": document["node"], "url": answer.url, "reachable": True} | shown
