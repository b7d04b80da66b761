"""The clusters in an archive that belong to the holder of a secret. Every function blocks.

A cluster's owner record has the fingerprints of its present secrets, and they apply to all of its
history. After a rotation, the new secret therefore restores any time, and the old one none.

This stops mistakes, such as a staging deployment that was given production's archive. It does not
stop an attacker, because the files are not encrypted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from paxos.archive.catalog import ArchivedCluster, line_of
from paxos.archive.errors import HistoryCorrupt
from paxos.archive.files import ClusterArchive


def own_clusters(
    catalog: Sequence[ArchivedCluster], secrets: Collection[str]
) -> list[ArchivedCluster]:
    """Return the clusters that a node with these fingerprints may restore.

    They include the predecessors that had another secret, unless those went on after the restore.
    """
    matches = [each for each in catalog if _matches(each, secrets)]
    return [c for c in catalog if any(m is c or _has_replaced(m, c) for m in matches)]


def drop_replaced(
    own: Sequence[ArchivedCluster], catalog: Sequence[ArchivedCluster]
) -> list[ArchivedCluster]:
    """Return ``own`` without the lines that went on under another secret, and so are stale."""
    others = [each for each in catalog if not any(each is c for c in own)]
    return [c for c in own if not any(_has_replaced(e, line_of(c, own)[-1]) for e in others)]


def belongs_to_others(archives: Iterable[ClusterArchive], secrets: Collection[str]) -> bool:
    """Return whether some of these clusters have a secret, and none has one of ``secrets``."""
    recorded = {each for archive in archives for each in _read_fingerprints(archive)}
    return bool(recorded) and recorded.isdisjoint(secrets)


def _matches(cluster: ArchivedCluster, secrets: Collection[str]) -> bool:
    if recorded := _read_fingerprints(cluster.archive):
        return not recorded.isdisjoint(secrets)
    tls = cluster.settings.tls
    # A secret whose record is lost matches none, and no secret matches a cluster's certificates.
    return tls is None or tls.plain or not (tls.secret or secrets)


def _read_fingerprints(archive: ClusterArchive) -> set[str]:
    try:
        found = archive.read_owner()
    except HistoryCorrupt:
        return set()  # like a missing record. The cluster's own status reports it
    return set(found[0].secrets if found else ())


def _has_replaced(later: ArchivedCluster, earlier: ArchivedCluster) -> bool:
    is_successor = later.lineage.shares_line_with(earlier.lineage)
    is_later = later.lineage.rank > earlier.lineage.rank and earlier.ended_at <= later.began_at
    return is_successor and is_later
