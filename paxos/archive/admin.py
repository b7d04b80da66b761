"""An operator's changes to the owner record. Every function blocks."""

from __future__ import annotations

from paxos.archive.errors import ArchiveUnreachable, HistoryCorrupt
from paxos.archive.fence import UPDATE_ATTEMPTS_MAX
from paxos.archive.files import ClusterArchive
from paxos.archive.owner import Gap, OwnerRecord


def take_over(archive: ClusterArchive, key: int) -> None:
    """Give the archive to the nodes that hold ``key``, and take it from all others."""
    try:
        found = archive.read_owner()
    except HistoryCorrupt:
        found = None
    archive.replace_owner(found[0]._replace(key=key) if found else OwnerRecord(key))


def accept_gaps(archive: ClusterArchive) -> tuple[Gap, ...]:
    """Stop reporting the gaps that are known now, and return them."""
    for _ in range(UPDATE_ATTEMPTS_MAX):
        if (found := archive.read_owner()) is None:
            raise ArchiveUnreachable(f"{archive.location} has no owner record; run this on a node")
        record, version = found
        accepted = record._replace(gaps=(), accepted_gaps=record.accepted_gaps + record.gaps)
        if archive.swap_owner(accepted, version):
            return record.gaps
    raise ArchiveUnreachable(f"{archive.location} keeps rejecting conditional puts")
