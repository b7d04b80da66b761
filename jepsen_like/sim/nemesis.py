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
    recorded,
)
from jepsen_like.sim.faults.targets import ActiveFault, FaultContext, Injector, Undo
from jepsen_like.sim.node import SimNode
from jepsen_like.sim.schedule import FaultInterval, FaultRecord, Schedule

KINDS: dict[str, Injector] = {
    **links.KINDS,
    **processes.KINDS,
    **elections.KINDS,
    **disks.KINDS,
    **clocks.KINDS,
    **churn.KINDS,
}
"""The function that starts each fault type of ``plan.INTERVAL_FAULTS`` and ``plan.CHURN``."""

_INJECTORS = {**KINDS, **recorded.KINDS}


class Nemesis:
    """Starts and ends the faults in a schedule.

    Args:
        context: The targets of the faults.
        schedule: The faults and their times.

    Attributes:
        episodes: The record of each fault that has started.
    """

    def __init__(self, context: FaultContext, schedule: Schedule) -> None:
        self.episodes: list[FaultRecord] = []
        self._context = context
        self._world = context.world
        self._schedule = schedule
        self._active: dict[int, tuple[FaultRecord, Undo]] = {}  # by fault number

    @property
    def effective_faults(self) -> tuple[int, ...]:
        """The numbers of the faults that have had an effect so far."""
        return tuple(
            episode.interval.number
            for episode in self.episodes
            if episode.effects and episode.interval.number
        )

    def start(self) -> None:
        """Schedule all faults."""
        for interval in self._schedule.spells:
            self._world.at(interval.at_s, self._begin, interval)

    def _begin(self, interval: FaultInterval) -> None:
        if not self._context.active:
            return
        episode = FaultRecord(interval, self._world.now)
        self.episodes.append(episode)
        undo = _INJECTORS[interval.kind](ActiveFault(self._context, episode))
        if self._world.tracing:
            self._world.trace(f"nemesis: {interval}: {episode.target or 'nobody'}")
        if undo is None:
            episode.stop_s = self._world.now
        else:
            self._active[interval.number] = (episode, undo)
            self._world.after(interval.length_s, self._end, interval.number)

    def _end(self, number: int) -> None:
        episode, undo = self._active.pop(number, (None, None))
        if episode is None or undo is None:
            return
        if self._world.tracing:
            self._world.trace(f"nemesis: spell {number} ends")
        episode.stop_s = self._world.now
        undo()

    def heal(self, healed: Sequence[SimNode]) -> None:
        """End all faults among the ``healed`` nodes. Faults on other nodes remain."""
        context = self._context
        context.active = False
        for episode, _ in self._active.values():
            episode.stop_s = self._world.now
        self._active.clear()
        context.network.heal([node.voter.node for node in healed])
        for node in healed:
            node.repair()
        for driver in context.drivers:
            driver.unreachable.clear()
            driver.corruptor = None
            if driver.link is not None:
                driver.link.thaw()

    def inject_permanent(self, unhealed: Sequence[SimNode], rng: random.Random) -> None:
        """Inject a permanent fault into each of the ``unhealed`` nodes."""
        for node in unhealed:
            interval = FaultInterval(0, self._world.now, "for ever", float("inf"), 0)
            episode = FaultRecord(interval, self._world.now, str(node.voter))
            self.episodes.append(episode)
            permanent.inject_permanent(self._context, rng, node, episode)
