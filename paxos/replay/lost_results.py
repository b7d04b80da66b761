"""The results that a power failure has lost, and what other code may do about them.

The replay check cannot compare a command whose result is not recorded. That is harmless after
SIGKILL, because a node records each result before it sends it. After a power failure, a client may
have received that result, so the node must not let other code compute it:

- A node with peers starts, and abstains until they have told it those results; see
  ``paxos.core.serving.confirmation.power_loss``.
- A cluster of one has nobody to ask, so it refuses to start.

A node that has stopped, or whose record covers its log, has lost nothing and starts with any code.
The exception is a node that was echoing other code, because its record has only its own results.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from paxos import codec
from paxos.core.config import Configurations
from paxos.core.consensus.records import Recovered
from paxos.core.consensus.value import Value
from paxos.core.errors import MachineIncompatible
from paxos.core.ids import Slot
from paxos.core.messages import Submit, VersionEntry
from paxos.core.serving.confirmation.power_loss import SHORT_CODE_CHARS, PowerLossGuard
from paxos.replay.code_file import STOPPED, CodeFile, CodeRecord
from paxos.replay.record import ResultsRecord, value_checksum
from paxos.storage.base import Identity
from paxos.support import simulation
from paxos.support.boot import read_boot_id

if TYPE_CHECKING:
    from paxos.core.replica import Replica
    from paxos.core.serving.executor import Executor
    from paxos.logging.setup import NodeLog

IDLE_INTERVAL_S = 2.0
"""A node fsyncs its results after an interval without a new slot. The kernel would take 30 s."""


class LostResults:
    """Finds what the previous run has lost, and keeps the ``CodeFile`` of this run.

    Create it before the replay, which consumes ``recovered`` and ``record``.

    Args:
        directory: The node's data directory.
        identity: The node's identity.
        recovered: What the replica is about to start from.
        record: The results record. It is empty if the node keeps none.
        log: The node's logger.
    """

    def __init__(
        self,
        directory: Path,
        identity: Identity,
        recovered: Recovered,
        record: ResultsRecord,
        log: NodeLog,
    ) -> None:
        self._file = CodeFile(directory, identity, log)
        self._node, self._log = identity.node, log
        self._previous_run = 0 if record.run is None else record.run.number
        self._previous = previous = self._file.read()
        if previous and self._previous_run not in (0, previous.run, previous.previous_run):
            self._previous = previous = None  # a later run has not updated the file
        self._current: CodeRecord | None = None  # as last written by this run
        self._end: Slot = 0  # results up to this slot may be lost
        if previous is not None:
            self._end = previous.lost_through
            if not previous.boot or previous.boot not in (STOPPED, read_boot_id()):
                self._end = _last_logged_slot(recovered)
        self._unrecorded = list(_iter_unrecorded(recovered, record, self._end))

    def begin(
        self,
        guard: PowerLossGuard,
        replica: Replica,
        configurations: Configurations,
        run: int,
        *,
        is_witness: bool,
    ) -> None:
        """Record this run, once its code has passed the other checks. Blocking.

        Raises:
            MachineIncompatible: This is a cluster of one, and the code may change a lost result.
        """
        previous, executor, confirmation = self._previous, replica.executor, replica.confirmation
        had_timers = previous is not None and previous.has_timers
        has_echoed = is_witness or (previous is not None and previous.is_foreign)
        lost = self._end if has_echoed else self._find_last_unknown_slot(executor, had_timers)
        self._unrecorded = []

        def write(code: str) -> bool:
            has_timers = executor.has_user_timers or (had_timers and guard.lost_through > 0)
            record = CodeRecord(
                read_boot_id(),
                code,
                guard.lost_through,
                has_timers,
                run,
                self._previous_run,
                guard.logged_through,
                is_foreign=code != guard.code,
            )
            if is_written := self._file.write(record):
                self._current = record
            return is_written

        if previous is not None and is_witness:
            guard.code = previous.code
        if previous and lost and guard.code != previous.code and not confirmation.is_enabled:
            if configurations.member_nodes(replica.learner.decided_through) == (self._node,):
                raise MachineIncompatible(self._describe_refusal(previous.code, guard.code, lost))
            lost = 0  # nobody votes below the feature level of confirmation
        guard.change_code, guard.lost_through = write, lost
        guard.logged_through = max(self._end, previous.logged_through) if previous else 0
        guard.voted_code = previous.code if previous is not None and lost else None
        if previous is not None and confirmation.votes.has_lost_votes:
            self._log.warning(
                "results were lost in a power failure, so this code waits for the other nodes",
                code="results_lost",
                slot=lost,
                previous_code=previous.code[:SHORT_CODE_CHARS],
                hint="if that does not end in seconds, run `paxos status`",
            )
            write(previous.code)
        elif previous is not None or executor.user_machines:
            guard.switch_to(guard.code, confirmation.votes.vote.slot)

    def _find_last_unknown_slot(self, executor: Executor, had_timers: bool) -> Slot:
        """Return the last unrecorded slot in which users' code may have run, or 0."""
        has_timers = had_timers or executor.has_user_timers
        for slot, value in self._unrecorded:
            if value is None or _runs_user_code(value, executor.user_machines, has_timers):
                return slot
        return 0

    def _describe_refusal(self, previous_code: str, code: str, slot: Slot) -> str:
        before, now = (each[:SHORT_CODE_CHARS] or "unknown" for each in (previous_code, code))
        return (
            f"a power failure or a crash of the host has lost results in {self._file.path.parent},"
            f" the last one in slot {slot}. Clients may have received them from the code {before},"
            f" and this is the code {now}, which could change them. Start the previous code with"
            " its packages and settings, wait until it serves, and then deploy. If it is gone or"
            f" cannot start, delete {self._file.path} to let this code compute those results; see"
            " docs/operate/recovery.md#after-a-power-failure"
        )

    async def sync_when_idle(self, replica: Replica) -> None:
        """Fsync the results whenever the node becomes idle. No write waits for that."""
        seen = synced = None
        while True:
            await trio.sleep(IDLE_INTERVAL_S)
            progress = replica.executor.applied_through, replica.confirmation.votes.vote
            if self._current is not None and progress == seen != synced:
                await simulation.run_in_thread(self._file.sync_results)
                synced = progress
            seen = progress

    def close(self) -> None:
        """Make the results durable, and record that. Call it after their last write."""
        if self._current is not None and self._file.path.exists():
            self._file.write(self._current._replace(boot=STOPPED))


