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
from jepsen_like.live.fault import Fault, Spell, Stage
from jepsen_like.live.fault_catalog import (
    CALM_S,
    DRAWS,
    LANES,
    LENGTH_S,
    LENGTHS_S,
    PERIODS_S,
    Draw,
    needs_node_program,
    refusal,
)
from jepsen_like.live.injected_faults import make_wish
from jepsen_like.report.facts import Band
from paxos.core.ids import NodeId
from paxos.exception_groups import plain_errors

LEADER_TIMEOUT_S = 1.0
"""Maximum wait for a leader between faults. Another active fault may prevent an election."""

CLEAN_WISH = {"disk_full": False, "sync_delay_s": 0.0, "sync_fails": False, "clock_rate": 1.0}


def deal(deck: list[tuple[str, Draw]], effects: Mapping[str, int]) -> tuple[str, Draw]:
    """Remove and return the next fault, preferring a type that has had no effect yet.

    This lets even a short run exercise every requested type.
    """
    position = next((i for i, (kind, _) in enumerate(deck) if not effects.get(kind, 0)), 0)
    return deck.pop(position)


def _ignore(_: str, __: Any) -> None:
    """Do nothing; the default callback."""


class Nemesis:
    """Injects faults into a cluster, counts their effects and heals the cluster.

    Args:
        cluster: A running cluster.
        kinds: The enabled fault types, from the catalog.
        seed: Determines the order and timing of faults.
        in_flight: Returns the number of operations in flight.
        note: Called with a name and a JSON value when a fault starts or ends.
        clock: Returns the seconds since the run began.

    Attributes:
        bands: The faults that have ended.
        effects: Number of confirmed effects per fault type, including zeros.
        in_flight_effects: The effects that occurred with operations in flight.
        leader_effects: The effects on the leader at the time.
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
        note: Callable[[str, Any], None] = _ignore,
        clock: Callable[[], float] | None = None,
    ) -> None:
        why = refusal(kinds, cluster.network_kind, len(cluster.nodes))
        if why:
            raise ValueError(why)
        self.bands: list[Band] = []
        self.effects: Counter[str] = Counter(dict.fromkeys(kinds, 0))
        self.in_flight_effects: Counter[str] = Counter(dict.fromkeys(kinds, 0))
        self.leader_effects: Counter[str] = Counter(dict.fromkeys(kinds, 0))
        self.details: dict[str, Counter[str]] = {kind: Counter() for kind in kinds}
        self._cluster = cluster
        self._kinds = tuple(kinds)
        self._seed = seed
        self._in_flight = in_flight
        self._note = note
        self._began = trio.current_time()
        self._clock = clock or (lambda: trio.current_time() - self._began)
        self._active: dict[int, tuple[Spell, float]] = {}  # active faults, by id()
        self._held: Counter[NodeId] = Counter()  # nodes reserved by active faults
        self._stage = self._new_stage(random.Random(f"{seed}/strikes"))

    # --- faults -----------------------------------------------------------------------------------

    async def torment(self) -> None:
        """Inject faults until canceled. Call ``heal_all`` afterward.

        Cancellation waits for the current step, such as a node start, to complete.

        Raises:
            ReplicaProcessFailed: A node could not be restarted.
        """
        with plain_errors():
            await self._run_lanes()

    async def _run_lanes(self) -> None:
        async with trio.open_nursery() as nursery:
            for lane, kinds in LANES.items():
                asked = [kind for kind in kinds if kind in self._kinds]
                if asked:
                    nursery.start_soon(self._inject_faults, lane, asked)

    async def strike(self, fault: Fault, length_s: float) -> Spell | None:
        """Inject one fault and end it after ``length_s``. Return None if it had no target."""
        spell = await fault.begin(self._stage)
        if spell is not None:
            await spell.during()
            await trio.sleep(length_s)
            await self._end(spell)
        return spell

    async def heal_all(self, timeout: float = 30.0) -> int:  # noqa: ASYNC109 - raises an error
        """End all faults, restore all nodes and links, and wait for a leader.

        Returns:
            The leader.

        Raises:
            ReplicaProcessFailed: A node could not be restarted.
            ClusterFailed: The healed cluster did not elect a leader in time.
        """
        spells = [spell for spell, _ in self._active.values()]
        for spell in spells:
            if not spell.needs_health:
                await self._end(spell)
        cluster, processes = self._cluster, self._cluster.processes
        cluster.network.heal()
        await self._note_losses()
        for node in processes.running:
            processes.resume(node)
            if needs_node_program(self._kinds):
                await make_wish(self._stage, node, **CLEAN_WISH)
        await processes.start_all(
            node for node in cluster.nodes if node not in processes.running and not self._held[node]
        )
        for spell in spells:
            await self._end(spell)
        return await cluster.wait_leader(timeout)

    async def _inject_faults(self, lane: str, kinds: Sequence[str]) -> None:
        rng = random.Random(f"{self._seed}/{lane}")
        stage = self._new_stage(rng)
        deck: list[tuple[str, Draw]] = []
        while True:
            if not deck:
                deck = [(kind, draw) for kind in kinds for draw in DRAWS[kind]]
                rng.shuffle(deck)
            kind, draw = deal(deck, self.in_flight_effects)
            fault = draw(rng, len(self._cluster.nodes))
            next_at = trio.current_time() + rng.uniform(*PERIODS_S[lane])
            with trio.CancelScope(shield=True):
                spell = await fault.begin(stage)
            if spell is not None:
                await spell.during()
            await trio.sleep(rng.uniform(*LENGTHS_S.get(kind, LENGTH_S)))
            if spell is not None:
                with trio.CancelScope(shield=True):
                    await self._end(spell)
            await self._note_losses()
            try:
                await self._cluster.wait_leader(LEADER_TIMEOUT_S)
            except ClusterFailed:
                pass  # a fault in another lane prevents an election for now
            await trio.sleep(max(CALM_S, next_at - trio.current_time()))

    def _new_stage(self, rng: random.Random) -> Stage:
        return Stage(self._cluster, rng, self._in_flight, self._begin, self._held)

    def _begin(self, spell: Spell) -> None:
        self._active[id(spell)] = (spell, self._clock())
        self._note(spell.kind, {"target": spell.target, "in_flight": spell.in_flight})

    async def _end(self, spell: Spell) -> None:
        entry = self._active.pop(id(spell), None)
        if entry is None:
            return  # ``heal_all`` already ended it
        await self._stage.end(spell)
        kind = spell.kind
        self.bands.append(Band(kind, spell.target, entry[1], self._clock(), spell.effects))
        told = dict(spell.counts)
        self._note(f"heal-{kind}", {"target": spell.target, "effects": spell.effects, **told})
        self.details[kind].update(spell.counts)
        self.effects[kind] += spell.effects
        if spell.in_flight:
            self.in_flight_effects[kind] += spell.effects
        if spell.on_leader:
            self.leader_effects[kind] += min(1, spell.effects)

    async def _note_losses(self) -> None:
        """Record unexpected node exits.

        A node that a fault has reserved is skipped, because that fault handles the node's exit.
        """
        processes = self._cluster.processes
        for node in processes.running:
            status = processes.ended(node)
            if status is not None and not self._held[node]:
                await processes.wait_end(node)
                self._cluster.note_lost(node, status)
