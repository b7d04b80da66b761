"""The interface of live faults, and the state that they share.

A ``Fault`` describes a fault that can be injected. Its ``begin`` method takes a ``Stage``, which
gives access to the cluster and selects target nodes. The method injects the fault and returns a
``Spell``, the record of that active fault.

An effect is counted only when the kernel, the network or the node confirms it, so that ineffective
faults are detected.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import ClassVar, Literal, Protocol

import trio

from jepsen_like.live.cluster import LiveCluster
from jepsen_like.live.network import node_party
from paxos.core.ids import NodeId

Target = Literal["leader", "any"]
"""A fault's target: the current leader (any node if there is none), or a random node."""

LOAD_TIMEOUT_S = 0.5
"""Maximum time that a fault waits for an operation to be in flight.

The wait is needed because, even under load, there are many moments when no operation is in flight.
"""

LOAD_POLL_S = 0.001
HELD_TIMEOUT_S = 3.0
"""Maximum wait for other faults to release their nodes. Most faults end within this time."""

HELD_POLL_S = 0.02


@dataclass(slots=True)
class Spell:
    """The record of one active fault, from the selection of its targets until it ends.

    Attributes:
        kind: The fault type.
        target: A description of the target, for reports.
        parties: The target nodes.
        on_leader: Whether the targets included the leader when they were selected.
        in_flight: Number of operations in flight when the fault was injected.
        effects: Number of confirmed effects. Final once the fault has ended.
        struck: Whether the fault was injected.
        held: The nodes reserved by this fault, which other faults must not select.
        counts: Additional counters, by name.
        needs_health: Whether this fault can end only after the other faults have ended.
        during: Work that continues after injection. If it is canceled, ``end`` completes it.
        end: Undoes the fault and finalizes its counters.
    """

    kind: str
    target: str
    parties: tuple[NodeId, ...]
    on_leader: bool = False
    in_flight: int = 0
    effects: int = 0
    struck: bool = False
    held: tuple[NodeId, ...] = ()
    counts: Counter[str] = field(default_factory=Counter)
    needs_health: bool = False
    during: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
    end: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint


@dataclass(slots=True)
class Stage:
    """The context in which faults run.

    Attributes:
        cluster: The cluster.
        rng: Selects targets.
        in_flight: Returns the number of operations in flight.
        told: Called when a fault is injected.
        held: For each node, the number of active faults that reserve it. A ``Nemesis`` creates
            several ``Stage`` objects, which all share this counter.
    """

    cluster: LiveCluster
    rng: random.Random
    in_flight: Callable[[], int] = lambda: 0
    told: Callable[[Spell], None] = field(default=lambda _: None)
    held: Counter[NodeId] = field(default_factory=Counter)

    async def choose(self, target: Target) -> tuple[list[NodeId], NodeId | None]:
        """Return a list with one target (empty if no node is running), and the leader."""
        leader = await self.cluster.leader()
        running = self.running()
        if target == "leader" and leader in running:
            return [leader], leader
        return ([self.rng.choice(running)] if running else []), leader

    async def hold(self, kind: str, target: Target, count: int = 1) -> Spell | None:
        """Select unreserved nodes, and reserve them until the fault ends.

        Returns:
            The record of the fault, which is not yet injected, or None if no node is available.
        """
        leader = await self.cluster.leader()
        free = [node for node in self.running() if not self.held[node]]
        chosen = self.rng.sample(free, min(count, len(free)))
        if target == "leader" and leader in free and leader not in chosen:
            chosen[:1] = [leader]
        if not chosen:
            return None
        nodes = tuple(sorted(chosen))
        self.held.update(nodes)
        return Spell(kind, named(nodes), nodes, leader in nodes, held=nodes)

    async def hold_all(self, kind: str) -> Spell | None:
        """Reserve all running nodes, after waiting up to ``HELD_TIMEOUT_S`` for other faults."""
        with trio.move_on_after(HELD_TIMEOUT_S):
            while self.held.total():  # noqa: ASYNC110 - rare, and soon over
                await trio.sleep(HELD_POLL_S)
        leader, nodes = await self.cluster.leader(), tuple(self.running())
        if not nodes:
            return None
        self.held.update(nodes)
        return Spell(kind, named(nodes), nodes, leader in nodes, held=nodes)

    def is_killed(self, node: NodeId) -> bool:
        """Return whether a kill-all fault also reserves this node, and will restart it."""
        return self.held[node] > 1

    def running(self) -> list[NodeId]:
        """Return the nodes whose processes are alive."""
        processes = self.cluster.processes
        return [node for node in processes.running if processes.ended(node) is None]

    async def end(self, spell: Spell) -> None:
        """End a fault and release its nodes."""
        await spell.end()
        self.held.subtract(spell.held)

    async def strike_under_load(self, spell: Spell) -> None:
        """Wait briefly for an operation to be in flight, then record the injection.

        The caller must inject the fault immediately afterward.
        """
        with trio.move_on_after(LOAD_TIMEOUT_S):
            while not self.in_flight():  # noqa: ASYNC110 - a workload sets no event for it
                await trio.sleep(LOAD_POLL_S)
        self.strike(spell)

    def strike(self, spell: Spell) -> None:
        """Record that a fault is being injected now."""
        spell.in_flight = self.in_flight()
        spell.struck = True
        self.told(spell)


End = Callable[[], Awaitable[None]]
"""Undoes a fault and finalizes its counters."""


class OfOneNode(ABC):
    """Base class for a fault that reserves a single node."""

    __slots__ = ()
    kind: ClassVar[str]
    target: Target

    async def begin(self, stage: Stage) -> Spell | None:
        """Reserve a node and inject the fault."""
        spell = await stage.hold(self.kind, self.target)
        if spell is not None:
            spell.end = await self.strike(stage, spell, spell.parties[0])
        return spell

    @abstractmethod
    async def strike(self, stage: Stage, spell: Spell, node: NodeId) -> End:
        """Inject the fault, and return a function that ends it."""


class Fault(Protocol):
    """A fault that can be injected."""

    @property
    def kind(self) -> str:
        """The fault type, as named in options and reports."""

    async def begin(self, stage: Stage) -> Spell | None:
        """Inject the fault. Return None if it has no target at the moment."""


def named(nodes: Iterable[NodeId]) -> str:
    """Return the nodes' names, separated by commas."""
    return ", ".join(node_party(node) for node in nodes)
