"""The check that a restore of the latest state would choose the running cluster.

Another cluster in the archive can prevent that without ever meeting this one: a mistaken restore
that was stopped, a predecessor that came back for a while, or a staging cluster with the same URLs
in another network. None of them may stop this cluster, so they only fail its health.
"""

from __future__ import annotations

from paxos.archive import intervals
from paxos.archive.catalog import (
    ArchivedCluster,
    ChoiceAmbiguous,
    choose_cluster,
    line_of,
    read_catalog,
)
from paxos.archive.files import ClusterArchive
from paxos.archive.secret_match import belongs_to_others, drop_replaced, own_clusters
from paxos.archive.sources import clusters_in
from paxos.archive.store import Store, open_store
from paxos.archive.upkeep import PAGE_FILES
from paxos.cluster import ClusterFile
from paxos.security.settings import secret_fingerprints


class ChoiceCheck:
    """Makes the choice of ``paxos.archive.catalog``, as a restore at the cluster's URLs would.

    Args:
        location: The archive.
        file: The settings of the running cluster.
        pinned: The node's ``cluster`` setting, if any.
    """

    def __init__(self, location: str, file: ClusterFile, pinned: str) -> None:
        self._location = location
        self._file = file
        self._pinned = pinned
        self._store: Store | None = None  # kept, because it remembers verified listings
        self._names: list[str] = []  # the clusters among which the last choice was made
        self._problem = ""  # its outcome
        self._next_choice_at = 0.0  # a choice lists every file, so it is paced like an audit

    def find_problem(self, now: float) -> str:
        """Return why a restore would refuse or take another cluster, or "". Blocking."""
        names = self._list_clusters()
        if set(names) <= {self._file.cluster}:
            return ""
        if names != self._names or now >= self._next_choice_at:
            catalog = read_catalog(map(self._open, names))
            own = next((c for c in catalog if c.lineage.cluster == self._file.cluster), None)
            if own is None:
                return ""  # its first upload is still to come
            self._problem = self._assess(own, catalog)
            self._names = names
            pages = 1 + sum(len(each.files) for each in catalog) // PAGE_FILES
            self._next_choice_at = now + pages * intervals.AUDIT_INTERVAL_S
        return self._problem

    def belongs_to_others(self) -> bool:
        """Return whether the archive is that of clusters with other secrets. Blocking."""
        names = set(self._list_clusters()) - {self._file.cluster}
        if not names.isdisjoint(self._file.lineage.line):
            return False  # an operator has restored one of them under this secret
        archives = map(self._open, sorted(names))
        return belongs_to_others(archives, secret_fingerprints(self._file.tls))

    def _list_clusters(self) -> list[str]:
        self._store = self._store or open_store(self._location, is_patient=False)
        return clusters_in(self._store)

    def _open(self, cluster: str) -> ClusterArchive:
        store = open_store(f"{self._location}/{cluster}", is_patient=False)
        return ClusterArchive(self._location, cluster, store)

    def _assess(self, own: ArchivedCluster, catalog: list[ArchivedCluster]) -> str:
        ours = drop_replaced(own_clusters(catalog, secret_fingerprints(self._file.tls)), catalog)
        if any(each is own for each in ours):
            catalog = ours
        # A staging cluster is always asked whether it wants its own data or that of production.
        if self._pinned or own.lineage.is_copy:
            catalog = line_of(own, catalog)
        if (latest := line_of(own, catalog)[-1]) is not own:
            return (
                f"{latest.archive.location} has a successor of this cluster, so a restore does not"
                " choose this one. If that one was meant to replace it, stop this cluster. If it"
                " was a mistake or for staging, stop it, and move its directory out of the archive"
            )
        try:
            if choose_cluster(catalog, own.urls, pinned=self._pinned) is own:
                return ""
            reason = "it would take another"
        except ChoiceAmbiguous as error:
            reason = error.reason
        others = ", ".join(each.lineage.cluster for each in catalog if each is not own)
        return (
            f"{self._location} also holds cluster {others}, and a restore would not choose this"
            f" one, because {reason}. Compare them with `paxos inspect {self._location}`. If this"
            f" one has the right data, set PAXOS_CLUSTER={own.lineage.cluster} on its nodes, or"
            " move the other directories out of the archive"
        )
