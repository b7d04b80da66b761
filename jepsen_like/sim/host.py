"""The machine that hosts a simulated node: its disk, its clocks and their faults.

At most one write is in flight. A failed fsync crashes the process, and a full disk is detected
before a write starts.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any

from jepsen_like.sim.clock import Clock
from jepsen_like.sim.disk import NodeDisk, SimDisk
from jepsen_like.sim.invariants import Invariants, Violation
from jepsen_like.sim.log_disk import LogDisk
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.rng import stream
from jepsen_like.sim.world import World
from paxos.core.effects import Send
from paxos.core.events import DiskFull, Event
from paxos.core.ids import Voter
from paxos.core.records import Record
from paxos.core.step_order import StepOrder
from paxos.storage.base import StorageFailed


class Machine(StepOrder, ABC):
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
        life: Number of process starts so far.
        paused: Whether the process is paused.
        slow: Multiplier for fsync latency.
        sync_fails: If set, an upcoming fsync fails and this callback is invoked.
        fills: If set, the disk is full, and this callback is invoked when the node detects it.
        at_write: Called once, during the next write.
        at_durable: Called after each write becomes durable.
    """

    def __init__(self, world: World, invariants: Invariants, voter: Voter, witness: bool) -> None:
        self.voter = voter
        self.facts = invariants.add(voter, executes=not witness)
        self.disk: NodeDisk = make_disk(voter, world.plan)
        self.up = False
        self.life = 0
        self.paused = False
        self.slow = 1.0
        self.sync_fails: Callable[[], None] | None = None
        self.fills: Callable[[], None] | None = None
        self.at_write: Callable[[], None] | None = None
        self.at_durable: Callable[[Any, Sequence[Record]], None] | None = None
        self._world = world
        self._plan = world.plan
        self._invariants = invariants
        self._disk_rng = stream(world.seed, "disk", voter.node)
        drift, rng = self._plan.drift, stream(world.seed, "clock", voter.node)
        world.effects["clock rate"] += drift > 0
        self.clock = Clock(1.0 + rng.uniform(-drift, drift), rng.random() * 1000)
        timeout_s = self._plan.timing.election_timeout_s
        invariants.ledger.clocks.add(voter.node, self.clock, timeout_s)
        super().__init__(voter, self.clock.read(0.0))
        self._inbox: list[Event] = []
        self._syncing = False
        self._staged = False  # records were staged since the last write attempt
        self._released = False  # whether more messages may be sendable after a completed write
        self._fail_armed = False  # an upcoming fsync will fail
        self._full_told = False  # the disk-full status last reported to the replica

    @abstractmethod
    def crash(self, power_cut: bool) -> int:
        """Crash the process."""

    @abstractmethod
    def _pass(self) -> None:
        """Run one event loop iteration."""

    @abstractmethod
    def _look_at_clocks(self) -> None:
        """Update the process's clock reading."""

    def spare_sync(self) -> None:
        """Cancel a pending fsync failure."""
        self.sync_fails = None
        if self._fail_armed:
            self._fail_armed = False
            self.disk.fail(0)

    def fill_disk(self, told: Callable[[], None]) -> None:
        """Make the disk full. ``told`` is called when the node detects it."""
        self.fills = told
        self.disk.fill(True)
        self._check_disk_space(self.life)

    def clear_disk(self) -> None:
        """Free the disk space again."""
        self.fills = None
        self.disk.fill(False)
        self._check_disk_space(self.life)

    # --- disk ---

    def _write(self) -> Sequence[Send]:
        """Return the messages whose records have become durable. Start any staged write."""
        if not self._released:
            if self._syncing or not self._staged:
                return ()
            self._staged = False
        sends, began = self.disk.write()
        self._released = bool(sends)  # handling them may stage another write
        if began:
            self._syncing = True
            least, most = self._plan.sync_s
            delay = self._disk_rng.uniform(least, most) * self.slow
            self._world.after(delay, self._synced, self.life)
            if self.at_write is not None:
                self._world.after(delay * self._disk_rng.random(), self.at_write)
                self.at_write = None
        return sends

    def _let_all_leave(self) -> None:
        """Send the messages of completed writes and start new writes, until none are left."""
        while self._send_and_write():
            pass

    def _synced(self, life: int) -> None:
        """Complete the in-flight write, or crash if its fsync fails."""
        if life != self.life or not self.up:
            return
        if self.paused:
            self._world.after(0.01, self._synced, life)
            return
        if self.sync_fails is not None and not self._fail_armed:
            self._fail_armed = True
            self.disk.fail(self._disk_rng.choice((1, 1, 2, 3)))
        try:
            records = self.disk.complete()
        except StorageFailed:
            self._sync_failed()
            return
        self._syncing = False
        self._look_at_clocks()
        self._invariants.durable(self.facts, records)
        if self.at_durable is not None:
            self.at_durable(self, records)
        if self._world.tracing:
            self._world.say(f"{self.voter} . synced {len(records)} records")
        self._staged, self._released = False, True
        self._let_all_leave()
        self._pass()
        self._check_disk_space(life)

    def _sync_failed(self) -> None:
        """Crash the process, because the disk contents are unknown after a failed fsync."""
        self._fail_armed = False
        if self.sync_fails is not None:
            self.sync_fails()
            self.sync_fails = None
        self.facts.failed = True
        self.crash(power_cut=False)

    def _check_disk_space(self, life: int) -> None:
        """Notify the replica when the disk becomes full or has free space again."""
        if not self.up or life != self.life:
            return
        try:
            full = not self.disk.has_room()
        except StorageFailed:
            self._sync_failed()
            return
        if full and self.fills is None:
            raise Violation(0, f"{self.voter} reports a full disk, but the disk has free space")
        if full is not self._full_told:
            self._full_told = full
            if full and self.fills is not None:
                self.fills()
            self._inbox.append(DiskFull(full))
            self._staged = True  # writes that waited for space may proceed
            self._pass()


def make_disk(voter: Voter, plan: Plan) -> NodeDisk:
    """Return an empty disk of the type that the plan selects."""
    changes = bool(plan.churn) or plan.upgrades  # an upgrade is a change too
    return LogDisk(voter, plan.limits, changes) if plan.real_log else SimDisk()
