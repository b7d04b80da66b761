"""The rule that ends a split brain: which of two clusters that have met stops for good.

Two clusters have met if a node of one finds the other at the URL of a peer or a member, or is
called by it. The node that must stop stores the reason beside its log, and deletes nothing. It then
repeats the reason in its answers, so that the other members stop too.
"""

from __future__ import annotations

from pathlib import Path

from paxos.cluster.lineage import Lineage
from paxos.formation.messages import ClusterView, ProbeResponse
from paxos.net.urls import address

RETIRED_FILE = "retired"


def reason_to_retire(me: Lineage, own_view: ClusterView, peer: ProbeResponse) -> str:
    """Return why a running node must stop after this answer, or "" if it may continue."""
    if peer.record is None:
        return ""
    other = peer.record.lineage
    members = own_view.configuration.members
    if other.cluster == me.cluster:
        return peer.retired if any(m.incarnation == peer.incarnation for m in members) else ""
    if peer.view is None:
        return ""  # a restored node that still waits may be a mistake
    found = f"cluster {other.cluster} at {peer.url}"
    if me.shares_line_with(other):
        return f"{found} has replaced it" if me.yields_to(other) else ""
    if not peer.view.leader:
        return ""  # the remains of another line acknowledge nothing
    if me.is_related_to(other):
        return f"it is a copy, and shares peers with {found}" if me.yields_to(other) else ""
    # A founder that has lost its disk, and starts while the others are down, forms such a cluster.
    voters = [address(each.url) for each in members if each.part]
    claimed = [address(each.url) for each in peer.view.configuration.members]
    if len(voters) == 1 and voters[0] in claimed:
        return f"its only voter has the URL of a member of {found}"
    return ""


def describe_retirement(cluster: str, reason: str, log: Path) -> str:
    """Return the message of a retired node, whose log is in the directory ``log``."""
    return (
        f"cluster {cluster} is retired, because {reason}. Its data is intact, and may have writes"
        f" that the other lacks: `paxos inspect {log} --since 1` lists them. To join the other"
        " cluster, move the directory aside and restart. To keep this one instead, stop all nodes"
        f" of both, delete {log / RETIRED_FILE} and that file on the other members, and start only"
        " this cluster"
    )
