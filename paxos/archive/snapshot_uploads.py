"""The check that the archive can restore the latest state, and the snapshots that it calls for.

The leader uploads a snapshot in these cases:

- The newest snapshot or a part of the log after it is missing.
- There was a version switch, a purge, a revocation, a restart or a divergence, or this node uploads
  for the first time.
- A whole retention period has passed. The leader verifies a snapshot before it deletes the earlier
  files.
- The log since the last snapshot exceeds both 64 MiB and that snapshot. Each file counts 64 KiB
  extra.
"""

from __future__ import annotations

from paxos.archive import intervals
from paxos.archive.coverage import describe_point, log_chain, restorable_ranges
from paxos.archive.fence import Fence
from paxos.archive.files import ClusterArchive
from paxos.archive.format import FileInfo
from paxos.archive.host import Host
from paxos.archive.log_uploads import LogUploads
from paxos.archive.steps import Steps, call
from paxos.archive.verification import mark_intact
from paxos.core.errors import PaxosError
from paxos.core.ids import Slot

LISTING_TIME_FRACTION = 0.1
"""The largest share of the time that the checks take."""

REPLAY_BYTES_MIN = 64 * 1024 * 1024
"""A snapshot is due once the log after the last one costs more than this and than its size."""

FILE_COST_BYTES = 64 * 1024
"""What the request for a log file costs a restore, in addition to the file's size."""

CONFLICT_HINT = (
    "A copy of this cluster may be running, or its data was rolled back. Stop any copy, and move"
    " to another archive with `paxos policy --archive`"
)

_NO_SNAPSHOT = FileInfo(0, 0, 0, 0, 0)


