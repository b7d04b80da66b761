"""A simulated cluster: nodes, their network and the invariant checkers.

``Cluster`` bootstraps the nodes and checks that they converge after healing. The caller supplies
clients and faults.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cache

from jepsen_like.sim.invariants import InvariantMonitor, require
from jepsen_like.sim.net.frame_corruption import FrameCorruptor
from jepsen_like.sim.net.network import Network
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.nodes.setup import NodeSetup, ReplicaFactory
from jepsen_like.sim.rng import stream
from jepsen_like.sim.world import World
from paxos import codec
from paxos.core.config import FEATURE_MIN, Configuration, Configurations
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.serving.executor import Unpack
from paxos.core.state_machine import StateMachine

MachinesFactory = Callable[[], Mapping[str, StateMachine]]
"""A factory for a node's state machines, called every time a node starts."""


class Cluster:
    """The nodes (initially stopped), their network and the checkers.

    Args:
        world: The simulation, whose plan sets the number of nodes and the quorums.
        factory: Creates the replicas.
        machines: Creates the state machines.

    Attributes:
        world: The simulation.
        corruptor: Corrupts frames.
        network: Connects the nodes.
        invariants: The invariant checkers.
        nodes: The nodes, ordered by ID.
        endpoints: The nodes, by client endpoint.
        on_join: Called with each node that is added, before it starts.
    """

    def __init__(self, world: World, factory: ReplicaFactory, machines: MachinesFactory) -> None:
        plan = world.plan
        self.world = world
        # A random incarnation number distinguishes data directories that have the same node ID.
        rng = stream(world.seed, "incarnations")
        voters = [Voter(n, rng.getrandbits(60)) for n in range(1, plan.nodes + 1)]
        quorums = Quorums(frozenset(voters), plan.phase1, plan.phase2)
        initial = Configuration(1, quorums, feature=plan.feature)
        configurations = Configurations(initial, plan.alpha)
        self.invariants = InvariantMonitor(configurations, machines(), plan.limits, plan.timing)
        # Every node decodes every batch, so cache the result unless the plan tests the codec.
        unpack: Unpack = codec.unpack_batch
        if not plan.codec:
            unpack = cache(codec.unpack_batch)
        self.setup = NodeSetup(initial, plan.alpha, factory, machines, unpack)
        self.corruptor = FrameCorruptor(world, self.setup, voters[0])
        self.network = Network(world, self.corruptor)
        self.nodes = [
            SimNode(world, self.network, self.invariants, voter, self.setup) for voter in voters
        ]
        for node in self.nodes:
            self.network.add(node)
        self._last_node_id = plan.nodes  # the highest node ID assigned
        self.endpoints = {str(node.voter): node for node in self.nodes}
        self.on_join: Callable[[SimNode], None] = lambda _: None

    def start(self) -> None:
        """Start every node."""
        for node in self.nodes:
            node.start()

    def join(self, incarnation: int, witness: bool) -> SimNode:
        """Add a stopped node with an unused ID."""
        self._last_node_id += 1
        voter = Voter(self._last_node_id, incarnation)
        node = SimNode(self.world, self.network, self.invariants, voter, self.setup, witness)
        self.network.add(node)
        self.nodes.append(node)
        self.endpoints[str(voter)] = node
        self.on_join(node)
        return node

    def retire(self, node: SimNode) -> None:
        """Remove a node permanently."""
        node.retire()
        self.nodes.remove(node)

    def describe_convergence_gap(self, healed_nodes: Sequence[SimNode]) -> str:
        """Describe why the healed nodes have not converged, or return "" if they have."""
        latest = self.invariants.timeline.latest
        members = [node for node in healed_nodes if node.voter in latest.everyone]
        decided = [node.replica.learner.decided_through for node in members]
        non_witness_nodes = [node for node in members if not node.witness]
        applied = [node.replica.executor.applied_through for node in non_witness_nodes]
        if len({*decided, *applied}) != 1:
            return f"decided through {decided}, applied through {applied}"
        if decided[0] + 1 < self.invariants.timeline.latest_start_slot:
            return f"version {latest.version} is not active yet"
        if latest.feature < FEATURE_MIN:
            return f"the feature level is still {latest.feature}"
        versions = [node.configurations.latest.version for node in members]
        if set(versions) != {latest.version}:
            return f"the latest configurations are {versions}, not {latest.version}"
        leaders = [str(node.voter) for node in healed_nodes if node.leading]
        # The leader may be a node that is still faulty. If such a node is partitioned off, it does
        # no harm by still considering itself the leader.
        has_faulty_leader = any(node.leading for node in self.nodes if node not in healed_nodes)
        if len(leaders) > 1 or not (leaders or has_faulty_leader):
            return f"leaders are {leaders}"
        return ""

    def check_final_state(self, healed_nodes: Sequence[SimNode]) -> None:
        """Check that converged nodes have equal state and that chosen values are recoverable.

        Raises:
            Violation: The digests differ, or a chosen value is not recoverable.
        """
        members = self.invariants.timeline.latest.everyone
        non_witness_nodes = [
            node for node in healed_nodes if node.voter in members and not node.witness
        ]
        digests = {node.replica.digest() for node in non_witness_nodes}
        text = "{} different digests at slot {}"
        slot = non_witness_nodes[0].replica.executor.applied_through
        require(len(digests) == 1, 6, text, len(digests), slot)
        self.invariants.check_recoverable()
