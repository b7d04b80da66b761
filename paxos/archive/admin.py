"""An operator's changes to the owner record. Every function blocks."""

from __future__ import annotations

import time
from collections.abc import Callable

from paxos.archive import intervals
from paxos.archive.errors import ArchiveUnreachable, HistoryCorrupt
from paxos.archive.fence import UPDATE_ATTEMPTS_MAX
from paxos.archive.files import ClusterArchive
from paxos.archive.owner import Gap, OwnerRecord


def take_over(archive: ClusterArchive, key: int) -> None:
    """Give the archive to the nodes that hold ``key``, and take it from all others."""
    record = _read_intact_owner(archive)
    archive.replace_owner(record._replace(key=key, secrets=()) if record else OwnerRecord(key))


def is_owner_running(archive: ClusterArchive, on_wait: Callable[[], None]) -> bool:
    """Wait for the owner to rotate its key. Unlike a stored time, that needs no shared clock."""
    if (first := _read_intact_owner(archive)) is None:
        return False
    on_wait()
    deadline = time.monotonic() + intervals.OWNER_SILENCE_S
    while time.monotonic() < deadline:
        time.sleep(intervals.RETRY_INTERVAL_S)
        if (record := _read_intact_owner(archive)) is not None and record.key != first.key:
            return True
    return False


def _read_intact_owner(archive: ClusterArchive) -> OwnerRecord | None:
    try:
        found = archive.read_owner()
    except HistoryCorrupt:
        return None
    return found[0] if found else None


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
