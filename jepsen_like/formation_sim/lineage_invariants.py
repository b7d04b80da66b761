"""The properties of restores. ``archive`` checks one more: retention loses no restorable time."""

from __future__ import annotations

from collections.abc import Collection

from jepsen_like.formation_sim.archive import Bucket
from jepsen_like.formation_sim.consensus import Cluster, State
from jepsen_like.formation_sim.host import Host
from jepsen_like.outcome import Violation
from paxos.archive.points import RestoreRequest
from paxos.cluster import ClusterFile


class LineageInvariants:
    """Knows what each cluster really came from, whatever it has recorded.

    Attributes:
        starts: The first state of each restored cluster, in the order of their creation.
        staging: The clusters that were restored on staging hosts.
        meetings: The pairs of running clusters in which a node has had the other's answer.
    """

    def __init__(self, clusters: dict[str, Cluster], bucket: Bucket) -> None:
        self._clusters, self._bucket = clusters, bucket
        self.starts: dict[str, State] = {}
        self.staging: set[str] = set()
        self.meetings: set[tuple[str, str]] = set()
        self._roots: dict[str, str] = {}
        self._requests: dict[str, RestoreRequest] = {}

    def on_empty_cluster(self, founders: Collection[Host]) -> None:
        """Check that the founders' archive has no data that the new cluster would hide."""
        if self._bucket.store.objects and any(each.has_archive for each in founders):
            raise Violation("no lost time", "an empty cluster forms beside an archive with data")

    def on_restore(
        self, host: Host, file: ClusterFile, state: State, request: RestoreRequest
    ) -> None:
        """Check the state that a restore gives."""
        assert file.origin is not None
        source = file.origin.cluster
        if state not in self._clusters[source].states:
            raise Violation("no foreign data", f"{source} never had the state {state}")
        if source in self.staging and not host.is_staging and not request.cluster:
            raise Violation("no foreign data", f"{host} restores the staging cluster {source}")
        # Only those that have reached the archive can be known to a restore.
        archived = [c for c in self.starts if c not in self.staging and self._bucket.files_of(c)]
        if not host.is_staging and request == RestoreRequest():
            later = archived[archived.index(source) + 1 :] if source in archived else archived
            if any(self._root(each) == self._root(source) for each in later):
                raise Violation("no lost time", f"{host} restores {source} instead of {later}")
            if state.slot < max(self._bucket.restorable_slots(source)):
                raise Violation("no lost time", f"{host} restores only slot {state.slot}")
        elif host.restore and any(self._requests[each] == request for each in archived):
            raise Violation("no lost time", f"{host} goes back to {request} again")
        self.starts[file.cluster], self._requests[file.cluster] = state, request
        self._roots[file.cluster] = self._root(source)
        if host.is_staging:
            self.staging.add(file.cluster)

    def on_retire(self, host: Host, reason: str) -> None:
        """Check that a staging cluster has not stopped production."""
        if not host.is_staging and any(each in reason for each in self.staging):
            raise Violation("staging stops nothing", f"{host} retires, because {reason}")

    def check_writers(self, writers: Collection[str]) -> None:
        """Check the clusters that still write, long after ``meetings`` have taken place."""
        for one, other in sorted(self.meetings):
            if (
                one != other
                and {one, other} <= set(writers)
                and self._root(one) == self._root(other)
            ):
                raise Violation("one writer", f"{one} and {other} have met, and both write")

    def _root(self, cluster: str) -> str:
        return self._roots.get(cluster, cluster)