def _last_logged_slot(recovered: Recovered) -> Slot:
    snapshot_slot = recovered.snapshot[0].through if recovered.snapshot else 0
    return max(snapshot_slot, recovered.compacted_through, max(recovered.held, default=0))


def _iter_unrecorded(
    recovered: Recovered, record: ResultsRecord, end: Slot
) -> Iterator[tuple[Slot, Value | None]]:
    """Yield the slots that the replay check cannot compare, from ``end`` down to the snapshot.

    The value is None unless it is the one that the node may have voted on. A node that was catching
    up may have echoed a slot that it lacks, or for which it has only a deposed leader's proposal.
    """
    for slot in range(end, recovered.snapshot[0].through if recovered.snapshot else 0, -1):
        entry, recorded = recovered.held.get(slot), record.trusted.results.get(slot)
        if entry is None:
            yield slot, None
            return
        if recorded is None or recorded.checksum != value_checksum(entry.value):
            yield slot, entry.value if entry.decided or entry.ballot >= recovered.promised else None


def _runs_user_code(value: Value, machines: Container[str], has_timers: bool) -> bool:
    return value.stamp is not None and (
        has_timers
        or any(
            each.machine in machines if isinstance(each, Submit) else isinstance(each, VersionEntry)
            for each in codec.unpack_logged_batch(value.commands)
        )
    )
