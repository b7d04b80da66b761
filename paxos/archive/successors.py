"""The search for a cluster in the archive that a restore would take instead of the running one.

Such a cluster may never meet its predecessor: it was stopped after a mistaken restore, or it is a
staging cluster with the same URLs in another network. So it only fails the predecessor's health.
"""

from __future__ import annotations

from paxos.archive.catalog import read_settings
from paxos.archive.files import ClusterArchive
from paxos.archive.sources import list_clusters
from paxos.archive.store import open_store
from paxos.cluster.lineage import Lineage


def find_successor(location: str, own: Lineage, known: dict[str, Lineage]) -> str:
    """Return the ID of a cluster that has files and replaces ``own``, or "". Blocking.

    Args:
        location: The archive.
        own: The running cluster.
        known: The lineage of other clusters by ID. It is added to, so that each is read once.
    """
    for name in list_clusters(location, is_patient=False):
        if name not in known and name not in own.line:
            store = open_store(f"{location}/{name}", is_patient=False)
            archive = ClusterArchive(location, name, store)
            if files := sorted(archive.list_files(), key=lambda each: each.size):
                known[name] = read_settings(archive, files).lineage
        if name in known and own.shares_line_with(known[name]) and own.yields_to(known[name]):
            return name
    return ""
