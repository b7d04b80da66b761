"""All replicas of a cluster side by side, as one document: what ``paxos status --json`` prints.

Owns the shape of that document; each node's own fields come from ``paxos.runtime.status``. A
replica that does not answer is a row like the others, never an error.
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
)
"""What is shown of a node beside its id, its URL and whether it answered. Null where it does not
say: a replica of an earlier release does not say all of it."""


class NodeAnswer(NamedTuple):
    """What one replica said: its status document, or why there is none."""

    url: str
    node: int | None
    document: dict[str, Any] | None
    reason: str


def answers_of(told: Mapping[str, Told], urls: Mapping[NodeId, str]) -> list[NodeAnswer]:
    """Put the replicas' names to what was told, by URL.

    Who the members are, and where, the cluster says. What a file says of a replica that does not
    answer counts only while nobody answers who knows better.

    Args:
        told: What ``LiveCluster.ask_members`` returned.
        urls: Where a configuration file says that they are; empty if a person named URLs.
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
    """Put the members' names to the answers.

    Args:
        answers: One for each URL.
        members: Of the latest configuration.
        given: Whether a person named the URLs: one that is no member's is shown as well then.
    """
    present = {answer.node for answer in answers}
    shown: list[NodeAnswer] = []
    for answer in answers:
        # One that has two addresses, its own and a proxy's, is one replica.
        if answer.document is not None and answer.node not in {each.node for each in shown}:
            shown.append(answer)
        here = [each for each in members if plain(each.url) == plain(answer.url)]
        for member in here:
            if member.node not in present:
                why = answer.reason or f"node {answer.node} answers there"
                shown.append(NodeAnswer(answer.url, member.node, None, why))
        if given and not here and answer.document is None:
            shown.append(answer)
    return shown


def differing(nodes: Sequence[dict[str, Any]]) -> str:
    """Return which nodes' states differ, and since when as far as is known; empty if none do."""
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
        text = f"nodes {pairs} gave other results to the same commands, since slot {first}"
        return f"{text}{_first_difference(nodes, first)}"
    states: dict[int, dict[str, int]] = {}
    for node in nodes:
        if node["digest"] and node["part"] != "witness":
            states.setdefault(node["applied_through"], {}).setdefault(node["digest"], node["node"])
    for slot, found in states.items():
        if len(found) > 1:
            which = ", ".join(map(str, sorted(found.values())))
            return f"nodes {which} have other states at slot {slot}"
    return ""


def _first_difference(nodes: Sequence[dict[str, Any]], slot: Slot) -> str:
    """Return which command gave what on two nodes, if one of them knows."""
    for node in nodes:
        for other, found in (node.get("differences") or {}).items():
            if found["slot"] == slot:
                return f": {difference_text(found, node['node'], int(other))}"
    return ""


def cluster_document(cluster: str | None, answers: Sequence[NodeAnswer]) -> dict[str, Any]:
    """Put the nodes' answers side by side.

    Args:
        cluster: The cluster's id if a configuration file named it, else the nodes' word is taken.
        answers: One for each replica asked, in the order to show them.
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
    # A witness runs no state machine: it has nothing to apply.
    behind = "decided_through" if document.get("part") == "witness" else "applied_through"
    known = document | {"lag": decided_through - document[behind]}
    shown = {name: known.get(name) for name in FIELDS}
    return {"node": document["node"], "url": answer.url, "reachable": True} | shown
