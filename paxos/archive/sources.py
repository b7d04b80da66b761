"""An archive, a backup file or a data directory, each presented as snapshots and log files."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from paxos import cluster as cluster_file
from paxos.archive.catalog import (
    ArchivedCluster,
    choose_cluster,
    line_of,
    read_catalog,
    read_settings,
)
from paxos.archive.errors import HistoryUnavailable
from paxos.archive.files import ClusterArchive
from paxos.archive.format import Entry, FileInfo, Header, describe_entries, describe_snapshot
from paxos.archive.points import Point, parse_point
from paxos.archive.secret_match import drop_replaced, own_clusters
from paxos.archive.settings import CLUSTER_ID_PATTERN, parse_archive
from paxos.archive.store import Store, open_store
from paxos.cluster import FILE_NAME, ClusterFile, NodeEntry
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.core.config import FEATURE
from paxos.core.ids import Slot
from paxos.core.limits import Limits
from paxos.core.snapshot import Snapshot
from paxos.operations.backups import verify_backup
from paxos.replay.history import read_history, snapshot_slot
from paxos.replay.record import SlotResults
from paxos.security.settings import TlsSettings
from paxos.storage.directory import find_logs, read_identity
from paxos.storage.disk import RealDisk
from paxos.storage.read_only import open_snapshot


@dataclass(frozen=True, slots=True)
class Source:
    """The stored history of one cluster.

    Attributes:
        location: Its URL or path.
        cluster: The cluster's latest settings.
        files: Its snapshots and log files.
        open_snapshot: Opens one of the snapshots.
        read_log: Reads one of the log files.
        results: The results that a data directory has recorded, by slot.
        is_corrupt: Whether it is a data directory in which corruption may hide later slots.
        is_live: Whether it is the one snapshot that was downloaded from a running cluster.
        archived: Its entry in ``catalog``, if it is in an archive.
        catalog: The clusters of that archive, unless one was named.
    """

    location: str
    cluster: ClusterFile
    files: list[FileInfo]
    open_snapshot: Callable[[FileInfo], Snapshot]
    read_log: Callable[[FileInfo], tuple[Header, list[Entry]]]
    results: Mapping[Slot, SlotResults] = field(default_factory=dict)
    is_corrupt: bool = False
    is_live: bool = False
    archived: ArchivedCluster | None = None
    catalog: Sequence[ArchivedCluster] = ()

    @property
    def others(self) -> list[ArchivedCluster]:
        """The other clusters of its archive."""
        return [each for each in self.catalog if each is not self.archived]

    @property
    def line(self) -> list[ArchivedCluster]:
        """Its entry in ``catalog`` with its predecessors and successors, oldest first."""
        return line_of(self.archived, self.catalog) if self.archived else []

    @property
    def tls(self) -> TlsSettings | None:
        """The latest TLS settings of its line. A restore of an earlier time never turns TLS off."""
        found = (each.settings.tls for each in reversed(self.line) if each.settings.requires_tls)
        return next(found, self.cluster.tls)

    def settings_at(self, slot: Slot) -> ClusterFile:
        """Return the settings with which ``slot`` was archived. A later deploy may have others."""
        if self.archived is None:
            return self.cluster

        def distance(file: FileInfo) -> tuple[bool, int, bool]:
            begins = file.first or file.last
            return begins > slot, max(begins - slot, slot - file.last, 0), file.is_snapshot

        return read_settings(self.archived.archive, sorted(self.files, key=distance))


def open_source(
    location: str | os.PathLike[str], until: Point | None = None, urls: Collection[str] = ()
) -> Source:
    """Open whichever kind of source is at ``location``. The rest is as for ``open_archive``."""
    path = Path(location)
    if path.is_file():
        return _open_backup(path)
    logs = find_logs(path)
    if len(logs) > 1:
        raise HistoryUnavailable(f"{path} holds several nodes; name one, such as {logs[0]}")
    return _open_data_directory(logs[0]) if logs else open_archive(os.fspath(location), until, urls)


def list_clusters(location: str, *, is_patient: bool = True) -> list[str]:
    """Return the IDs of the clusters that have a directory in an archive. Blocking."""
    return clusters_in(open_store(location, is_patient=is_patient))


def clusters_in(store: Store) -> list[str]:
    """Like ``list_clusters``, for an open store."""
    return sorted(filter(CLUSTER_ID_PATTERN.fullmatch, store.directories()))


def open_catalog(location: str, *, is_patient: bool = True) -> list[ArchivedCluster]:
    """Return the clusters of an archive. ``is_patient`` applies to the first request. Blocking."""
    names = list_clusters(location, is_patient=is_patient)
    return read_catalog(ClusterArchive(location, name) for name in names)


def split_location(text: str) -> tuple[str, str]:
    """Return an archive's location, and the ID of the cluster that ``text`` names in it, if any."""
    location = parse_archive(text).location
    parent, _, name = location.rpartition("/")
    return (parent, name) if CLUSTER_ID_PATTERN.fullmatch(name) else (location, "")


