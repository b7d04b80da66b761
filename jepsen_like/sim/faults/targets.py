"""The context of a fault: the cluster components it can affect, and its per-fault state.

Faults see nodes, links, clocks and clients, and can ask which nodes consider themselves leader.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

from jepsen_like.sim.admin.administrator import Administrator
from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.faults.fault_budget import FaultBudget
from jepsen_like.sim.net.network import Network
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.schedule import FaultRecord
from jepsen_like.sim.world import World

HealCallback = Callable[[], None]
FaultInjector = Callable[["ActiveFault"], HealCallback | None]
"""Starts a fault. Returns a function that ends it, or None if there is nothing to undo."""


class FaultContext:
    """The cluster components that faults act on.

    Args:
        world: The simulation, including the effect counters.
        network: The network between nodes.
        nodes: The nodes, ordered by ID.
        drivers: The clients. May be empty.
        fault_budget: Limits permanent data loss.
        administrator: Runs administrative tasks, or None.

    Attributes:
        active: Whether the fault phase is still running.
    """

    def __init__(
        self,
        world: World,
        network: Network,
        nodes: Sequence[SimNode],
        drivers: Sequence[ClientDriver],
        fault_budget: FaultBudget,
        administrator: Administrator | None = None,
    ) -> None:
        self.world = world
        self.plan = world.plan
        self.network = network
        self.nodes = nodes
        self.drivers = drivers
        self.fault_budget = fault_budget
        self.administrator = administrator
        self.active = True

    @property
    def ids(self) -> list[int]:
        """The node IDs, in order."""
        return [node.voter.node for node in self.nodes]

    def leaders(self) -> list[SimNode]:
        """Return the nodes that consider themselves leader."""
        return [node for node in self.nodes if node.leading]

    def restart(self, node: SimNode, start_count: int) -> None:
        """Restart a node if its start count is unchanged and the fault phase is running."""
        if self.active and not node.up and node.start_count == start_count:
            node.start()


class ActiveFault:
    """The state of one active fault.

    Attributes:
        context: The components that the fault acts on.
        fault_record: The record of its target and effects.
        rng: The fault's private random stream.
    """

    def __init__(self, context: FaultContext, fault_record: FaultRecord) -> None:
        self.context = context
        self.fault_record = fault_record
        self.rng: random.Random = stream(fault_record.interval.seed, fault_record.interval.kind)

    def count_effect(self, name: str, count: int = 1) -> None:
        """Count an effect of this fault."""
        self.context.world.effects[name] += count
        self.fault_record.effects += count

    def set_targets(self, *nodes: SimNode) -> None:
        """Record the fault's targets."""
        self.fault_record.target = " ".join(str(node.voter) for node in nodes)

    def pick_target(self) -> SimNode:
        """Choose and record the target: usually a leader, otherwise any node."""
        leaders = self.context.leaders()
        sample = self.rng.random()
        node = self.rng.choice(leaders if leaders and sample < 0.7 else self.context.nodes)
        self.set_targets(node)
        return node

    def stop(self, nodes: Sequence[SimNode], power_cut: bool) -> HealCallback:
        """Crash nodes immediately, and return a function that restarts them."""
        world = self.context.world
        victims = [node for node in nodes if node.up]
        for node in victims:
            self.count_effect("kill")
            world.effects["lost writes"] += node.crash(power_cut)
        if self.rng.random() < 0.3:  # as if restarted by a supervisor
            self.schedule_restart(victims)
        return lambda: self.schedule_restart(victims)

    def schedule_restart(self, nodes: Sequence[SimNode]) -> None:
        """Restart nodes, each after a short random delay."""
        world = self.context.world
        for node in nodes:
            world.after(self.rng.random() * 0.2, self.context.restart, node, node.start_count)
