"""The machines that run the nodes: their disks, and the restarts of their processes."""

from __future__ import annotations

import errno
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Literal

import trio

from jepsen_like.node_sim.context import RunContext
from jepsen_like.node_sim.votes import DIRECTORY, CheckedLog, CheckedTransport, VoteChecker
from jepsen_like.sim.nodes.log_damage import DamageKind, LogDamage
from jepsen_like.sim.rng import stream
from jepsen_like.world.cluster import node_url, simulate_options
from jepsen_like.world.network import Channel, Outage
from jepsen_like.world.process import Process
from paxos.cluster import ClusterFile
from paxos.core.config import Configuration
from paxos.core.consensus.records import Record
from paxos.core.ids import NodeId
from paxos.operations.disaster_recovery import RecoverySource
from paxos.runtime.disk.log_writer import min_free_bytes
from paxos.runtime.node import Node
from paxos.service import StartOptions
from paxos.storage import segments
from paxos.storage.base import DataDamaged, StorageFailed, StorageFull
from paxos.storage.disk import TEMPORARY_SUFFIX
from paxos.storage.read_only import read_directory
from paxos.testing.disk import ModelDisk

Crash = Literal["kill", "power cut"]

_RECOVERY_CRASH_PROBABILITY = 0.15
_RECOVERY_STEPS = 16
"""About how many disk operations a start takes."""