class SnapshotUploads:
    """One node's checks and snapshots. A follower checks only if it has missed slots.

    Attributes:
        snapshots: The intact snapshots at the last check, oldest first.
        log: The log files that continued the newest of them.
        damage: Why the latest state could not be restored then, or "". A check on a node that is
            not uploading clears it.
        repairs: How often the archive has become restorable, at first or again. It is 0 until a
            check has found it so, and verification, audits and merging wait for that.
    """

    def __init__(
        self,
        archive: ClusterArchive,
        host: Host,
        fence: Fence,
        uploads: LogUploads,
        cluster_file: str,
        retention_us: int,
    ) -> None:
        self._archive = archive
        self._host = host
        self._fence = fence
        self._uploads = uploads
        self._cluster_file = cluster_file
        self._retention_us = retention_us
        self.snapshots: list[FileInfo] = []
        self.log: list[FileInfo] = []
        self.damage = ""
        self.repairs = 0
        # When a check is due even if nothing has happened. It is 0 from the start of a check until
        # one finds no snapshot due, so a check that fails or uploads is followed by another.
        self._next_check_at = 0.0
        # No check starts before this time, whatever has happened. It limits the cost of listings.
        self._next_list_at = 0.0
        # The node is taking a snapshot at or after this slot, for upload. 0 if none is awaited.
        self._awaited_slot: Slot = 0
        # Whether ``base`` and ``log`` reached ``backlog.after`` as of the start of the last
        # listing.
        self._is_restorable = False
        # The files that the last listing has left out. If the owner record names others,
        # ``snapshots`` and ``log`` are out of date.
        self._corrupt: tuple[str, ...] = ()

    @property
    def base(self) -> FileInfo:
        """The newest intact snapshot, or one at slot 0."""
        return self.snapshots[-1] if self.snapshots else _NO_SNAPSHOT

    def request_check(self) -> None:
        """Check the archive without waiting for the interval."""
        self._next_check_at = 0.0

    def check(self) -> Steps[None]:
        """Check the archive if that is due. If this node is uploading, add a snapshot if needed."""
        uploads = self._uploads
        backlog = self._uploads.backlog
        view = self._host.view()
        uploads.required_slot = max(
            uploads.required_slot,
            view.version_slot,  # later times then need only the new code
            view.purge_slot,  # what precedes it expires only once a snapshot has replaced it
            view.revocation_slot,  # a restore then finds the revocations despite a gap in the log
        )
        if not uploads.is_uploading:
            self.damage = ""
            self._next_check_at = 0.0
            self._awaited_slot = 0
        if self._awaited_slot:  # this needs no listing, which may have to wait
            yield from self._upload(max(self._awaited_slot, uploads.required_slot))
        if not self._is_check_due(view.now):
            return
        self._next_check_at = 0.0
        self._awaited_slot = 0
        if uploads.is_uploading:
            yield from self._fence.confirm()
        needed = backlog.after  # before the listing, which then includes every upload through it
        yield from self._list()
        started_at = view.now
        view = self._host.view()
        # A check may repeat while it waits for a snapshot. A long listing then slows it down.
        pause_s = (view.now - started_at) / LISTING_TIME_FRACTION
        if not uploads.is_uploading:
            pause_s += intervals.FOLLOWER_DELAY_S
        self._next_list_at = started_at + min(intervals.CHECK_INTERVAL_S, pause_s)
        reach = self._assess(needed, started_at)
        if not (uploads.is_uploading and (reach < needed or self._is_snapshot_due())):
            self._next_check_at = started_at + intervals.CHECK_INTERVAL_S
        # Until this node has compared the archive's slots with its own, it may be a stale copy.
        elif backlog.after >= reach:
            yield from self._upload(max(self.base.last + 1, uploads.required_slot))

    def _is_check_due(self, now: float) -> bool:
        uploads = self._uploads
        if not uploads.has_compared or now < self._next_list_at:
            return False
        if uploads.backlog.missed_since is not None:
            return True
        return uploads.is_uploading and (
            now >= self._next_check_at
            or uploads.required_slot > self.base.last
            or (uploads.backlog.after > 0 and not self._is_restorable)
            or self._corrupt != self._fence.record.corrupt
        )

    def _list(self) -> Steps[None]:
        """Find the newest intact snapshot and the log after it, without listing the older log."""
        after = self.base.last if self._is_restorable else self._host.view().applied_through
        corrupt = self._fence.record.corrupt
        while True:
            listed = yield from call(self._archive.list_files, after)
            files = [each for each in listed if not corrupt or each.key not in corrupt]
            snapshots = [each for each in files if each.is_snapshot]
            if (slot := max(snapshots, default=_NO_SNAPSHOT).last) >= after:
                break
            after = slot
        self.log = list(log_chain(files, slot, 2**63))
        self.snapshots = snapshots
        self._corrupt = corrupt

    def _assess(self, needed: Slot, now: float) -> Slot:
        """Take note of whether the archive reaches ``needed``. Return the slot that it reaches."""
        backlog = self._uploads.backlog
        view = self._host.view()
        reach = restorable_ranges([self.base, *self.log])[0]
        is_restorable = reach.last >= max(needed, 1)
        if is_restorable and not self._is_restorable:
            self.repairs += 1
        self._is_restorable = is_restorable
        self.damage = ""
        if reach.last < needed:
            backlog.mark_missed(now)
            if self._uploads.is_uploading:
                end = f" after {describe_point(reach.last, reach.until)}" if reach.last else ""
                self.damage = (
                    f"nothing{end} can be restored until the next snapshot, which is under way"
                )
        elif reach.last >= max(backlog.after, backlog.unseen_through):
            backlog.missed_since = None
        if reach.last > view.applied_through and view.is_leader:
            backlog.mark_missed(now)
            raise PaxosError(f"the archive has slots that this leader lacks. {CONFLICT_HINT}")
        return reach.last

    def _is_snapshot_due(self) -> bool:
        """Whether a snapshot would shorten restores, free them of old code, or let files expire."""
        base = self.base
        moment = self._host.view().moment
        cost = sum(file.size + FILE_COST_BYTES for file in self.log)
        # Without a snapshot, the calendar must do. An early snapshot does no harm.
        oldest = next((file.earliest for file in self.log if file.earliest), moment.calendar)
        age_us = moment.time - base.tag if base.tag else moment.calendar - oldest
        return (
            cost >= max(base.size, REPLAY_BYTES_MIN)
            or self._uploads.required_slot > base.last
            or age_us >= self._retention_us
        )

    def _upload(self, slot_min: Slot) -> Steps[None]:
        self._awaited_slot = 0
        if self._host.view().has_diverged_peers:
            raise PaxosError("the replicas have diverged, so no snapshot is archived")
        if (read := self._host.snapshot(slot_min)) is None:
            self._awaited_slot = slot_min
            return
        yield from self._fence.confirm()
        file, chunks = yield from call(read)
        yield from call(self._archive.write, file, chunks, self._cluster_file)
        yield from mark_intact(self._fence, file)
        self._next_list_at = 0.0  # ``damage`` lasts until a listing has shown the snapshot
