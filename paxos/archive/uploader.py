"""The background tasks that keep a cluster's archive current.

Every full member follows one rule: once a slot has waited for its delay, list the archive, and
upload what it lacks. The leader's delay is the shortest, so the others normally only list. They
take over without an election if the leader dies or cannot reach the archive. Decided values never
change, so files that overlap agree, and two uploaders need no coordination.

All I/O runs in threads that the node abandons when it stops. No error leaves this module: it is
logged, shown in the status, and retried.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import trio

from paxos.archive.backlog import Backlog, HistoryConflict
from paxos.archive.coverage import restorable_ranges
from paxos.archive.files import ClusterArchive
from paxos.archive.format import FileInfo, describe_entries, describe_snapshot, encode_entries
from paxos.archive.local_snapshot import read_local_snapshot
from paxos.archive.settings import ArchiveSettings
from paxos.cluster import ClusterFile, ClusterFileInvalid, dump, parse
from paxos.codec.snapshot import read_stream
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.errors import PaxosError
from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.exception_groups import unwrap_groups
from paxos.input.quantities import timestamp_text
from paxos.logging.setup import logger
from paxos.replay.recorder import DIGEST_TIME_FRACTION, STATE_BYTES_MAX

if TYPE_CHECKING:
    from paxos.runtime.node import Node
    from paxos.storage.base import Storage

T = TypeVar("T")

LEADER_DELAY_S, FOLLOWER_DELAY_S = 1.0, 3.0
"""How long a slot waits for its upload. The difference is the time for the leader's request."""

POLL_INTERVAL_S, RETRY_INTERVAL_S = 0.2, 1.0

CHECK_INTERVAL_S = 60.0
"""How often a node checks that the newest snapshot and the log after it are all there."""

LISTING_TIME_FRACTION = 0.1
"""The largest share of the time that those checks take."""

STOP_TIMEOUT_S = 1.0
"""How long a node that stops waits for its last upload."""

REPLAY_BYTES_MIN, FILE_COST_BYTES = 64 * 1024 * 1024, 64 * 1024
"""A snapshot is due once the log after the last one costs more than this, and more than its size.

Each file costs its size, plus a fixed amount for its request.
"""

GAPS_REPORTED_MAX = 8
"""The status has only the latest gaps. ``paxos inspect`` shows all."""

CONFLICT_HINT = (
    "A copy of this cluster may be running, or its data was rolled back. Stop any copy, and restart"
    " the nodes with another archive"
)


async def _in_thread(function: Callable[..., T], *arguments: object) -> T:
    return await trio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True)


@asynccontextmanager
async def run_uploader(
    settings: ArchiveSettings, cluster: ClusterFile, node: Node, storage: Storage
) -> AsyncIterator[None]:
    """Archive a running node's slots for the duration of the context."""
    uploader = Uploader(settings, cluster, node, storage)
    node.archiver = uploader
    try:
        with unwrap_groups():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(uploader.repeat, "log", uploader.upload_log, POLL_INTERVAL_S)
                nursery.start_soon(
                    uploader.repeat, "snapshots", uploader.maintain, RETRY_INTERVAL_S
                )
                nursery.start_soon(uploader.repeat, "retention", uploader.expire, CHECK_INTERVAL_S)
                yield
                nursery.cancel_scope.cancel()
    finally:
        if node.failure is None:
            await uploader.flush()


