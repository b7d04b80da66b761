"""The background tasks that run ``paxos.archive.writer`` on a node.

All I/O runs in threads that the node abandons when it stops.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio

from paxos.archive import intervals
from paxos.archive.choice_check import ChoiceCheck
from paxos.archive.fence import NodeSecrets
from paxos.archive.files import ClusterArchive
from paxos.archive.format import FileInfo, describe_snapshot
from paxos.archive.host import NodeView, SnapshotReader
from paxos.archive.local_snapshot import read_local_snapshot
from paxos.archive.owner import KeyRing
from paxos.archive.settings import ArchiveSettings
from paxos.archive.steps import Steps
from paxos.archive.store import open_store
from paxos.archive.writer import ArchiveWriter
from paxos.cluster import ClusterFile, ClusterFileInvalid, dump, parse
from paxos.codec.snapshot import read_stream
from paxos.core.ids import Slot
from paxos.core.messages import Archived, SnapshotName
from paxos.logging.setup import logger
from paxos.net.urls import address
from paxos.replay.digest_limits import DIGEST_TIME_FRACTION, STATE_BYTES_MAX
from paxos.security.settings import secret_fingerprints
from paxos.storage.directory import IDENTITY_FILE_NAME
from paxos.storage.disk import unique_temp_name, write_atomically
from paxos.support.exception_groups import unwrap_groups

if TYPE_CHECKING:
    from paxos.runtime.node import Node
    from paxos.storage.base import Storage

KEYS_FILE_NAME = "archive-keys"


@asynccontextmanager
async def run_uploader(
    settings: ArchiveSettings,
    cluster: ClusterFile,
    node: Node,
    storage: Storage,
    *,
    restore: str = "",
    pinned: str = "",
) -> AsyncIterator[None]:
    """Archive a running node's slots for the duration of the context.

    ``restore`` and ``pinned`` are the node's settings ``restore`` and ``cluster``.
    """
    uploader = Uploader(settings, cluster, node, storage, restore=restore, pinned=pinned)
    node.extensions.archiver = uploader
    try:
        with unwrap_groups():
            async with trio.open_nursery() as nursery:
                for task in uploader.writer.tasks:
                    nursery.start_soon(uploader.repeat, task)
                yield
                nursery.cancel_scope.cancel()
    finally:
        if node.failure is None:
            await uploader.flush()


async def _run_in_threads(steps: Steps[None]) -> None:
    resume: Callable[[], Callable[[], Any]] = partial(steps.send, None)
    with closing(steps):
        while True:
            try:
                function = resume()
            except StopIteration:
                return
            try:
                result = await trio.to_thread.run_sync(function, abandon_on_cancel=True)
                resume = partial(steps.send, result)
            except Exception as error:  # noqa: BLE001 - the generator reports it
                resume = partial(steps.throw, error)


def _header_settings(cluster: ClusterFile) -> str:
    cluster = cluster.without_overrides()  # a restored cluster writes these settings to its file
    # The URL of a proxy may contain a password.
    text = dump(replace(cluster, serving=replace(cluster.serving, connect_proxy="")))
    text = "".join(line for line in text.splitlines(True) if line[0] not in "#\n")
    try:
        parse(text, cluster.path)
    except ClusterFileInvalid as error:  # possible if a program has built the settings
        raise ClusterFileInvalid(f"an archive could not be restored: {error}") from error
    return text


class Uploader:
    """The node's ``Archiver``, and the ``Host`` of its ``writer``."""

    def __init__(
        self,
        settings: ArchiveSettings,
        cluster: ClusterFile,
        node: Node,
        storage: Storage,
        *,
        restore: str,
        pinned: str,
    ) -> None:
        self._node = node
        self._replica = node.replica
        self._storage = storage
        self._directory = cluster.data_directory(node.id)
        self._log = logger(node=node.id)
        self._clock = trio.lowlevel.current_clock()
        # Until then, log files get no digest of the state. Each digest delays the next in
        # proportion to its own duration, because it blocks the event loop.
        self._next_digest_at = 0.0
        # When it may ask the node for another snapshot. 0 once the node has one that will do.
        self._next_request_at = 0.0
        self._keys_path: Path | None = None  # None if the storage has no directory
        # Several of the writer's tasks save the keys, each in a thread of its own.
        self._keys_lock = threading.Lock()
        store = open_store(f"{settings.location}/{cluster.cluster}", is_patient=False)
        archive = ClusterArchive(settings.location, cluster.cluster, store)
        keys = self._load_keys(settings.location)
        text = _header_settings(cluster)
        choice, secrets_held = (
            ChoiceCheck(settings.location, cluster, pinned),
            secret_fingerprints(cluster.tls),
        )
        self.writer = ArchiveWriter(
            archive,
            settings.retention_us,
            text,
            self,
            keys,
            restore=restore,
            find_choice_problem=choice.find_problem,
            secrets=NodeSecrets(secrets_held, cluster.requires_tls, choice.belongs_to_others),
        )
        self.capture(trio.current_time())

    def _load_keys(self, location: str) -> KeyRing:
        place = text = ""
        try:
            # The identity file is never rewritten, so only a copy has another inode.
            inode = (self._directory / IDENTITY_FILE_NAME).stat().st_ino
            place = f"{address(self._node.url)} {inode}"
            self._keys_path = self._directory / KEYS_FILE_NAME
            text = self._keys_path.read_text(errors="replace")
        except OSError:
            pass  # a storage without a directory, or no keys yet
        return KeyRing(text, location, place)

    async def repeat(self, task: str) -> None:
        """Run one of the writer's tasks until it is cancelled."""
        while True:
            await _run_in_threads(self.writer.attempt(task))
            is_polling = task == "log" and not self.writer.errors[task]
            await trio.sleep(
                intervals.POLL_INTERVAL_S if is_polling else intervals.RETRY_INTERVAL_S
            )

    async def flush(self) -> None:
        """Upload the remaining slots of a node that stops, or log that the time ran out."""
        deadline = trio.current_time() + intervals.STOP_TIMEOUT_S
        backlog = self.writer.backlog
        with trio.CancelScope(shield=True, deadline=deadline) as scope:
            await _run_in_threads(self.writer.flush())
        if scope.cancelled_caught and backlog.lag(trio.current_time()):
            reason = f"the node stopped before it could upload slot {backlog.after + 1}"
            self._log.error("archiving failed", code="archiving_failed", task="log", why=reason)

    # --- for the node ---

    def capture(self, now: float) -> None:
        """See ``Archiver``."""
        self.writer.backlog.capture(self._replica, now)
        confirmation = self._replica.confirmation
        if peers := self._replica.snapshots.diverged_peers:  # they may have uploaded wrong digests
            # An outvoted peer keeps running but uploads nothing more, so one snapshot is enough.
            applied = self._replica.executor.applied_through
            self.writer.require_snapshot(
                max(peers.values()) if confirmation.is_enabled else applied
            )
        if confirmation.votes.epoch:  # perhaps no code can replay what the operator has chosen
            self.writer.require_snapshot(confirmation.votes.epoch)

    def expedite(self, slot: Slot) -> bool:
        """See ``Archiver``."""
        self.writer.backlog.urgent_through = slot
        return self.writer.backlog.after >= slot

    def receive(self, message: Archived) -> None:
        """See ``Archiver``."""
        self.writer.receive(message)

    def status(self, now: float) -> dict[str, Any]:
        """See ``Archiver``."""
        return self.writer.status(now)

    # --- for the writer ---

    def view(self) -> NodeView:
        """See ``Host``."""
        executor = self._replica.executor
        snapshots, confirmation = self._replica.snapshots, self._replica.confirmation
        configuration = self._replica.agreement.configurations.latest
        return NodeView(
            now=self._clock.current_time(),
            is_leader=self._node.is_leader,
            is_alone=len(configuration.members) == 1,
            applied_through=executor.applied_through,
            moment=executor.moment,
            purge_slot=executor.purge_slot,
            version_slot=executor.versions.changed_at,
            revocation_slot=executor.policy.slot if executor.policy.has_revocations else 0,
            has_diverged=bool(snapshots.must_stop or confirmation.votes.outvoted_at),
            has_diverged_peers=bool(
                confirmation.votes.is_disputed
                if confirmation.is_enabled
                else snapshots.diverged_peers
            ),
            has_directory=self._keys_path is not None,
        )

    def random_key(self) -> int:
        """See ``Host``."""
        return 1 + secrets.randbelow(2**63 - 1)

    def save_keys(self, keys: KeyRing) -> None:
        """See ``Host``."""
        if self._keys_path is not None:
            with self._keys_lock:
                temp_name = unique_temp_name(self._keys_path)
                write_atomically(self._keys_path, [keys.text.encode()], temp_name=temp_name)

    def announce(self, message: Archived) -> None:
        """See ``Host``."""
        self._node.send_to_peers(message)

    def state_digest(self, slot: Slot) -> str:
        """Return the digest of a small state, as often as the results record's budget allows."""
        executor = self._replica.executor
        now = trio.current_time()
        is_large = (name := self._replica.snapshots.latest) and name.size > STATE_BYTES_MAX
        if is_large or slot != executor.applied_through or now < self._next_digest_at:
            return ""
        started_at = time.perf_counter()
        digest = executor.digest(STATE_BYTES_MAX)
        self._next_digest_at = now + (time.perf_counter() - started_at) / DIGEST_TIME_FRACTION
        return digest.hex()

    def snapshot(self, slot_min: Slot) -> SnapshotReader | None:
        """See ``Host``."""
        coordinator = self._replica.snapshots
        now = trio.current_time()
        if (name := coordinator.latest) is not None and name.through >= slot_min:
            self._next_request_at = 0.0
            return partial(self._read_snapshot, name)
        if now >= self._next_request_at:  # a snapshot that fails must not be repeated at once
            self._next_request_at = now + intervals.CHECK_INTERVAL_S
            coordinator.request_snapshot()
        return None

    def _read_snapshot(self, name: SnapshotName) -> tuple[FileInfo, Iterable[bytes]]:
        chunks = partial(read_local_snapshot, self._storage, self._directory, name)
        return describe_snapshot(read_stream(chunks).head), chunks()

    def log(self, level: str, event: str, *, code: str, **fields: object) -> None:
        """See ``Host``."""
        getattr(self._log, level)(event, code=code, **fields)
