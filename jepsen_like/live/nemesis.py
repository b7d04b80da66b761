"""The nemesis of a live run, which schedules faults, counts their effects and heals them.

The seed determines the random choices, but the cluster is real, so runs are not reproducible.
Conflicting fault types (a process cannot be both dead and paused) run sequentially, and the others
overlap.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import trio

from jepsen_like.live.cluster import ClusterFailed, LiveCluster
from jepsen_like.live.fault import ActiveFault, Fault, FaultContext
from jepsen_like.live.fault_catalog import (
    DEFAULT_FAULT_DURATION_S,
    FAULT_DURATIONS_S,
    FAULT_FACTORIES,
    FAULT_GAP_MIN_S,
    FAULT_GROUPS,
    FAULT_INTERVALS_S,
    FaultFactory,
    needs_fault_points,
    validate_faults,
)
from jepsen_like.live.injected_faults import set_faults
from jepsen_like.report.facts import Band
from paxos.core.ids import NodeId
from paxos.support.exception_groups import unwrap_groups

LEADER_TIMEOUT_S = 1.0
"""Maximum wait for a leader between faults. Another active fault may prevent an election."""

NO_FAULTS = {"disk_full": False, "sync_delay_s": 0.0, "sync_fails": False, "clock_rate": 1.0}


def pop_next_fault(
    queue: list[tuple[str, FaultFactory]], effects: Mapping[str, int]
) -> tuple[str, FaultFactory]:
    """Remove and return the next fault, preferring a type that has had no effect yet.

    This lets even a short run exercise every requested type.
    """
    position = next((i for i, (kind, _) in enumerate(queue) if not effects.get(kind, 0)), 0)
    return queue.pop(position)


def _ignore_event(_: str, __: Any) -> None:
    """Do nothing; the default callback."""


class Nemesis:
    """Injects faults into a cluster, counts their effects and heals the cluster.

    Args:
        cluster: A running cluster.
        kinds: The enabled fault types, from the catalog.
        seed: Determines the order and timing of faults.
        in_flight: Returns the number of operations in flight.
        on_event: Called with a name and a JSON value when a fault starts or ends.
        clock: Returns the seconds since the run began.

    Attributes:
        bands: The faults that have ended.
        effects: Number of confirmed effects per fault type, including zeros.
        effects_under_load: The effects that occurred with operations in flight.
        effects_on_leader: The effects on the leader at the time.
        details: Additional counters, by fault type and name.

    Raises:
        ValueError: A fault type is unknown, or unsupported on this network.
    """

    def __init__(
        self,
        cluster: LiveCluster,
        kinds: Sequence[str],
        seed: int,
        *,
        in_flight: Callable[[], int] = lambda: 0,
        on_event: Callable[[str, Any], None] = _ignore_event,
        clock: Callable[[], float] | None = None,
    ) -> None:
        reason = validate_faults(kinds, cluster.network_kind, len(cluster.nodes))
        if reason:
            raise ValueError(reason)
        self.bands: list[Band] = []
        self.effects: Counter[str] = Counter(dict.fromkeys(kinds, 0))
        self.effects_under_load: Counter[str] = Counter(dict.fromkeys(kinds, 0))
        self.effects_on_leader: Counter[str] = Counter(dict.fromkeys(kinds, 0))
        self.details: dict[str, Counter[str]] = {kind: Counter() for kind in kinds}
        self._cluster = cluster
        self._kinds = tuple(kinds)
        self._seed = seed
        self._count_in_flight = in_flight
        self._on_event = on_event
        self._started_at = trio.current_time()
        self._clock = clock or (lambda: trio.current_time() - self._started_at)
        self._active_faults: dict[int, tuple[ActiveFault, float]] = {}  # active faults, by id()
        self._reservations: Counter[NodeId] = Counter()  # nodes reserved by active faults
        self._context = self._new_context(random.Random(f"{seed}/strikes"))

    # --- faults -----------------------------------------------------------------------------------

    async def run(self) -> None:
        """Inject faults until canceled. Call ``heal_all`` afterward.

        Cancellation waits for the current step, such as a node start, to complete.

        Raises:
            ReplicaProcessFailed: A node could not be restarted.
        """
        with unwrap_groups():
            await self._run_fault_groups()

    async def _run_fault_groups(self) -> None:
        async with trio.open_nursery() as nursery:
            for group, kinds in FAULT_GROUPS.items():
                enabled_kinds = [kind for kind in kinds if kind in self._kinds]
                if enabled_kinds:
                    nursery.start_soon(self._inject_faults, group, enabled_kinds)

    async def inject(self, fault: Fault, duration_s: float) -> ActiveFault | None:
        """Inject one fault and end it after ``duration_s``. Return None if it had no target."""
        active = await fault.begin(self._context)
        if active is not None:
            await active.follow_up()
            await trio.sleep(duration_s)
            await self._end_fault(active)
        return active

    async def heal_all(self, timeout: float = 30.0) -> int:  # noqa: ASYNC109 - raises an error
        """End all faults, restore all nodes and links, and wait for a leader.

        Returns:
            The leader.

        Raises:
            ReplicaProcessFailed: A node could not be restarted.
            ClusterFailed: The healed cluster did not elect a leader in time.
        """
        faults = [active for active, _ in self._active_faults.values()]
        for active in faults:
            if not active.must_heal_last:
                await self._end_fault(active)
        cluster, processes = self._cluster, self._cluster.processes
        cluster.network.heal()
        await self._record_exits()
        for node in processes.running:
            processes.resume(node)
            if needs_fault_points(self._kinds):
                await set_faults(self._context, node, **NO_FAULTS)
        await processes.start_all(
            node
            for node in cluster.nodes
            if node not in processes.running and not self._reservations[node]
        )
        for active in faults:
            await self._end_fault(active)
        return await cluster.wait_for_leader(timeout)

    async def _inject_faults(self, group: str, kinds: Sequence[str]) -> None:
        rng = random.Random(f"{self._seed}/{group}")
        context = self._new_context(rng)
        queue: list[tuple[str, FaultFactory]] = []
        while True:
            if not queue:
                queue = [(kind, factory) for kind in kinds for factory in FAULT_FACTORIES[kind]]
                rng.shuffle(queue)
            kind, factory = pop_next_fault(queue, self.effects_under_load)
            fault = factory(rng, len(self._cluster.nodes))
            next_fault_at = trio.current_time() + rng.uniform(*FAULT_INTERVALS_S[group])
            with trio.CancelScope(shield=True):
                active = await fault.begin(context)
            if active is not None:
                await active.follow_up()
            await trio.sleep(rng.uniform(*FAULT_DURATIONS_S.get(kind, DEFAULT_FAULT_DURATION_S)))
            if active is not None:
                with trio.CancelScope(shield=True):
                    await self._end_fault(active)
            await self._record_exits()
            try:
                await self._cluster.wait_for_leader(LEADER_TIMEOUT_S)
            except ClusterFailed:
                pass  # a fault in another lane prevents an election for now
            await trio.sleep(max(FAULT_GAP_MIN_S, next_fault_at - trio.current_time()))

    def _new_context(self, rng: random.Random) -> FaultContext:
        return FaultContext(
            self._cluster, rng, self._count_in_flight, self._on_inject, self._reservations
        )

    def _on_inject(self, active: ActiveFault) -> None:
        self._active_faults[id(active)] = (active, self._clock())
        self._on_event(active.kind, {"target": active.target, "in_flight": active.in_flight})

    async def _end_fault(self, active: ActiveFault) -> None:
        entry = self._active_faults.pop(id(active), None)
        if entry is None:
            return  # ``heal_all`` already ended it
        await self._context.end(active)
        kind = active.kind
        self.bands.append(Band(kind, active.target, entry[1], self._clock(), active.effects))
        counters = dict(active.counts)
        self._on_event(
            f"heal-{kind}", {"target": active.target, "effects": active.effects, **counters}
        )
        self.details[kind].update(active.counts)
        self.effects[kind] += active.effects
        if active.in_flight:
            self.effects_under_load[kind] += active.effects
        if active.targets_leader:
            self.effects_on_leader[kind] += min(1, active.effects)

    async def _record_exits(self) -> None:
        """Record unexpected node exits.

        A node that a fault has reserved is skipped, because that fault handles the node's exit.
        """
        processes = self._cluster.processes
        for node in processes.running:
            status = processes.exit_status(node)
            if status is not None and not self._reservations[node]:
                await processes.wait_for_exit(node)
                self._cluster.record_exit(node, status)
