"""The nemesis, which injects the scheduled faults and heals them at the end.

The schedule fixes the type, start time and duration of each fault (``Spell``), and each fault has a
separate random stream. The nemesis counts each fault's effects, so that ineffective faults are
detected.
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
from jepsen_like.sim.faults.targets import Begin, Site, Strike, Undo
from jepsen_like.sim.node import SimNode
from jepsen_like.sim.schedule import Episode, Schedule, Spell

KINDS: dict[str, Begin] = {
    **links.KINDS,
    **processes.KINDS,
    **elections.KINDS,
    **disks.KINDS,
    **clocks.KINDS,
    **churn.KINDS,
}
"""The function that starts each fault type. The keys match ``plan.SPELLS`` and ``plan.CHURN``."""

_BEGIN = {**KINDS, **recorded.KINDS}


class Nemesis:
    """Starts and ends the faults in a schedule.

    Args:
        site: The targets of the faults.
        schedule: The faults and their times.

    Attributes:
        episodes: The record of each fault that has started.
    """

    def __init__(self, site: Site, schedule: Schedule) -> None:
        self.episodes: list[Episode] = []
        self._site = site
        self._world = site.world
        self._schedule = schedule
        self._active: dict[int, tuple[Episode, Undo]] = {}  # by fault number

    @property
    def effective(self) -> tuple[int, ...]:
        """The numbers of the faults that have had an effect so far."""
        return tuple(
            episode.spell.number
            for episode in self.episodes
            if episode.effects and episode.spell.number
        )

    def start(self) -> None:
        """Schedule all faults."""
        for spell in self._schedule.spells:
            self._world.at(spell.at_s, self._begin, spell)

    def _begin(self, spell: Spell) -> None:
        if not self._site.active:
            return
        episode = Episode(spell, self._world.now)
        self.episodes.append(episode)
        undo = _BEGIN[spell.kind](Strike(self._site, episode))
        if self._world.tracing:
            self._world.say(f"nemesis: {spell}: {episode.target or 'nobody'}")
        if undo is None:
            episode.stop_s = self._world.now
        else:
            self._active[spell.number] = (episode, undo)
            self._world.after(spell.length_s, self._end, spell.number)

    def _end(self, number: int) -> None:
        episode, undo = self._active.pop(number, (None, None))
        if episode is None or undo is None:
            return
        if self._world.tracing:
            self._world.say(f"nemesis: spell {number} ends")
        episode.stop_s = self._world.now
        undo()

    def heal(self, healed: Sequence[SimNode]) -> None:
        """End all faults among the ``healed`` nodes. Faults on other nodes remain."""
        site = self._site
        site.active = False
        for episode, _ in self._active.values():
            episode.stop_s = self._world.now
        self._active.clear()
        site.network.heal([node.voter.node for node in healed])
        for node in healed:
            node.repair()
        for caller in site.callers:
            caller.unreachable.clear()
            caller.garbler = None
            if caller.link is not None:
                caller.link.thaw()

    def condemn(self, outside: Sequence[SimNode], rng: random.Random) -> None:
        """Inject a permanent fault into each of the ``outside`` nodes."""
        for node in outside:
            spell = Spell(0, self._world.now, "for ever", float("inf"), 0)
            episode = Episode(spell, self._world.now, str(node.voter))
            self.episodes.append(episode)
            permanent.condemn(self._site, rng, node, episode)
