"""The interface of live faults, and the state that they share.

A ``Fault`` describes a fault that can be injected. Its ``begin`` method takes a ``FaultContext``,
which gives access to the cluster and selects target nodes. The method injects the fault and returns
a ``ActiveFault``, the record of that active fault.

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
from jepsen_like.live.network import node_endpoint
from paxos.core.ids import NodeId

Target = Literal["leader", "any"]
"""A fault's target: the current leader (any node if there is none), or a random node."""

WAIT_FOR_LOAD_TIMEOUT_S = 0.5
"""Maximum time that a fault waits for an operation to be in flight.

The wait is needed because, even under load, there are many moments when no operation is in flight.
"""

LOAD_POLL_INTERVAL_S = 0.001
NODE_RESERVATION_TIMEOUT_S = 3.0
"""Maximum wait for other faults to release their nodes. Most faults end within this time."""

NODE_RESERVATION_POLL_S = 0.02


@dataclass(slots=True)
class ActiveFault:
    """The record of one active fault, from the selection of its targets until it ends.

    Attributes:
        kind: The fault type.
        target: A description of the target, for reports.
        nodes: The target nodes.
        targets_leader: Whether the targets included the leader when they were selected.
        in_flight: Number of operations in flight when the fault was injected.
        effects: Number of confirmed effects. Final once the fault has ended.
        is_injected: Whether the fault was injected.
        reserved_nodes: The nodes reserved by this fault, which other faults must not select.
        counts: Additional counters, by name.
        must_heal_last: Whether this fault can end only after the other faults have ended.
        follow_up: Work that continues after injection. If it is canceled, ``end`` completes it.
        end: Undoes the fault and finalizes its counters.
    """

    kind: str
    target: str
    nodes: tuple[NodeId, ...]
    targets_leader: bool = False
    in_flight: int = 0
    effects: int = 0
    is_injected: bool = False
    reserved_nodes: tuple[NodeId, ...] = ()
    counts: Counter[str] = field(default_factory=Counter)
    must_heal_last: bool = False
    follow_up: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
    end: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint


@dataclass(slots=True)
class FaultContext:
    """The context in which faults run.

    Attributes:
        cluster: The cluster.
        rng: Selects targets.
        in_flight: Returns the number of operations in flight.
        on_inject: Called when a fault is injected.
        reservations: For each node, the number of active faults that reserve it. A ``Nemesis``
            creates several ``FaultContext`` objects, which all share this counter.
    """

    cluster: LiveCluster
    rng: random.Random
    in_flight: Callable[[], int] = lambda: 0
    on_inject: Callable[[ActiveFault], None] = field(default=lambda _: None)
    reservations: Counter[NodeId] = field(default_factory=Counter)

    async def choose_target(self, target: Target) -> tuple[list[NodeId], NodeId | None]:
        """Return a list with one target (empty if no node is running), and the leader."""
        leader = await self.cluster.leader()
        running = self.running()
        if target == "leader" and leader in running:
            return [leader], leader
        return ([self.rng.choice(running)] if running else []), leader

    async def reserve(self, kind: str, target: Target, count: int = 1) -> ActiveFault | None:
        """Select unreserved nodes, and reserve them until the fault ends.

        Returns:
            The record of the fault, which is not yet injected, or None if no node is available.
        """
        leader = await self.cluster.leader()
        free_nodes = [node for node in self.running() if not self.reservations[node]]
        chosen = self.rng.sample(free_nodes, min(count, len(free_nodes)))
        if target == "leader" and leader in free_nodes and leader not in chosen:
            chosen[:1] = [leader]
        if not chosen:
            return None
        nodes = tuple(sorted(chosen))
        self.reservations.update(nodes)
        return ActiveFault(kind, format_nodes(nodes), nodes, leader in nodes, reserved_nodes=nodes)

    async def reserve_all(self, kind: str) -> ActiveFault | None:
        """Reserve all running nodes, after waiting a limited time for other faults."""
        with trio.move_on_after(NODE_RESERVATION_TIMEOUT_S):
            while self.reservations.total():  # noqa: ASYNC110 - rare, and soon over
                await trio.sleep(NODE_RESERVATION_POLL_S)
        leader, nodes = await self.cluster.leader(), tuple(self.running())
        if not nodes:
            return None
        self.reservations.update(nodes)
        return ActiveFault(kind, format_nodes(nodes), nodes, leader in nodes, reserved_nodes=nodes)

    def is_reserved_by_kill_all(self, node: NodeId) -> bool:
        """Return whether a kill-all fault also reserves this node, and will restart it."""
        return self.reservations[node] > 1

    def running(self) -> list[NodeId]:
        """Return the nodes whose processes are alive."""
        processes = self.cluster.processes
        return [node for node in processes.running if processes.exit_status(node) is None]

    async def end(self, active: ActiveFault) -> None:
        """End a fault and release its nodes."""
        await active.end()
        self.reservations.subtract(active.reserved_nodes)

    async def inject_under_load(self, active: ActiveFault) -> None:
        """Wait briefly for an operation to be in flight, then record the injection.

        The caller must inject the fault immediately afterward.
        """
        with trio.move_on_after(WAIT_FOR_LOAD_TIMEOUT_S):
            while not self.in_flight():  # noqa: ASYNC110 - a workload sets no event for it
                await trio.sleep(LOAD_POLL_INTERVAL_S)
        self.record_injection(active)

    def record_injection(self, active: ActiveFault) -> None:
        """Record that a fault is being injected now."""
        active.in_flight = self.in_flight()
        active.is_injected = True
        self.on_inject(active)


Cleanup = Callable[[], Awaitable[None]]
"""Undoes a fault and finalizes its counters."""


class SingleNodeFault(ABC):
    """Base class for a fault that reserves a single node."""

    __slots__ = ()
    kind: ClassVar[str]
    target: Target

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Reserve a node and inject the fault."""
        active = await context.reserve(self.kind, self.target)
        if active is not None:
            active.end = await self.inject(context, active, active.nodes[0])
        return active

    @abstractmethod
    async def inject(self, context: FaultContext, active: ActiveFault, node: NodeId) -> Cleanup:
        """Inject the fault, and return a function that ends it."""


class Fault(Protocol):
    """A fault that can be injected."""

    @property
    def kind(self) -> str:
        """The fault type, as named in options and reports."""

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Inject the fault. Return None if it has no target at the moment."""


def format_nodes(nodes: Iterable[NodeId]) -> str:
    """Return the nodes' names, separated by commas."""
    return ", ".join(node_endpoint(node) for node in nodes)
