"""An empty node's use of its archive: the check before a new cluster, and the ``restore`` setting.

Only the first peer restores, and only when the rules have found every peer empty. It creates a
cluster of one, which the others join, so there is exactly one restore however the nodes start.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from paxos.archive.catalog import ArchivedCluster, choose_cluster, line_of
from paxos.archive.errors import HistoryCorrupt, HistoryUnavailable
from paxos.archive.owner import OWNER_KEY
from paxos.archive.points import LATEST, REVERT_ACL_SUFFIX, RestoreRequest, parse_point
from paxos.archive.secret_match import drop_replaced, own_clusters
from paxos.core.errors import PaxosError
from paxos.formation.messages import printable
from paxos.formation.placement import Placement


def check_archive(location: str, list_clusters: Callable[[], Sequence[str]]) -> tuple[str, bool]:
    """Return why no empty cluster may form, or "", and whether the archive has data. Blocking."""
    try:
        clusters = list_clusters()
    except (PaxosError, OSError) as error:
        return printable(
            f"every peer's directory is empty, and the archive {location} may have their data, but"
            f" it cannot be read: {error}. Repair that. To form a new, empty cluster instead, start"
            " every node without PAXOS_ARCHIVE"
        ), False
    if not clusters:
        return "", False
    return printable(
        f"every peer's directory is empty, but the archive {location} has the data of cluster"
        f" {', '.join(clusters)}. Check the volumes and PAXOS_DATA. If they are lost, set"
        f" PAXOS_RESTORE={LATEST} on every node, or run `paxos restore`. To form a new, empty"
        " cluster instead, give it another archive"
    ), True


def clusters_of_secret(
    catalog: Sequence[ArchivedCluster], secrets: Sequence[str], request: RestoreRequest
) -> list[ArchivedCluster]:
    """Return the clusters that a node with these fingerprints may restore by itself. Blocking.

    Raises:
        HistoryUnavailable: The request means a cluster with another secret.
    """
    own = own_clusters(catalog, secrets)
    if request.cluster:
        meant = [each for each in catalog if each.lineage.cluster == request.cluster]
    else:
        meant, own = list(catalog), drop_replaced(own, catalog)
    if not meant or any(each is other for each in meant for other in own):
        return own
    last = meant[-1]
    if not secrets:
        raise HistoryUnavailable("that cluster has a secret: give every node its PAXOS_SECRET")
    raise HistoryUnavailable(
        f"cluster {last.lineage.cluster} has another secret than this node, or certificates. Check"
        " PAXOS_SECRET and PAXOS_ARCHIVE. To restore its data under this secret on purpose, stop"
        f" this node, and run `paxos restore {last.archive.root} DATA_DIR --url URL`"
    )


def choose_for_node(
    clusters: Sequence[ArchivedCluster], placement: Placement, request: RestoreRequest
) -> ArchivedCluster:
    """Return the cluster that an empty node restores. Nobody watches, so it never guesses.

    Raises:
        HistoryUnavailable: There is none or several, or the request is outdated.
    """
    if not clusters:
        raise HistoryUnavailable(
            "the archive has no files. Check PAXOS_ARCHIVE and its volume. To form a new, empty"
            " cluster instead, unset PAXOS_RESTORE"
        )
    ours = [each for each in clusters if _is_ours(each, clusters, placement)]
    if request.key and (use := _earlier_use(request.key, ours)):
        override = "give another time or slot"
        if not request.cluster:  # the same point, in a spelling that nobody has left set
            chosen = _choose(clusters, placement, request).lineage.cluster
            override = f"set PAXOS_RESTORE={chosen}/{request.until}"
            override += REVERT_ACL_SUFFIX * request.reverts_acl
        raise HistoryUnavailable(
            f"{use}. To keep its data, set PAXOS_RESTORE={LATEST}. To have the later writes"
            f" discarded and that point restored, {override}"
        )
    return _choose(clusters, placement, request)


def _earlier_use(key: str, clusters: Sequence[ArchivedCluster]) -> str:
    """Return why a request stems from an earlier occasion than this loss of the disks, or ""."""
    for each in clusters:
        origin = each.lineage.origin
        if origin and key in origin.points:
            return f"that point was restored before, into cluster {each.lineage.cluster}"
    for each in clusters:
        try:
            found = each.archive.read_owner()
        except HistoryCorrupt as error:
            raise HistoryUnavailable(
                f"{each.archive.location}: {error}, so it is unknown whether the setting is left"
                f" over. If it is not, delete the file {OWNER_KEY} there"
            ) from error
        if found and key in found[0].ignored_restores:
            return f"the setting may be left over: cluster {each.lineage.cluster} has run with it"
    return ""


def _choose(
    clusters: Sequence[ArchivedCluster], placement: Placement, request: RestoreRequest
) -> ArchivedCluster:
    if request.cluster:
        clusters = [each for each in clusters if each.lineage.cluster == request.cluster]
    elif placement.cluster:
        pinned = [each for each in clusters if placement.admits(each.lineage)]
        clusters = line_of(pinned[-1], clusters) if pinned else []
    if not clusters:
        raise HistoryUnavailable(
            f"the archive has no cluster {request.cluster or placement.cluster}; `paxos inspect"
            " ARCHIVE` lists its clusters"
        )
    until = None if request.until is None else parse_point(request.until)
    try:
        return choose_cluster(clusters, placement.peers, until, placement.cluster)
    except HistoryUnavailable as error:
        raise HistoryUnavailable(f"{error}\nSet PAXOS_RESTORE=CLUSTER_ID/{LATEST}") from error


def _is_ours(
    cluster: ArchivedCluster, clusters: Sequence[ArchivedCluster], placement: Placement
) -> bool:
    """Whether a cluster's line has run at the peers' URLs."""
    return any(placement.lists(url) for each in line_of(cluster, clusters) for url in each.urls)