class Host(ABC):
    """One node, in all its lives. It starts at once. A profile's subclass says what it runs.

    Args:
        context: The run.
        cluster: The node's cluster file.
        node: The node's ID.
        name: The name of the host and its process, if that is not ``node-ID``.
        original: The host whose disk this one starts with a copy of, if any.

    Attributes:
        node: The running node, or None while it is down or starting.
        is_retired: Whether the node is gone for good.
        is_lost: Whether it has refused its damaged log twice, and must be replaced.
        checker: Knows what its log has synced.
        damage: Knows whether its files were damaged.
    """

    restart_delay_s = 0.3
    """How long a node stays down after it has exited by itself."""

    def __init__(
        self,
        context: RunContext,
        cluster: ClusterFile,
        node: NodeId,
        name: str = "",
        original: Host | None = None,
    ) -> None:
        self.id, self.name, self.url = node, name or f"node-{node}", node_url(node)
        self.cluster = cluster
        self.is_witness = cluster.node(node).part == "witness"
        self.node: Node | None = None
        self.is_retired = self.is_lost = False
        self._context = context
        self._rng = stream(self._context.seed, "host", name or node)
        self._disk: ModelDisk = ModelDisk() if original is None else original._disk.copy()
        self.damage = LogDamage(self._disk, DIRECTORY, cluster.identity(node))
        self.checker = VoteChecker(
            self._context, self.name, self.damage, is_witness=self.is_witness
        )
        self._log: CheckedLog | None = None
        self._pending_damage: tuple[DamageKind, bytes] | None = None
        self._refusals = 0
        self._lacks_space_to_start = False
        self._is_held_down = False
        self._disk.random_bytes = stream(self._context.seed, "file IDs", name or node).randbytes
        self._disk.copies_on_write = self._rng.random() < 0.3
        self._stop_scope = trio.CancelScope()
        self._down_s = self.restart_delay_s
        self._power_outage: Outage | None = None
        self._excuses: set[type[Exception]] = set()  # the errors that this life's faults explain
        if original is None:
            segments.create(DIRECTORY, cluster.identity(node), disk=self._disk)
        else:
            self._disk.kill()  # the original's process does not hold the copy's lock
            self._disk.capacity = None
        self._context.start(self.name, self._run)

    # --- observations ---

    @property
    def is_leader(self) -> bool:
        """Whether the node runs, and considers itself the leader."""
        return self.node is not None and self.node.replica.proposer.leading

    @property
    def has_room(self) -> bool:
        """Whether the log has reserved enough space for the largest vote."""
        return self._log is not None and self._log.room_bytes >= min_free_bytes(self.cluster.limits)

    @property
    def reports_full_disk(self) -> bool:
        """Whether its status says that its disk is full, or its last start has failed for that."""
        if self.node is None:
            return self._lacks_space_to_start
        return self.node.status()["disk_full"] is True

    def knows(self, configuration: Configuration) -> bool:
        """Return whether the node runs, and this is its latest decided configuration."""
        return (
            self.node is not None
            and self.node.replica.agreement.configurations.latest == configuration
        )

    def find_leftover(self) -> str:
        """Describe any temporary files, apart from the one that reserves the next segment."""
        names = [name for name in self._disk.names(DIRECTORY) if name.endswith(TEMPORARY_SUFFIX)]
        is_clean = len(names) <= 1 and all(name.startswith("segment-") for name in names)
        return "" if is_clean else f"{self.name} keeps the temporary files {names}"

    def read_disk(self) -> RecoverySource:
        """Read the data directory as ``paxos recover`` would."""
        stored = read_directory(DIRECTORY, disk=self._disk)
        return RecoverySource.from_contents(DIRECTORY, stored, self._disk)

    # --- the process ---

    def preload(self, records: Sequence[Record]) -> None:
        """Write records to the log before the node's first start, as a restore does."""
        log = CheckedLog(self._disk, self.cluster.identity(self.id), self.checker, lambda _: None)
        log.load()
        for record in records:
            log.reserve()
            log.append([record])
            log.sync()
        log.close()

    def make_options(self, process: Process, options: StartOptions) -> StartOptions:
        """Open the log, and return the options of the node in ``process``."""
        self._log = log = CheckedLog(
            self._disk, self.cluster.identity(self.id), self.checker, self.on_synced
        )
        options = simulate_options(options, process, log, self._context.read_wall_clock_us)
        transport = CheckedTransport(
            self._context, process, self.checker, self.on_send, self.on_accept
        )
        return replace(options, transport_for=transport.select)

    async def _run(self, process: Process) -> None:
        self._stop_scope = trio.CancelScope()
        try:
            with self._stop_scope:
                await self.serve(process)
        except (StorageFailed, StorageFull, DataDamaged) as error:
            if not process.is_dead:
                # A full or damaged disk may prevent a start, but must not stop a running node.
                if type(error) not in self._excuses or (
                    self.node is not None and type(error) is not StorageFailed
                ):
                    raise
                self._context.record(self.name, f"stopped by {type(error).__name__}", error)
                self._lacks_space_to_start = type(error) is StorageFull
                self._refusals += type(error) is DataDamaged
                self.is_lost = self._refusals >= 2
        if not process.is_dead:
            self._end_process()

    @abstractmethod
    async def serve(self, process: Process) -> None:
        """Run the node with ``make_options`` until cancelled, and call ``on_started``."""

    def on_started(self, process: Process, node: Node) -> None:
        """Check a node that has recovered from its log, and publish it as ``node``."""
        if not process.is_dead:
            self.node, self._lacks_space_to_start = node, False
            self.checker.check_recovered(node.replica)

    def on_send(self) -> None:  # noqa: B027 - optional
        """Called whenever the node has sent frames."""

    def on_accept(self, channel: Channel) -> None:  # noqa: B027 - optional
        """Called with each connection that the node is about to accept."""

    def on_synced(self, records: Sequence[Record]) -> None:  # noqa: B027 - optional
        """Called with the records that the node's log has just made durable."""

    def _end_process(self) -> None:
        self.node = None
        self._disk.crash_at(self._disk.steps)  # cancelled tasks must not clean up their files
        self._context.process(self.name).kill()
        self._context.timers.call_later(self._down_s, self._restart)
        self._down_s = self.restart_delay_s

    def _restart(self) -> None:
        if self.is_retired or self.is_lost or self._is_held_down:
            return
        if not self._context.process(self.name).is_dead:
            return  # ``release`` has started it
        self._disk.kill()
        if self._pending_damage is not None:
            (damage, target), self._pending_damage = self._pending_damage, None
            if self.damage.apply(damage, self._rng, target):
                self._context.record(self.name, damage)
        if self._power_outage is not None:
            self._context.network.end(self._power_outage)
            self._power_outage = None
            self._lose_unsynced_writes()
        self._excuses = set() if self._disk.capacity is None else {StorageFull}
        if self.damage.may_hide_promise:
            self._excuses.add(DataDamaged)
        self._context.record(self.name, "restart")
        self._context.restart(self.name)
        if self._context.has_faults and self._rng.random() < _RECOVERY_CRASH_PROBABILITY:
            kind: Crash = self._rng.choice(("kill", "power cut"))
            self.at_disk_step(self._rng.randrange(_RECOVERY_STEPS), partial(self.crash, kind, 0.05))

    def _lose_unsynced_writes(self) -> None:
        unsynced, share = self._disk.unsynced(), self._rng.choice((0, 0.5, 0.9))
        kept = {each for each in unsynced if self._rng.random() < share}
        if len(kept) < len(unsynced):
            self._context.record(self.name, "unsynced data lost", f"{len(kept)}/{len(unsynced)}")
        self._disk.power_cut(kept)

    # --- faults ---

    def crash(self, kind: Crash, down_s: float) -> None:
        """Kill the process, and restart it later. A power cut also affects a node that is down."""
        self._context.record(self.name, kind)
        if kind == "power cut" and self._power_outage is None:
            # Its peers get no reset, and must find out by a timeout.
            self._power_outage = Outage(lambda *link: self.name in link)
            self._context.network.begin(self._power_outage)
        if not self._context.process(self.name).is_dead:
            self._down_s = down_s
            self._end_process()

    def stop(self, down_s: float) -> None:
        """Leave the node's context, as a deployment does, and restart it later."""
        if self.node is not None:
            self._context.record(self.name, "clean stop")
            self._down_s = down_s
            self._stop_scope.cancel()

    def hold_down(self) -> None:
        """Kill the process, and do not restart it before ``release``."""
        self._is_held_down = True
        self.crash("kill", self.restart_delay_s)

    def release(self) -> None:
        """Undo ``hold_down``."""
        self._is_held_down = False
        self._context.timers.call_later(0, self._restart)

    def damage_log(self, kind: DamageKind, down_s: float, target: bytes = b"") -> None:
        """Kill a running node, and damage its files before it restarts. See ``LogDamage``."""
        if self.node is not None:
            self._context.damaged_host = self.name
            self._pending_damage = kind, target
            self.crash("kill", down_s)

    def retire(self) -> None:
        """Destroy the node and its disk."""
        self.is_retired = True
        self.crash("kill", self.restart_delay_s)

    def at_disk_step(self, steps: int, crash: Callable[[], None]) -> None:
        """Call ``crash``, which must kill this node, after so many more disk operations."""

        def on_crash() -> None:
            event = "crash during recovery" if self.node is None else "crash inside a disk write"
            self._context.record(self.name, event)
            crash()

        if not self._context.process(self.name).is_dead:
            self._disk.crash_at(self._disk.steps + steps, on_crash)

    def fail_fsync(self, nth: int) -> None:
        """Make one of the next fsyncs of this life fail."""
        self._excuses.add(StorageFailed)
        self._disk.fail_sync(nth, errno.EIO)

    def shorten_writes(self, sizes: list[int]) -> None:
        """Let the next writes of this life take only so many bytes each."""
        self._disk.script_writes(sizes)

    def fill_disk(self, free_bytes: int) -> None:
        """Leave so much free space. If that is none, deleting a file frees none either."""
        self._excuses.add(StorageFull)
        used = sum(self._disk.size(DIRECTORY / name) for name in self._disk.names(DIRECTORY))
        self._disk.capacity = used + free_bytes if free_bytes else 0

    def free_disk(self) -> None:
        """Undo ``fill_disk``."""
        self._disk.capacity = None
