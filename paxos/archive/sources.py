"""An archive, a backup file or a data directory, each presented as snapshots and log files."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from paxos import cluster as cluster_file
from paxos.archive.coverage import restorable_ranges
from paxos.archive.errors import HistoryCorrupt, HistoryUnavailable
from paxos.archive.files import ClusterArchive
from paxos.archive.format import Entry, FileInfo, Header, describe_entries, describe_snapshot
from paxos.archive.settings import CLUSTER_ID_PATTERN, parse_archive
from paxos.archive.store import open_store
from paxos.cluster import FILE_NAME, ClusterFile, NodeEntry
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.core.ids import Slot
from paxos.core.limits import Limits
from paxos.core.snapshot import Snapshot
from paxos.operations.backups import verify_backup
from paxos.replay.history import read_history, snapshot_slot
from paxos.replay.record import SlotResults
from paxos.storage.directory import find_logs, read_identity
from paxos.storage.disk import RealDisk
from paxos.storage.read_only import open_snapshot


@dataclass(frozen=True, slots=True)
class Source:
    """The stored history of one cluster.

    Attributes:
        location: Its URL or path.
        cluster: The cluster's settings.
        files: Its snapshots and log files.
        open_snapshot: Opens one of the snapshots.
        read_log: Reads one of the log files.
        results: The results that a data directory has recorded, by slot.
        is_corrupt: Whether it is a data directory in which corruption may hide later slots.
        is_live: Whether it is the one snapshot that was downloaded from a running cluster.
    """

    location: str
    cluster: ClusterFile
    files: list[FileInfo]
    open_snapshot: Callable[[FileInfo], Snapshot]
    read_log: Callable[[FileInfo], tuple[Header, list[Entry]]]
    results: Mapping[Slot, SlotResults] = field(default_factory=dict)
    is_corrupt: bool = False
    is_live: bool = False


def open_source(location: str | os.PathLike[str]) -> Source:
    """Open whichever kind of source is at ``location``."""
    path = Path(location)
    if path.is_file():
        return _open_backup(path)
    logs = find_logs(path)
    if len(logs) > 1:
        raise HistoryUnavailable(f"{path} holds several nodes; name one, such as {logs[0]}")
    return _open_data_directory(logs[0]) if logs else open_archive(os.fspath(location))


def list_clusters(location: str) -> list[str]:
    """Return the IDs of the clusters that have a directory in an archive. Blocking."""
    return sorted(filter(CLUSTER_ID_PATTERN.fullmatch, open_store(location).directories()))


def open_archive(text: str) -> Source:
    """Open one cluster's directory in an archive, or an archive that has only one cluster."""
    location = parse_archive(text).location
    parent, _, name = location.rpartition("/")
    if CLUSTER_ID_PATTERN.fullmatch(name):
        archives = [ClusterArchive(parent, name)]
    else:
        archives = [ClusterArchive(location, name) for name in list_clusters(location)]
    # The log is listed first. A snapshot that appears in between can only add to what it covers.
    listings = [(each, each.list_log() + each.list_snapshots()) for each in archives]
    listings = [(archive, files) for archive, files in listings if files]
    if not listings:
        raise HistoryUnavailable(
            f"{location} is neither a backup file nor an archive with any files. Check it against"
            " the archive that `paxos status` shows"
        )
    if len(listings) > 1:
        lines = [
            f"{archive.location} has {', '.join(map(str, restorable_ranges(files))) or 'nothing'}"
            for archive, files in sorted(listings, key=lambda each: max(f.latest for f in each[1]))
        ]
        raise HistoryUnavailable(
            "\n".join(
                [f"{location} holds several clusters; name one (the latest write is last):", *lines]
            )
        )
    archive, files = listings[0]
    cluster = _read_newest_cluster_file(archive, files)
    return Source(archive.location, cluster, files, archive.open_snapshot, archive.read_log)


def _read_newest_cluster_file(archive: ClusterArchive, files: list[FileInfo]) -> ClusterFile:
    for file in sorted(files, key=lambda each: (each.is_snapshot, -each.last)):
        try:
            return cluster_file.parse(archive.verify(file).cluster_file, Path(FILE_NAME))
        except HistoryCorrupt as error:
            reason = f"{file.key}: {error}"  # a replay that needs the file reports it
    raise HistoryCorrupt(f"{archive.location} has no intact file; {reason}")


def default_cluster_file(cluster: str) -> ClusterFile:
    """Return the settings to assume for a cluster whose own are unknown."""
    return ClusterFile(Path(FILE_NAME), cluster, (NodeEntry(1, "", "", 1),), DEFAULT_MACHINES)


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
    run, beside = history.record.run, path.absolute().parent / FILE_NAME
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