class Uploader:
    """One node's part in archiving.

    Attributes:
        errors: Why the last attempt of each task failed, or "".
    """

    def __init__(
        self, settings: ArchiveSettings, cluster: ClusterFile, node: Node, storage: Storage
    ) -> None:
        self._settings, self._node, self._storage = settings, node, storage
        self._replica, self._directory = node.replica, cluster.data_directory(node.id)
        self._archive = ClusterArchive(settings.location, cluster.cluster)
        # The URL of a proxy may contain a password.
        text = dump(replace(cluster, serving=replace(cluster.serving, connect_proxy="")))
        self._cluster_file = "".join(line for line in text.splitlines(True) if line[0] not in "#\n")
        try:
            parse(self._cluster_file, cluster.path)
        except ClusterFileInvalid as error:  # possible if a program has built the settings
            raise ClusterFileInvalid(f"an archive could not be restored: {error}") from error
        self._log = logger(node=node.id)
        self._backlog = Backlog()
        self.errors: dict[str, str] = {}
        # A conflict stops every task, so their errors stay. It takes precedence in the status.
        self._conflict = ""
        self._has_compared = self._was_restorable = False
        self._uploaded_at: float | None = None
        self._next_check_at = self._next_list_at = 0.0
        self._next_digest_at = self._next_request_at = 0.0
        self._snapshot_slot = 0  # of the newest snapshot in the archive
        # The archive needs a snapshot at or after this slot. A deploy may have changed the code
        # without a new version, so this code may be unable to replay what other processes archived.
        self._required_slot = self._replica.executor.applied_through
        self._gaps: deque[tuple[int, int]] = deque(maxlen=GAPS_REPORTED_MAX)
        self.capture(trio.current_time())

    def capture(self, now: float) -> None:
        """Take note of the slots that an event loop iteration has applied."""
        self._backlog.capture(self._replica, now)
        if self._replica.snapshots.diverged_peers:  # they may have uploaded wrong digests
            self._required_slot = self._replica.executor.applied_through

    def expedite(self, slot: Slot) -> bool:
        """Upload the slots up to ``slot`` without waiting for more. Return whether that is done."""
        self._backlog.urgent_through = slot
        return self._backlog.after >= slot

    @property
    def _is_uploading(self) -> bool:
        """Whether this node leads, or has recently had to upload in the leader's place."""
        recently = trio.current_time() - CHECK_INTERVAL_S
        return self._node.is_leader or (self._uploaded_at or recently) > recently

    @property
    def _cutoff(self) -> Moment:
        """The start of the retention period."""
        return Moment(*(at - self._settings.retention_us for at in self._replica.executor.moment))

    def status(self, now: float) -> dict[str, Any]:
        """Return the ``archive`` field of the node's status."""
        return {
            "location": self._settings.location,
            "retention_s": self._settings.retention_us // 1_000_000,
            "lag_s": round(max(0.0, self._backlog.lag(now)), 3),
            "error": self._conflict or next(filter(None, self.errors.values()), ""),
            "gaps": [
                list(map(timestamp_text, gap))
                for gap in self._gaps
                if gap[1] > self._cutoff.calendar
            ],
        }

    async def repeat(self, task: str, step: Callable[[], Awaitable[None]], pause_s: float) -> None:
        """Run a step until it is cancelled, or until the archive turns out to be another's."""
        while not self._conflict:
            await self.attempt(task, step)
            await trio.sleep(max(pause_s, RETRY_INTERVAL_S) if self.errors[task] else pause_s)

    async def attempt(self, task: str, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step once, and report its failure instead of raising it."""
        reason = ""
        try:
            await step()
        except HistoryConflict as error:
            self._backlog.mark_missed(trio.current_time())
            reason = self._conflict = f"the archive holds another history: {error}. {CONFLICT_HINT}"
        except Exception as error:  # noqa: BLE001 - an archive must never stop its node
            reason = str(error) if isinstance(error, PaxosError) else repr(error)
        if reason and (self._conflict or not self.errors.get(task)):
            self._log.error("archiving failed", task=task, why=reason)
        elif self.errors.get(task) and not reason:
            self._log.info("archiving resumed", task=task)
        self.errors[task] = reason

    # --- the log ---

    async def flush(self) -> None:
        """Upload the remaining slots of a node that stops, or log that the time ran out."""
        with trio.CancelScope(shield=True, deadline=trio.current_time() + STOP_TIMEOUT_S) as scope:
            if not self._conflict:
                await self.attempt("log", partial(self.upload_log, is_stopping=True))
        if scope.cancelled_caught and self._backlog.lag(trio.current_time()):
            reason = f"the node stopped before it could upload slot {self._backlog.after + 1}"
            self._log.error("archiving failed", task="log", why=reason)

    async def upload_log(self, *, is_stopping: bool = False) -> None:
        """Upload the slots that are due and that the archive lacks."""
        backlog, through = self._backlog, self._replica.executor.applied_through
        delay_s = 0 if is_stopping else LEADER_DELAY_S if self._node.is_leader else FOLLOWER_DELAY_S
        while not self._has_compared or backlog.is_due(trio.current_time(), delay_s):
            after = backlog.after
            files = await _in_thread(self._archive.list_log, after - 1)
            if after > self._snapshot_slot and all(each.first > after for each in files):
                self._next_check_at = 0.0  # files have vanished, unless a snapshot replaced them
            backlog.remove_archived(files)
            self._has_compared = True
            if self._replica.snapshots.must_stop:
                return  # it has diverged, so its digests are wrong
            if backlog.is_due(trio.current_time(), delay_s):
                entries, previous = backlog.next_file(files)
                file = describe_entries(entries)
                body = map(encode_entries, [entries])  # lazy, so that the thread encodes it
                digest = self._state_digest(file)
                await _in_thread(
                    self._archive.write, file, body, self._cluster_file, previous, digest
                )
                backlog.remove_archived([file])
                self._was_restorable |= file.first == 1
                if self._uploaded_at is None:
                    self._required_slot = max(self._required_slot, file.first - 1)
                self._uploaded_at = trio.current_time()
            if is_stopping and backlog.after >= through:
                return  # its peers, which are still deciding slots, upload the rest

    def _state_digest(self, file: FileInfo) -> str:
        """Return the digest of a small state, as often as the results record's budget allows."""
        executor, now = self._replica.executor, trio.current_time()
        is_large = (name := self._replica.snapshots.latest) and name.size > STATE_BYTES_MAX
        if is_large or file.last != executor.applied_through or now < self._next_digest_at:
            return ""
        started_at = time.perf_counter()
        digest = executor.digest(STATE_BYTES_MAX)
        self._next_digest_at = now + (time.perf_counter() - started_at) / DIGEST_TIME_FRACTION
        return digest.hex()

    # --- snapshots and retention ---

    async def maintain(self) -> None:
        """Check the archive. If this node is uploading, add a snapshot when one is due."""
        backlog, executor, now = self._backlog, self._replica.executor, trio.current_time()
        # What precedes a purge can expire only once a later snapshot has replaced it.
        changed_at = max(executor.versions.changed_at, executor.purge_slot)
        self._required_slot = max(self._required_slot, changed_at)
        is_urgent = backlog.missed_since is not None or (
            self._is_uploading and self._required_slot > self._snapshot_slot
        )
        if not self._has_compared or (not is_urgent and now < self._next_check_at):
            return
        await trio.sleep_until(self._next_list_at)
        self._next_check_at = now = trio.current_time()
        needed = backlog.after  # before the listing, which then includes every upload through it
        snapshots = await _in_thread(self._archive.list_snapshots)
        base = snapshots[-1] if snapshots else FileInfo(0, 0, 0, 0, 0)
        log = await _in_thread(self._archive.list_log, base.last)
        # A check may repeat while it waits for a snapshot. A long listing then slows it down.
        pause_s = min(CHECK_INTERVAL_S, (trio.current_time() - now) / LISTING_TIME_FRACTION)
        self._next_list_at = now + pause_s
        reach = restorable_ranges([base, *log])[0]
        self._snapshot_slot = base.last
        self._was_restorable |= reach.last > 0
        is_broken = reach.last < needed
        if is_broken:
            backlog.mark_missed(now)
        elif reach.last >= max(backlog.after, backlog.unseen_through):
            backlog.missed_since = None
        if reach.last > executor.applied_through and self._node.is_leader:
            backlog.mark_missed(now)
            raise PaxosError(f"the archive has slots that this leader lacks. {CONFLICT_HINT}")
        if not (self._is_uploading and (is_broken or self._is_snapshot_due(base, log))):
            self._next_check_at = now + CHECK_INTERVAL_S
        # Until this node has compared the archive's slots with its own, it may be a stale copy.
        elif backlog.after >= reach.last and not self._conflict:
            file = await self._upload_snapshot(max(base.last + 1, self._required_slot))
            if file and is_broken and self._was_restorable and file.last > reach.last:
                # An archive that was emptied has lost its whole retention period.
                self._gaps.append(
                    gap := (reach.until or max(0, self._cutoff.calendar), file.latest)
                )
                self._log.warning("the archive has a gap", between=list(map(timestamp_text, gap)))

    async def expire(self) -> None:
        """Delete expired files. It does not wait for uploads, which may need the space."""
        if self._is_uploading:
            snapshots = await _in_thread(self._archive.list_snapshots)
            await _in_thread(self._archive.expire, snapshots, self._cutoff)

    def _is_snapshot_due(self, base: FileInfo, log: list[FileInfo]) -> bool:
        """Whether a snapshot would shorten restores, free them of old code, or let files expire."""
        executor = self._replica.executor
        cost = sum(file.size + FILE_COST_BYTES for file in log)
        # Without a snapshot, the calendar must do. An early snapshot does no harm.
        oldest = next((file.earliest for file in log if file.earliest), executor.moment.calendar)
        age_us = executor.time - base.tag if base.tag else executor.moment.calendar - oldest
        return (
            cost >= max(base.size, REPLAY_BYTES_MIN)
            or self._required_slot > base.last
            or age_us >= self._settings.retention_us
        )

    async def _upload_snapshot(self, slot_min: int) -> FileInfo | None:
        """Upload this node's snapshot if it includes ``slot_min``, or else request one."""
        coordinator, now = self._replica.snapshots, trio.current_time()
        if coordinator.diverged_peers:
            raise PaxosError("the replicas have diverged, so no snapshot is archived")
        name = coordinator.latest
        if name is not None and name.through >= slot_min:
            self._next_request_at = 0.0
            return await _in_thread(self._copy_snapshot, name)
        if now >= self._next_request_at:  # a snapshot that fails must not be repeated at once
            self._next_request_at = now + CHECK_INTERVAL_S
            coordinator.request_snapshot()
        return None

    def _copy_snapshot(self, name: SnapshotName) -> FileInfo:
        chunks = partial(read_local_snapshot, self._storage, self._directory, name)
        file = describe_snapshot(read_stream(chunks).head)
        self._archive.write(file, chunks(), self._cluster_file)
        return file
