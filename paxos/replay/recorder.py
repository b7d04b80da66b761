"""The recording of a running node's results, and the decision which of them to trust.

A trusted entry stops code that contradicts it from starting. The entries of faulty code must
therefore not be trusted, or they would block the correct code afterwards.

A node trusts the results that may leave it: the confirmed ones, and all of them while confirmation
is inactive. Below feature level 11 there is no confirmation, and these rules stand in for it:

- The only full voter trusts everything, because its clients have seen those results.
- Otherwise, results are trusted once another member reports the same results digest, or
  once most full voters have run this node's code.
- An established run also trusts its unconfirmed results, and its state digests, which peers cannot
  confirm. A run is established after ``PROBATION_S``, or at once if it started with an empty log
  and has voted on every command. It is not established while a peer reports different results.
- A node that is outvoted trusts nothing from its run.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.ids import Slot, Voter
from paxos.core.serving.confirmation.gate import OPEN
from paxos.core.serving.hooks import read_snapshot, summarize_error
from paxos.replay.digest_limits import DIGEST_TIME_FRACTION, STATE_BYTES_MAX
from paxos.replay.record import (
    ALL_SLOTS,
    VERBATIM_BYTES_MAX,
    NodeRun,
    RecordedEntries,
    RecordWriter,
    ResultsRecord,
    chunks_digest,
    records_effects,
    truncate_result,
    value_checksum,
)
from statemachines.typed import Machine

if TYPE_CHECKING:
    from paxos.core.config import Configurations
    from paxos.core.consensus.records import Held, Recovered
    from paxos.core.replica import Replica
    from paxos.core.state_machine import StateMachine
    from paxos.logging.setup import NodeLog

FLUSH_INTERVAL_S = 0.05
"""The minimum time between two updates of what is trusted, and checks of the file."""

PROBATION_S = 60.0
"""How long a restarted node must agree with its peers before its run is established."""

DIGEST_INTERVAL_S = 1.0
"""The minimum time between two state digests."""


class RecordingConfig(NamedTuple):
    """Where a node records its results, its run, and what earlier runs have recorded."""

    directory: Path
    run: NodeRun
    record: ResultsRecord
    observed_machines: tuple[str, ...] = ()
    """The state machines to check during the node's replay; see ``ReplayObserver``."""


