"""The clusters in an archive, and the choice of the one that a restore means.

The choice follows the lineage; see ``paxos.cluster.lineage``. Where two clusters could be meant, it
is an error that lists them, because a wrong guess would serve another cluster's data.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from paxos import cluster as cluster_file
from paxos.archive.coverage import restorable_ranges
from paxos.archive.errors import HistoryCorrupt, HistoryTooNew, HistoryUnavailable
from paxos.archive.files import ClusterArchive
from paxos.archive.format import FileInfo
from paxos.archive.points import SlotOrTime
from paxos.cluster import FILE_NAME, ClusterFile
from paxos.cluster.lineage import Lineage
from paxos.net.urls import address


class ArchivedCluster(NamedTuple):
    """A cluster's directory in an archive, its files, and the settings in the newest of them."""

    archive: ClusterArchive
    files: list[FileInfo]
    settings: ClusterFile

    @property
    def lineage(self) -> Lineage:
        """Its ID and origin."""
        return self.settings.lineage

    @property
    def urls(self) -> list[str]:
        """The URLs of its nodes, as far as its uploader knew them."""
        return list(dict.fromkeys(each.url for each in self.settings.entries))

    @property
    def began_at(self) -> int:
        """The time of its first archived write. Its first snapshot has the time of its origin."""
        times = (each.earliest for each in self.files if each.earliest and not each.is_snapshot)
        return min(times, default=self.lineage.rank[0])

    @property
    def ended_at(self) -> int:
        """The time of its last archived write."""
        return max(each.latest for each in self.files)

    def __str__(self) -> str:
        ranges = ", ".join(map(str, restorable_ranges(self.files))) or "nothing"
        origin = self.lineage.describe_origin()
        return f"{self.archive.location} ({origin}; at {', '.join(self.urls)}) has {ranges}"


class ChoiceAmbiguous(HistoryUnavailable):
    """More than one of ``clusters`` could be meant. The message lists them."""

    def __init__(self, clusters: Sequence[ArchivedCluster], reason: str) -> None:
        heading = f"{clusters[0].archive.root} holds several clusters, and {reason}; name one:"
        super().__init__("\n".join([heading, *map(str, clusters)]))
        self.clusters = clusters
        self.reason = reason


def read_catalog(archives: Iterable[ClusterArchive]) -> list[ArchivedCluster]:
    """Return the clusters that have files, in the order of their creation. Blocking.

    Raises:
        HistoryCorrupt: One has no intact file, so its place in the lineage is unknown.
    """
    clusters = []
    for archive in archives:
        # The log is listed first. A snapshot that appears in between only adds to what it covers.
        if files := archive.list_log() + archive.list_snapshots():
            newest_first = sorted(files, key=lambda each: (each.is_snapshot, -each.last))
            clusters.append(ArchivedCluster(archive, files, read_settings(archive, newest_first)))
    return sorted(clusters, key=lambda each: each.lineage.rank)


def read_settings(archive: ClusterArchive, files: Sequence[FileInfo]) -> ClusterFile:
    """Return the cluster file in the first of ``files`` that is intact. Blocking."""
    too_new = ""
    for file in files:
        try:
            return cluster_file.parse(archive.verify(file).cluster_file, Path(FILE_NAME))
        except HistoryCorrupt as error:
            reason = f"{file.key}: {error}"  # a replay that needs the file reports it
            too_new = reason if isinstance(error, HistoryTooNew) else too_new
    if too_new:
        raise HistoryTooNew(f"{archive.location}: {too_new}")
    raise HistoryCorrupt(f"{archive.location} has no intact file; {reason}")


def line_of(cluster: ArchivedCluster, clusters: Iterable[ArchivedCluster]) -> list[ArchivedCluster]:
    """Return a cluster with its predecessors and successors, in the given order."""
    return [each for each in clusters if each.lineage.shares_line_with(cluster.lineage)]


def choose_cluster(
    clusters: Sequence[ArchivedCluster],
    urls: Collection[str] = (),
    until: SlotOrTime | None = None,
    pinned: str = "",
) -> ArchivedCluster:
    """Return the cluster that has the state at ``until``, or else the latest state.

    Args:
        clusters: The result of ``read_catalog``, which must not be empty.
        urls: The URLs that the restored cluster will have. They select among several lines.
        until: The slot or time to restore.
        pinned: The ID of a cluster that the operator has accepted, in place of its predecessors.

    Raises:
        ChoiceAmbiguous: More than one cluster could be meant.
    """
    line = _choose_line(clusters, urls)
    if until is not None and until.slot is None:
        line = [each for each in line if each.began_at <= until.time] or line[:1]
    chosen = line[-1]
    ids = [each.lineage.cluster for each in line]
    for other in line[ids.index(pinned) if pinned in ids else 0 : -1]:
        if other.ended_at > chosen.began_at:
            # A staging cluster in another network may have the URLs of production.
            raise ChoiceAmbiguous(
                clusters,
                f"{other.lineage.cluster} still wrote after {chosen.lineage.cluster} had begun",
            )
    by_id = {each.lineage.cluster: each for each in clusters}
    while until is not None and until.slot is not None:
        origin = chosen.lineage.origin
        if origin is None or until.slot > origin.slot or origin.cluster not in by_id:
            break
        chosen = by_id.pop(origin.cluster)
    return chosen


def _choose_line(
    clusters: Sequence[ArchivedCluster], urls: Collection[str]
) -> list[ArchivedCluster]:
    lines: list[list[ArchivedCluster]] = []
    for cluster in reversed(clusters):
        if not any(each is cluster for line in lines for each in line):
            lines.append(line_of(cluster, clusters))
    if len(lines) == 1:
        return lines[0]
    if matches := [line for line in lines if _addresses(line) & set(map(address, urls))]:
        # While its origin lives, a new staging cluster may want that data instead of its own.
        if len(matches) == 1 and not any(_is_staging(matches[0], each) for each in lines):
            return matches[0]
    else:
        for line in lines:
            if all(each is line or _is_staging(each, line) for each in lines):
                return line
    raise ChoiceAmbiguous(clusters, "neither their URLs nor their origins say which one is meant")


def _addresses(line: Sequence[ArchivedCluster]) -> set[str]:
    urls = [url for each in line for url in each.urls]
    origins = (each.lineage.origin for each in line)
    urls += [url for each in origins if each and each.is_successor for url in each.urls]
    return set(map(address, urls))


def _is_staging(line: Sequence[ArchivedCluster], original: Sequence[ArchivedCluster]) -> bool:
    """Whether a line is a copy of one that went on. Otherwise it may have replaced it elsewhere."""
    first = line[0]
    last = original[-1]
    if not first.lineage.is_copy or last.lineage.is_copy:
        return False
    return first.lineage.is_related_to(last.lineage) and last.ended_at > first.began_at
