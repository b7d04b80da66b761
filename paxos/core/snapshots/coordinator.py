"""Coordination of saving, serving, fetching and installing snapshots.

``Snapshots`` connects ``agreement`` and the executor to ``compaction``, ``fetcher`` and divergence
detection. It compacts only slots that a durable snapshot covers, and never installs a snapshot at
or below this node's decided prefix.

A witness runs no state machine, so its snapshots consist only of a header (the *head*) with the
configurations. Even after fetching a later snapshot, a witness compacts only slots that full voters
have in their own snapshots. A witness never serves snapshots.
"""

from __future__ import annotations

from paxos.core.agreement import Agreement, Learned
from paxos.core.config import FEATURE_MEMBERSHIP, FEATURE_RESULTS, FEATURE_VERSIONS
from paxos.core.divergence.detector import NOT_COMPUTED, Divergence
from paxos.core.divergence.result_diff import Difference, Differences
from paxos.core.effects import Effect, Reply, SaveSnapshot, Send, ServeSnapshot
from paxos.core.errors import StatesDiffer, ensure
from paxos.core.events import (
    PeerWentBack,
    SnapshotFetched,
    SnapshotNotSaved,
    SnapshotSaved,
    SnapshotSpoilt,
)
from paxos.core.executor import Executor, Submissions
from paxos.core.ids import ClientId, Instant, Slot, Voter
from paxos.core.limits import Limits, Timing
from paxos.core.messages import (
    NO_DIGEST,
    AdminAnswer,
    GaveResults,
    Heartbeat,
    HeartbeatAnswer,
    SnapshotChunk,
    SnapshotName,
    SnapshotOffer,
    SnapshotRequest,
    StateDigest,
    Status,
    TakeSnapshot,
)
from paxos.core.records import Recovered
from paxos.core.snapshot import Snapshot, SnapshotHead
from paxos.core.snapshots.compaction import Compaction, covered_by_voters
from paxos.core.snapshots.fetcher import CHUNK_RETRY_TIMEOUTS, Fetcher

REQUESTS_MAX = 64
"""The maximum number of administrative requests that wait for a snapshot."""

KEEP = (
    "Keep the data directory: if other nodes were restored from older copies, only this node has"
    " the data that they lost. Use `paxos member replace` to add a replacement node"
)
"""The advice for the operator in a divergence error."""


