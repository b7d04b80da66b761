"""The comparison of surviving data directories with their archive, for ``paxos recover``."""

from __future__ import annotations

import os

from paxos.archive.catalog import ArchivedCluster
from paxos.archive.coverage import describe_point, restorable_ranges
from paxos.archive.sequel import Sequel
from paxos.archive.sources import source_of
from paxos.archive.timeline import Timeline
from paxos.cluster import ClusterFile
from paxos.core.errors import PaxosError
from paxos.operations.disaster_recovery import RecoveredState
from paxos.policy.memory import POLICY_FILE, decode_memory
from paxos.replay.record import value_checksum


def read_sequel(file: ClusterFile, recovered: RecoveredState) -> Sequel:
    """Read the archive in ``PAXOS_ARCHIVE``, and those that the survivors remember."""
    sequel = _read_after(file, recovered, recovered.through)
    own = (each for each in sequel.clusters if each.lineage.cluster == file.cluster)
    if recovered.undecided_slots and any(_may_diverge(each, recovered) for each in own):
        # A deposed leader's log can be the longer one, and still lack a revocation.
        return _read_after(file, recovered, recovered.decided_through)
    return sequel


def _may_diverge(cluster: ArchivedCluster, recovered: RecoveredState) -> bool:
    last = min(recovered.through, max((each.last for each in cluster.files), default=0))
    try:
        return _has_other_values(cluster, recovered, last)
    except PaxosError, OSError:
        return True  # the replay uses a later snapshot, or reports what it cannot read


def _read_after(file: ClusterFile, recovered: RecoveredState, slot: int) -> Sequel:
    sequel = Sequel(file.lineage, slot)
    locations = [os.environ.get("PAXOS_ARCHIVE", "").strip()]
    for path in (source.directory / POLICY_FILE for source in recovered.sources):
        try:
            if path.exists():
                locations.append(decode_memory(path.read_bytes()).in_force.archive)
        except (OSError, ValueError) as error:
            sequel.problems.append(f"{path}, which names the archive, is unreadable: {error}")
    sequel.read_archives(locations)
    return sequel


def find_newer(file: ClusterFile, recovered: RecoveredState, sequel: Sequel) -> dict[str, str]:
    """Return the last restorable point of each archive that has writes which the survivors lack."""
    newer = {}
    for cluster in sequel.clusters:
        for end in restorable_ranges(cluster.files)[-1:]:
            is_ahead = cluster.lineage.cluster != file.cluster or end.last > recovered.through
            try:
                if is_ahead or _has_other_values(cluster, recovered, end.last):
                    newer[cluster.archive.location] = describe_point(end.last, end.until)
            except (PaxosError, OSError) as error:
                sequel.problems.append(str(error).partition("\n")[0])
    return newer


def _has_other_values(cluster: ArchivedCluster, recovered: RecoveredState, last: int) -> bool:
    """Whether a value that a survivor only accepted has lost to another, as a deposed leader's."""
    files = Timeline(source_of(cluster, ())).read(recovered.decided_through, last)
    return any(
        slot in recovered.values and value_checksum(value) != value_checksum(recovered.values[slot])
        for _, entries in files
        for slot, value, _ in entries
    )