def open_archive(
    text: str, until: Point | None = None, urls: Collection[str] = (), secrets: Collection[str] = ()
) -> Source:
    """Open the cluster that ``text`` names in an archive, or else the one that the lineage gives.

    ``until`` and ``urls`` are those of ``choose_cluster``. If any cluster has one of the
    fingerprints in ``secrets``, those with other secrets are left out.
    """
    location, name = split_location(text)
    catalog = read_catalog([ClusterArchive(location, name)]) if name else open_catalog(location)
    if not catalog:
        raise HistoryUnavailable(
            f"{parse_archive(text).location} is neither a backup file nor an archive with any"
            " files. Check it against the archive that `paxos status` shows"
        )
    own = drop_replaced(own_clusters(catalog, secrets), catalog) if secrets else []
    if any(each.settings.requires_tls for each in own):
        catalog = own
    point = None if until is None else parse_point(until)
    return source_of(choose_cluster(catalog, urls, point), catalog)


def source_of(cluster: ArchivedCluster, catalog: Sequence[ArchivedCluster]) -> Source:
    """Return the history of one cluster of a catalog."""
    archive = cluster.archive
    return Source(
        archive.location,
        cluster.settings,
        cluster.files,
        archive.open_snapshot,
        archive.read_log,
        archived=cluster,
        catalog=catalog,
    )


def default_cluster_file(cluster: str) -> ClusterFile:
    """Return the settings to assume for a cluster whose own are unknown."""
    return ClusterFile(
        Path(FILE_NAME), cluster, (NodeEntry(1, "", "", 1),), DEFAULT_MACHINES, feature=FEATURE
    )


def _open_backup(path: Path) -> Source:
    backup, head = verify_backup(path)
    text = backup.head.cluster_file
    cluster = (
        cluster_file.parse(text, path) if text else default_cluster_file(backup.head.cluster_id)
    )
    files = [describe_snapshot(head)]
    return Source(str(path), cluster, files, lambda _: backup.snapshot, no_log_file)


def _open_data_directory(path: Path) -> Source:
    history = read_history(path)
    run = history.record.run
    beside = path.absolute().parent / FILE_NAME
    cluster = cluster_file.load(beside) if beside.exists() else None
    if cluster is None or cluster.cluster != read_identity(RealDisk(), path).cluster:
        if run is None:
            raise HistoryUnavailable(f"a replay of {path} needs its {FILE_NAME} at {beside}")
        cluster = replace(
            default_cluster_file(run.cluster),
            machines={n: DEFAULT_MACHINES.get(n, "") for n in run.builtin_machines}
            | dict.fromkeys(run.app_machines, ""),
            alpha=run.alpha,
            feature=run.feature,
            limits=Limits(
                sessions_max=run.sessions_max, session_requests_max=run.session_requests_max
            ),
        )
    starts = history.starting_snapshots()
    snapshots = [open_snapshot(path, name) for name in starts if name is not None]
    by_file = {describe_snapshot(each.head): each for each in snapshots}
    entries = [Entry(*each) for each in history.iter_decided_values(snapshot_slot(starts[0]))]
    return Source(
        str(path),
        cluster,
        [*by_file, describe_entries(entries)] if entries else [*by_file],
        by_file.__getitem__,
        lambda _: (Header("", ""), entries),
        history.record.entries.results,
        history.is_corrupt,
    )


def no_log_file(_file: FileInfo) -> tuple[Header, list[Entry]]:
    """Serve as the ``read_log`` of a source that has only a snapshot."""
    return Header("", ""), []
