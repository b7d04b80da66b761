"""The nemesis, which injects the scheduled faults and heals them at the end.

The schedule fixes the type, start time and duration of each fault (``FaultInterval``), and each
fault has a separate random stream. The nemesis counts each fault's effects, so that ineffective
faults are detected.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

from jepsen_like.sim.faults import (
    churn,
    clocks,
    disks,
    elections,
    links,
    permanent,
    processes,
    reconfiguration,
    recorded,
)
from jepsen_like.sim.faults.targets import ActiveFault, FaultContext, FaultInjector, HealCallback
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.runs.schedule import FaultInterval, FaultRecord, Schedule

FAULT_INJECTORS: dict[str, FaultInjector] = {
    **links.KINDS,
    **processes.KINDS,
    **elections.KINDS,
    **disks.KINDS,
    **clocks.KINDS,
    **churn.KINDS,
    **reconfiguration.KINDS,
}
"""The function that starts each fault type of ``plan.INTERVAL_FAULTS`` and ``plan.CHURN``."""

_ALL_INJECTORS = {**FAULT_INJECTORS, **recorded.KINDS}


class Nemesis:
    """Starts and ends the faults in a schedule.

    Args:
        context: The targets of the faults.
        schedule: The faults and their times.

    Attributes:
        fault_records: The record of each fault that has started.
    """

    def __init__(self, context: FaultContext, schedule: Schedule) -> None:
        self.fault_records: list[FaultRecord] = []
        self._context = context
        self._world = context.world
        self._schedule = schedule
        self._active_faults: dict[int, tuple[FaultRecord, HealCallback]] = {}  # by fault number

    @property
    def effective_faults(self) -> tuple[int, ...]:
        """The numbers of the faults that have had an effect so far."""
        return tuple(
            record.interval.number
            for record in self.fault_records
            if record.effects and record.interval.number
        )

    def start(self) -> None:
        """Schedule all faults."""
        for interval in self._schedule.spells:
            self._world.at(interval.at_s, self._start_fault, interval)

    def _start_fault(self, interval: FaultInterval) -> None:
        if not self._context.active:
            return
        record = FaultRecord(interval, self._world.now)
        self.fault_records.append(record)
        undo = _ALL_INJECTORS[interval.kind](ActiveFault(self._context, record))
        if self._world.tracing:
            self._world.trace(f"nemesis: {interval}: {record.target or 'nobody'}")
        if undo is None:
            record.stop_s = self._world.now
        else:
            self._active_faults[interval.number] = (record, undo)
            self._world.after(interval.length_s, self._end_fault, interval.number)

    def _end_fault(self, number: int) -> None:
        record, undo = self._active_faults.pop(number, (None, None))
        if record is None or undo is None:
            return
        if self._world.tracing:
            self._world.trace(f"nemesis: spell {number} ends")
        record.stop_s = self._world.now
        undo()

    def heal(self, healed_nodes: Sequence[SimNode]) -> None:
        """End all faults among the ``healed_nodes`` nodes. Faults on other nodes remain."""
        context = self._context
        context.active = False
        for record, _ in self._active_faults.values():
            record.stop_s = self._world.now
        self._active_faults.clear()
        context.network.heal([node.voter.node for node in healed_nodes])
        for node in healed_nodes:
            node.clear_faults()
        for driver in context.drivers:
            driver.unreachable.clear()
            driver.corruptor = None
            if driver.link is not None:
                driver.link.thaw()

    def inject_permanent_faults(self, faulty_nodes: Sequence[SimNode], rng: random.Random) -> None:
        """Inject a permanent fault into each of the ``faulty_nodes`` nodes."""
        for node in faulty_nodes:
            interval = FaultInterval(0, self._world.now, "for ever", float("inf"), 0)
            record = FaultRecord(interval, self._world.now, str(node.voter))
            self.fault_records.append(record)
            permanent.inject_permanent_fault(self._context, rng, node, record)