class ResultsRecorder:
    """Writes the results record of one run. No failure of the record affects the node.

    Args:
        recording: Where and what to record. Its ``record`` is emptied, to free the memory.
        machines: The node's state machines.
        me: This node.
        configurations: The node's membership configurations.
        recovered: What the replica is about to start from.
        log: The node's logger.

    Attributes:
        has_unwritten_results: Whether to call ``write_results`` before a client gets a response.
    """

    def __init__(
        self,
        recording: RecordingConfig,
        machines: Mapping[str, StateMachine],
        me: Voter,
        configurations: Configurations,
        recovered: Recovered,
        log: NodeLog,
    ) -> None:
        directory, run, record, _ = recording
        self._writer = RecordWriter(directory, run, record)
        self._machines = {name: machines[name] for name in run.app_machines}
        self._sole_voter = {me}
        self._configurations = configurations
        self._log = log
        self._entries = recovered.held  # the acceptor keeps it up to date
        base = 0 if recovered.snapshot is None else recovered.snapshot[0].through
        self._recorded_checksums = {
            slot: each.checksum for slot, each in record.trusted.results.items() if slot > base
        }
        record.trusted, record.entries = RecordedEntries(), RecordedEntries()
        self._is_first_run = not recovered.held and record.run is None
        self._last_catch_up_slot: Slot = 0  # the last slot with commands that arrived by catch-up
        self._confirmed_slot: Slot = 0
        self._trusted_slots = (0, 0)  # as last written
        self._flushed_through: Slot | None = None
        self._open_through = OPEN  # the gate's, as of the last write
        self._has_shared_code = False
        self.has_unwritten_results = False
        self._last_digest_slot = base
        self._started_at: float | None = None
        self._next_flush_at = self._next_idle_check_at = self._next_digest_at = 0.0
        self._last_flush_failed = False

    def on_results(self, slot: Slot, pieces: list[bytes]) -> None:
        """Record the results of a batch, unless an earlier run has recorded them."""
        pieces = pieces[1:]
        if pieces and max(map(len, pieces)) > VERBATIM_BYTES_MAX:
            pieces = list(map(truncate_result, pieces))
        entry = self._entries.get(slot)
        if self._recorded_checksums and self._is_recorded(slot, entry):
            return
        if pieces and (entry is None or entry.ballot == BALLOT_ZERO):
            self._last_catch_up_slot = slot
            self._writer.close()  # so the next write is a flush, which decides again what to trust
        if entry is not None:
            self._writer.add_results(slot, value_checksum(entry.value), pieces)
            self.has_unwritten_results = True

    def write_results(self, replica: Replica, now: float) -> None:
        """Hand the results to the operating system, so that they outlast even SIGKILL."""
        open_through = replica.gate.open_through
        # A result that waits for confirmation is marked as trusted when it is about to leave.
        self.has_unwritten_results = replica.executor.user_slot > open_through
        if open_through != self._open_through:
            self._open_through = open_through
            self._trusted_slots = self._compute_trusted_slots(replica, now)
            self._writer.add_trusted(self._trusted_slots)
        if self._writer.buffer and not self._last_flush_failed and not self._writer.write_buffer():
            self._flush(replica, now)

    def _is_recorded(self, slot: Slot, entry: Held | None) -> bool:
        """Whether an earlier run has recorded a slot. The replay check has then compared it."""
        checksum = self._recorded_checksums.pop(slot, None)
        return checksum is not None and (entry is None or checksum == value_checksum(entry.value))

    def tick(self, replica: Replica, now: float) -> None:
        """Write what is due. Call this between event loop iterations, with monotonic seconds."""
        if now < self._next_flush_at or (
            now < self._next_idle_check_at
            and replica.executor.applied_through == self._flushed_through
        ):
            return
        self._next_idle_check_at = now + FLUSH_INTERVAL_S
        if self._started_at is None:
            self._started_at = now
        if (
            now >= self._next_digest_at
            and replica.executor.applied_through > self._last_digest_slot
        ):
            started_at = time.perf_counter()
            self._record_state_digests(replica, STATE_BYTES_MAX)
            elapsed_s = time.perf_counter() - started_at
            self._next_digest_at = now + max(DIGEST_INTERVAL_S, elapsed_s / DIGEST_TIME_FRACTION)
        self._flush(replica, now)

    def close(self, replica: Replica, now: float, *, is_clean_shutdown: bool) -> None:
        """Write the rest. Unless ``is_clean_shutdown``, a command may be half applied."""
        if is_clean_shutdown:
            self._record_state_digests(replica, None)
        self._flush(replica, now)
        self._writer.close()

    def purging(
        self, replica: Replica, now: float, through: Slot
    ) -> AbstractContextManager[Callable[[], None]]:
        """Remove the results of applied slots up to ``through``; see ``RecordWriter.purging``."""
        self._flush(replica, now)
        return self._writer.purging(through)

    def _record_state_digests(self, replica: Replica, bytes_max: int | None) -> None:
        votes = replica.confirmation.votes
        if votes.outvoted_at or votes.is_disputed:
            return  # a snapshot may replace this state, and the same slots are then applied again
        self._last_digest_slot = replica.executor.applied_through
        if self._last_digest_slot and (digests := self._compute_digests(bytes_max)):
            self._writer.add_state_digests(self._last_digest_slot, digests)

    def _compute_digests(self, bytes_max: int | None) -> dict[str, bytes]:
        digests = {}
        for name, machine in self._machines.items():
            if records_effects(machine) and type(machine) is Machine:  # a subclass may hold more
                continue
            try:
                if digest := chunks_digest(read_snapshot(machine), bytes_max):
                    digests[name] = digest
            except MemoryError:
                raise
            except Exception as error:  # noqa: BLE001 - the next snapshot reports it as an error
                self._log.debug(
                    "no state digest was recorded", machine=name, why=summarize_error(error)
                )
        return digests

    def _flush(self, replica: Replica, now: float) -> None:
        trusted, through = (
            self._compute_trusted_slots(replica, now),
            replica.executor.applied_through,
        )
        is_unchanged = (trusted, through) == (self._trusted_slots, self._flushed_through)
        if is_unchanged and not self._writer.buffer:
            return
        self._next_flush_at = now + FLUSH_INTERVAL_S
        try:
            self._writer.flush(through, trusted, replica.acceptor.compacted_through)
        except OSError as error:
            if not self._last_flush_failed:
                self._log.warning(
                    "results cannot be recorded, so the replay check will skip them",
                    code="results_not_recorded",
                    path=str(self._writer.path),
                    why=error.strerror or str(error),
                )
            self._last_flush_failed = True
        else:
            self._trusted_slots, self._flushed_through = trusted, through
            self._open_through = replica.gate.open_through
            self._last_flush_failed = False

    def _find_released_slots(self, replica: Replica, is_established: bool) -> tuple[Slot, Slot]:
        votes, through = replica.confirmation.votes, replica.gate.open_through
        applied = replica.executor.applied_through
        if votes.outvoted_at or votes.is_disputed:  # keep only what clients can have received
            through = max(votes.through, min(votes.answered_through, self._trusted_slots[0]))
        # Votes cover no state digest, so only time can show that the peers have the same state.
        is_state_trusted = is_established and through >= replica.executor.user_slot
        states = applied if is_state_trusted else min(through, self._trusted_slots[1])
        return min(through, ALL_SLOTS), states

    def _compute_trusted_slots(self, replica: Replica, now: float) -> tuple[Slot, Slot]:
        """Return the slots through which the results and states of this run are trusted."""
        snapshots, voters = replica.snapshots, self._configurations.latest.full_voters
        applied = replica.executor.applied_through
        if voters == self._sole_voter:
            return ALL_SLOTS, applied
        if snapshots.must_stop:
            return 0, 0
        is_past_probation = self._started_at is not None and now >= self._started_at + PROBATION_S
        if replica.confirmation.is_enabled:
            is_founder = self._is_first_run and not self._last_catch_up_slot
            return self._find_released_slots(replica, is_founder or is_past_probation)
        self._confirmed_slot = max(self._confirmed_slot, snapshots.agreed_through)
        is_run_trusted = (
            is_past_probation and self._confirmed_slot >= self._last_catch_up_slot
        ) or (self._is_first_run and not self._last_catch_up_slot)
        same_code = [
            v for v in voters if v in self._sole_voter or replica.has_same_code.get(v.node)
        ]
        self._has_shared_code |= 2 * len(same_code) > len(voters)
        confirmed = self._confirmed_slot, min(self._confirmed_slot, self._trusted_slots[1])
        if snapshots.diverged_peers:
            return confirmed
        if is_run_trusted:
            return ALL_SLOTS, applied
        return (ALL_SLOTS, confirmed[1]) if self._has_shared_code else confirmed
