"""The machine that hosts a simulated node: its disk, its clocks and their faults.

At most one write is in flight. A failed fsync crashes the process, and a full disk is detected
before a write starts.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any

from jepsen_like.sim.invariants import InvariantMonitor, Violation
from jepsen_like.sim.nodes.clock import Clock
from jepsen_like.sim.nodes.disk import NodeDisk, SimDisk
from jepsen_like.sim.nodes.log_disk import LogDisk
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.plan import Plan
from jepsen_like.sim.world import World
from paxos.core.consensus.records import Record
from paxos.core.effects import Send
from paxos.core.events import DiskFull, Event
from paxos.core.ids import Voter
from paxos.core.step_order import StepOrder
from paxos.storage.base import StorageFailed


class SimHost(StepOrder, ABC):
    """A node's machine, which persists across process restarts.

    Args:
        world: The simulation.
        invariants: The invariant checkers.
        voter: The node's identity.
        witness: Whether the node runs without state machines.

    Attributes:
        voter: The node's identity.
        facts: The checkers' state for this node.
        disk: Stores the log and the snapshots.
        clock: The node's clocks.
        up: Whether the process is running.
        start_count: Number of process starts so far.
        paused: Whether the process is paused.
        sync_slowdown: Multiplier for fsync latency.
        on_sync_failure: If set, an upcoming fsync fails and this callback is invoked.
        on_disk_full: If set, the disk is full, and this callback is invoked when the node detects
            it.
        on_write: Called once, during the next write.
        on_durable: Called after each write becomes durable.
    """

    def __init__(
        self, world: World, invariants: InvariantMonitor, voter: Voter, witness: bool
    ) -> None:
        self.voter = voter
        self.facts = invariants.add(voter, runs_state_machines=not witness)
        self.disk: NodeDisk = make_disk(voter, world.plan)
        self.up = False
        self.start_count = 0
        self.paused = False
        self.sync_slowdown = 1.0
        self.on_sync_failure: Callable[[], None] | None = None
        self.on_disk_full: Callable[[], None] | None = None
        self.on_write: Callable[[], None] | None = None
        self.on_durable: Callable[[Any, Sequence[Record]], None] | None = None
        self._world = world
        self._plan = world.plan
        self._invariants = invariants
        self._disk_rng = stream(world.seed, "disk", voter.node)
        drift, rng = self._plan.drift, stream(world.seed, "clock", voter.node)
        world.effects["clock rate"] += drift > 0
        self.clock = Clock(1.0 + rng.uniform(-drift, drift), rng.random() * 1000)
        timeout_s = self._plan.timing.election_timeout_s
        invariants.ledger.clock_checker.add(voter.node, self.clock, timeout_s)
        super().__init__(voter, self.clock.read(0.0))
        self._inbox: list[Event] = []
        self._is_syncing = False
        self._has_staged_records = False  # records were staged since the last write attempt
        # Whether more messages may be sendable after a completed write.
        self._has_ready_sends = False
        self._sync_failure_pending = False  # an upcoming fsync will fail
        self._is_disk_full_reported = False  # the disk-full status last reported to the replica

    @property
    @abstractmethod
    def is_busy(self) -> bool:
        """Whether the event loop is inside user code."""

    @abstractmethod
    def crash(self, power_cut: bool) -> int:
        """Crash the process."""

    @abstractmethod
    def _poll(self) -> None:
        """Run one event loop iteration."""

    @abstractmethod
    def _update_time(self) -> None:
        """Update the process's clock reading."""

    def cancel_sync_failure(self) -> None:
        """Cancel a pending fsync failure."""
        self.on_sync_failure = None
        if self._sync_failure_pending:
            self._sync_failure_pending = False
            self.disk.fail(0)

    def fill_disk(self, callback: Callable[[], None]) -> None:
        """Make the disk full. ``callback`` is called when the node detects it."""
        self.on_disk_full = callback
        self.disk.set_full(True)
        self._check_disk_space(self.start_count)

    def free_disk_space(self) -> None:
        """Free the disk space again."""
        self.on_disk_full = None
        self.disk.set_full(False)
        self._check_disk_space(self.start_count)

    # --- disk ---

    def _write(self) -> Sequence[Send]:
        """Return the messages whose records have become durable. Start any staged write."""
        if not self._has_ready_sends:
            if self._is_syncing or not self._has_staged_records:
                return ()
            self._has_staged_records = False
        sends, started = self.disk.write()
        self._has_ready_sends = bool(sends)  # handling them may stage another write
        if started:
            self._is_syncing = True
            low, high = self._plan.sync_s
            delay = self._disk_rng.uniform(low, high) * self.sync_slowdown
            self._world.after(delay, self._on_synced, self.start_count)
            if self.on_write is not None:
                self._world.after(delay * self._disk_rng.random(), self.on_write)
                self.on_write = None
        return sends

    def _drain(self) -> None:
        """Send the messages of completed writes and start new writes, until none are left."""
        while not self.is_busy and self._send_and_write():
            pass

    def _on_synced(self, start_count: int) -> None:
        """Complete the in-flight write, or crash if its fsync fails."""
        if start_count != self.start_count or not self.up:
            return
        if self.paused:
            self._world.after(0.01, self._on_synced, start_count)
            return
        if self.on_sync_failure is not None and not self._sync_failure_pending:
            self._sync_failure_pending = True
            self.disk.fail(self._disk_rng.choice((1, 1, 2, 3)))
        try:
            records = self.disk.complete()
        except StorageFailed:
            self._on_sync_failed()
            return
        self._is_syncing = False
        self._update_time()
        self._invariants.on_durable(self.facts, records)
        if self.on_durable is not None:
            self.on_durable(self, records)
        if self._world.tracing:
            self._world.trace(f"{self.voter} . synced {len(records)} records")
        self._has_staged_records, self._has_ready_sends = False, True
        self._drain()
        self._poll()
        self._check_disk_space(start_count)

    def _on_sync_failed(self) -> None:
        """Crash the process, because the disk contents are unknown after a failed fsync."""
        self._sync_failure_pending = False
        if self.on_sync_failure is not None:
            self.on_sync_failure()
            self.on_sync_failure = None
        self.facts.sync_failed = True
        self.crash(power_cut=False)

    def _check_disk_space(self, start_count: int) -> None:
        """Notify the replica when the disk becomes full or has free space again."""
        if not self.up or start_count != self.start_count:
            return
        try:
            full = not self.disk.has_space()
        except StorageFailed:
            self._on_sync_failed()
            return
        if full and self.on_disk_full is None:
            raise Violation(0, f"{self.voter} reports a full disk, but the disk has free space")
        if full is not self._is_disk_full_reported:
            self._is_disk_full_reported = full
            if full and self.on_disk_full is not None:
                self.on_disk_full()
            self._inbox.append(DiskFull(full))
            self._has_staged_records = True  # writes that waited for space may proceed
            self._poll()


def make_disk(voter: Voter, plan: Plan) -> NodeDisk:
    """Return an empty disk of the type that the plan selects."""
    changes = plan.changes_members or plan.has_upgrade  # an upgrade is a change too
    return LogDisk(voter, plan.limits, changes) if plan.real_log else SimDisk()