class Snapshots:
    """The snapshot handling of one node.

    Args:
        executing: This node, or None if it runs no state machines.
        agreement: Advances to installed snapshots and compacts the log.
        executor: Captures and restores the state.
        limits: Size and count limits.
        timing: Timeouts and intervals.
        recovered: The state recovered from storage. The constructor installs its snapshot.

    Attributes:
        must_stop: Whether this node has diverged and is about to stop. It must not respond to
            clients in the meantime.
    """

    def __init__(
        self,
        executing: Voter | None,
        agreement: Agreement,
        executor: Executor,
        *,
        limits: Limits,
        timing: Timing,
        recovered: Recovered,
    ) -> None:
        self._executes = executing is not None
        self._agreement = agreement
        self._configurations = agreement.configurations
        self._acceptor = agreement.acceptor
        self._learner = agreement.learner
        self._executor = executor
        self._limits = limits
        self.must_stop = False
        self._taken: Snapshot | None = None  # captured, but not yet passed to the runtime
        # The requests for a snapshot, each with the slot that the snapshot must reach.
        self._waiting: list[tuple[ClientId, TakeSnapshot, Slot]] = []
        self._wanted = False  # whether an unscheduled snapshot is needed
        self._saved_by: dict[Voter, Slot] = {}  # the slot of each peer's latest snapshot
        self._head_through: Slot = 0  # on a witness, the slot of the latest durable head
        name, log_bytes = None, 0
        if recovered.snapshot is not None:
            found, snapshot = recovered.snapshot
            if not self._executes or executor.restore(snapshot):
                agreement.install(found.through, snapshot.head.governing)
                self._head_through = found.through
                if self._executes:
                    name, log_bytes = found, snapshot.head.log_bytes
        self._compaction = Compaction(limits, name, log_bytes)
        if not self._executes:
            self._compaction.cover(recovered.compacted_through)
        self._fetcher = Fetcher(CHUNK_RETRY_TIMEOUTS * timing.election_timeout_s)
        self._divergence = Divergence(executing, None if name is None else self._compared(name))
        self._differences = Differences(executor.recent_results_at, self._submissions_at)

    # --- state ---

    @property
    def keeps_what_left_the_log(self) -> bool:
        """Whether a durable snapshot with state covers every compacted slot."""
        through, latest = self._acceptor.compacted_through, self._compaction.latest
        return not through or (latest is not None and latest.through >= through)

    @property
    def latest(self) -> SnapshotName | None:
        """This node's latest durable snapshot that holds state."""
        return self._compaction.latest

    @property
    def fetcher(self) -> Fetcher:
        """The snapshot download, for status and progress checks."""
        return self._fetcher

    @property
    def differing(self) -> dict[Voter, Slot]:
        """The peers whose results differ, each with the first slot known to differ."""
        return self._divergence.differing

    @property
    def agreed_through(self) -> Slot:
        """The last slot through which a connected peer is known to have this node's results."""
        return self._divergence.agreed_through

    @property
    def differences(self) -> dict[Voter, Difference]:
        """The first command with a different result, by peer."""
        return self._differences.found

    @property
    def digest(self) -> StateDigest:
        """The digest of the latest durable snapshot, for heartbeats and their responses."""
        latest = self._compaction.latest
        if latest is None:
            return NO_DIGEST
        return StateDigest(latest.through, self._compared(latest).digest)

    def _compared(self, name: SnapshotName) -> SnapshotName:
        """Return a snapshot's name with the digest that replicas compare."""
        digest = self._executor.snapshot_digests.get(name.through)
        if digest is not None:
            return name._replace(digest=digest)
        if self._configurations.at(name.through + 1).feature >= FEATURE_VERSIONS:
            return name._replace(digest=NOT_COMPUTED)
        return name

    def results(self, to: Voter | None) -> StateDigest:
        """Return the results digest for a heartbeat, or for a response to ``to``."""
        through = self._executor.applied_through
        if not self._executes or not self._is_on(through):
            return NO_DIGEST
        return self._divergence.to_tell(to, through, self._executor.results_digest_at)

    # --- saving ---

    def applied(self, slot: Slot) -> None:
        """Capture a snapshot if one is due. The state and configurations must include ``slot``."""
        if not self._is_on(slot):
            return
        # After an activation, replicas compare their states at once, and peers can catch up without
        # the code that came before it.
        has_changed = self._executor.versions.changed_at == slot
        if self._compaction.is_due(slot, self._executor.log_bytes, has_changed):
            self._taken = self._executor.snapshot(self._configurations.recorded(slot))

    def flush(self, out: list[Effect]) -> None:
        """Emit ``SaveSnapshot`` for a captured or requested snapshot, if any."""
        if self._wanted and not self._compaction.saving and self._taken is None:
            through = self._executor.applied_through
            self._taken = self._executor.snapshot(self._configurations.recorded(through))
        if self._taken is not None:
            self._wanted = False
            self._compaction.began(self._taken.head.through)
            out.append(SaveSnapshot(self._taken))
            self._taken = None

    def on_take(self, client: ClientId, request: TakeSnapshot, out: list[Effect]) -> None:
        """Handle an administrator's request for a snapshot."""
        latest, through = self._compaction.latest, self._executor.applied_through
        if not self._executes:
            self._refuse(client, request, "this node runs no state machine: ask another", out)
        elif not through:
            self._refuse(client, request, "nothing has been decided yet", out)
        elif not self._is_on(through):
            text = (
                "this cluster's feature version knows no snapshots: raise it with `paxos upgrade`"
            )
            self._refuse(client, request, text, out)
        elif latest is not None and latest.through == through:
            out.append(Reply(client, SnapshotOffer(latest, through)))
        elif len(self._waiting) >= REQUESTS_MAX:
            self._refuse(client, request, "too many wait for a snapshot: ask later", out)
        else:
            self._waiting.append((client, request, through))
            self._wanted = True

    def client_gone(self, client: ClientId) -> None:
        """Drop the snapshot requests of a disconnected client."""
        self._waiting = [each for each in self._waiting if each[0] != client]

    def on_saved(self, event: SnapshotSaved, now: Instant, out: list[Effect]) -> None:
        """Respond to waiting clients and compact the log, now that the snapshot is durable."""
        name = event.name
        self._compaction.ended()
        if self._executes:
            self._keep(name)
            served = [each for each in self._waiting if each[2] <= name.through]
            self._waiting = [each for each in self._waiting if each[2] > name.through]
            offered = SnapshotOffer(name, name.through)
            out.extend(Reply(client, offered) for client, _, _ in served)
            has_changed = self._executor.versions.changed_at > name.through
            self._wanted = bool(self._waiting) or has_changed or self._compaction.is_overdue
        else:
            self._head_through = max(self._head_through, name.through)
            self._compaction.cover(name.through)
            self._follow_voters(now, out)
        self._compact(now, out)

    def on_not_saved(self, event: SnapshotNotSaved, now: Instant, out: list[Effect]) -> None:
        """Refuse the waiting requests, because the disk is full or a state machine failed."""
        self._compaction.ended()
        self._executor.release_snapshot()
        self._wanted = False
        waiting, self._waiting = self._waiting, []
        why = "there is no room on its disk, or snapshot() failed; `paxos status` says which"
        for client, request, _ in waiting:
            self._refuse(client, request, why, out)

    # --- compaction ---

    def _compact(self, now: Instant, out: list[Effect]) -> None:
        """Compact the covered slots, except those that lagging or fetching peers need."""
        covered = self._compaction.covered
        entries_max, bytes_max = self._limits.kept_entries, self._limits.kept_bytes
        through = self._acceptor.kept_from(covered, entries_max, bytes_max)
        pinned = self._compaction.pinned(now)
        if pinned is not None:
            through = min(through, pinned)
        self._agreement.forget(through, out)

    def _follow_voters(self, now: Instant, out: list[Effect]) -> None:
        """On a witness, compact the slots that full voters have in durable snapshots.

        The witness first saves a head with the configurations of the following slots.
        """
        decided_through = self._learner.decided_through
        live = self._configurations.live(decided_through)
        through = min(covered_by_voters(self._saved_by, live), decided_through)
        if through <= self._head_through:
            self._compaction.cover(through)
            self._compact(now, out)
        elif not self._compaction.saving:
            governing = self._configurations.recorded(through)
            self._taken = Snapshot(SnapshotHead(through, 0, 0, b"", governing), tuple)

    # --- serving ---

    def replaces_log(self, after: Slot, may_lack_code: bool) -> bool:
        """Whether a peer that needs the slots above ``after`` should get a snapshot instead.

        Slots that a snapshot covers may need a version or a command that the peer's code has
        dropped. A witness cannot tell, so it leaves such a peer to the nodes that have a snapshot.
        """
        if not self._executes:
            return may_lack_code and any(slot > after for slot in self._saved_by.values())
        latest, versions = self._compaction.latest, self._executor.versions
        if latest is None or latest.through <= after:
            return False
        is_new = not after and bool(versions.supported)  # it may not have reported its code yet
        return may_lack_code or is_new or versions.changed_at > after

    def offer(self, peer: Voter, after: Slot, out: list[Effect]) -> None:
        """Offer the latest snapshot to a peer that requested compacted slots."""
        latest = self._compaction.latest
        if latest is not None and latest.through > after:
            offer = SnapshotOffer(latest, self._learner.decided_through)
            out.append(Send(peer.node, offer))

    def on_request(self, peer: Voter, m: SnapshotRequest, now: Instant, out: list[Effect]) -> None:
        """Serve a chunk, and keep the log after that snapshot for the peer."""
        if not self._compaction.has(m.name):
            self._compaction.unpin(peer)
            out.append(Send(peer.node, SnapshotChunk(m.name, m.offset, b"")))
        elif m.offset < m.name.size:
            self._compaction.pin(peer, m.name.through, now)
            out.append(ServeSnapshot(peer.node, m.name, m.offset))

    # --- fetching ---

    def on_offer(self, peer: Voter, m: SnapshotOffer, now: Instant, out: list[Effect]) -> None:
        """Handle a peer's offer of a snapshot."""
        through = self._learner.decided_through
        out.extend(self._fetcher.handle_offer(peer, m.name, through, now))

    def on_chunk(
        self, peer: Voter, m: SnapshotChunk, reached: list[Voter], now: Instant, out: list[Effect]
    ) -> bool:
        """Handle a chunk, and return whether it advanced the download."""
        before = self._fetcher.progress
        out.extend(self._fetcher.handle_chunk(peer, m, reached, now))
        return self._fetcher.progress > before

    def caught_up(self) -> None:
        """Cancel the download if the decided prefix has reached the snapshot's slot.

        If this node lost a snapshot and has now relearned the slots that it had compacted, also
        request a new snapshot.
        """
        name, through = self._fetcher.name, self._learner.decided_through
        if name is not None and name.through <= through and not self._fetcher.is_whole:
            self._fetcher.drop()
        if (
            self._executes
            and self._compaction.covered < self._acceptor.compacted_through <= through
        ):
            self._wanted = True

    def on_spoilt(self, event: SnapshotSpoilt, now: Instant, out: list[Effect]) -> None:
        """Handle a failed download, or a durable snapshot that has become unreadable."""
        if self._compaction.spoilt(event.name):
            self._wanted = self._executes
        self._fetcher.handle_spoilt(event.name, now)

    def on_fetched(self, event: SnapshotFetched, now: Instant, out: list[Effect]) -> Learned | None:
        """Install a fetched snapshot, which is complete and durable.

        Returns:
            The resulting decisions, or None if the snapshot is not ahead of this node.
        """
        name, snapshot = event.name, event.snapshot
        through = snapshot.head.through
        if through != name.through:
            self._fetcher.handle_spoilt(name, now)
            return None
        if name == self._fetcher.name:
            self._fetcher.drop()
        learned = None
        if through > self._learner.decided_through:
            learned = self._agreement.install(through, snapshot.head.governing)
        if not self._executes:
            self._head_through = max(self._head_through, through)
            return learned
        if learned is not None:
            if event.restored is not None:
                self._executor.install(event.restored)
            else:
                whole = self._executor.restore(snapshot)
                ensure(whole, f"the snapshot at slot {through} has no state")
            self._agreement.forget(through, out)  # no-op if the log is compacted further
        self._keep(name)
        self._compact(now, out)
        return learned

    def _keep(self, name: SnapshotName) -> None:
        executor = self._executor
        self._compaction.saved(name, executor.applied_through, executor.log_bytes)
        self._divergence.saved(self._compared(name))

    # --- heartbeats and divergence ---

    def heard(
        self,
        peer: Voter,
        m: Heartbeat | HeartbeatAnswer,
        now: Instant,
        out: list[Effect],
    ) -> bool:
        """Handle the digests in a heartbeat or heartbeat response.

        Returns:
            Whether the sender's state differs from this node's.

        Raises:
            StatesDiffer: This node has diverged and must stop.
        """
        if self._fetcher.name is not None:
            out.extend(self._fetcher.handle_alive(peer, now))
        if m.snapshot.slot != self._saved_by.get(peer, 0):
            self._saved_by[peer] = m.snapshot.slot
            if not self._executes:
                self._follow_voters(now, out)
        if not self._executes:
            return False
        if self._compaction.follow(peer, m.decided_through, now):
            self._compact(now, out)
        at = self._executor.results_digest_at
        differs = self._divergence.heard(peer, m.snapshot, m.results, at)
        if differs:
            if self._configurations.latest.feature >= FEATURE_RESULTS:
                self._tell_results(peer, out)
            live = self._configurations.live(self._learner.decided_through)
            why = self._divergence.contradiction(live)
            self.must_stop = bool(why)
            if why and not self._differences.wait():
                raise StatesDiffer(f"{why}. {KEEP}")
        return differs

    def _tell_results(self, peer: Voter, out: list[Effect]) -> None:
        """Exchange results to identify the differing command, once its slot is known."""
        slot = self._divergence.since(peer)
        told = self._differences.tell(peer, slot) if slot else None
        if told is not None:
            out.append(Send(peer.node, told))

    def on_results(self, peer: Voter, m: GaveResults, now: Instant, out: list[Effect]) -> None:
        """Handle the results sent by a diverging peer."""
        if self._executes:
            self._differences.heard(peer, m)

    def _submissions_at(self, slot: Slot) -> Submissions:
        held = self._acceptor.held(slot)
        return () if held is None else self._executor.submissions_in(held.value)

    def on_went_back(self, event: PeerWentBack, now: Instant, out: list[Effect]) -> None:
        """Record a peer's rollback, which may have allowed slots to be decided twice."""
        self._divergence.went_back(event.peer)

    def on_disconnected(
        self, peer: Voter, reached: list[Voter], now: Instant, out: list[Effect]
    ) -> None:
        """Forget a disconnected peer, and move any download from it to another peer."""
        self._compaction.unpin(peer)
        self._divergence.forget(peer)
        self._differences.forget(peer)
        self._saved_by.pop(peer, None)
        out.extend(self._fetcher.handle_disconnected(peer, reached, now))

    def on_deadline(self, reached: list[Voter], now: Instant, out: list[Effect]) -> None:
        """Retry an overdue chunk and expire pins. Called at least once per heartbeat."""
        out.extend(self._fetcher.repeat(reached, now))
        self._compaction.pinned(now)

    def _is_on(self, slot: Slot) -> bool:
        return self._configurations.at(slot).feature >= FEATURE_MEMBERSHIP

    def _refuse(
        self, client: ClientId, request: TakeSnapshot, text: str, out: list[Effect]
    ) -> None:
        slot = self._executor.applied_through
        out.append(Reply(client, AdminAnswer(request.number, Status.REFUSED, slot, text)))
