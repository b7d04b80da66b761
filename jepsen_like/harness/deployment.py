"""A simulated cluster that runs the user's state machine, and the release that each node has."""

from __future__ import annotations

from functools import partial
from typing import Any, cast

from jepsen_like.harness.instrumented_machine import (
    MACHINE_NAME,
    InstrumentedMachine,
    LogModel,
    LogPosition,
)
from jepsen_like.harness.instrumented_versions import instrument
from jepsen_like.harness.oracle import Oracle
from jepsen_like.report.facts import Slots
from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.world import World
from paxos.core.ids import Voter
from paxos.core.replica import Replica
from paxos.core.state_machine import StateMachine

TIME_JUMP_US_MAX = 20 * 365 * 86_400 * 1_000_000
"""A timer that is further away is taken to mean "never"; its date may not be representable."""


class Deployment:
    """The nodes of a run, which all start with the old code.

    Attributes:
        cluster: The simulated cluster.
    """

    def __init__(self, world: World, oracle: Oracle) -> None:
        self._oracle = oracle
        model = cast("StateMachine", LogModel(oracle))  # a model only applies commands
        self.cluster = Cluster(world, self._new_replica, lambda: {MACHINE_NAME: model})
        self.cluster.invariants.machines.normalize_error = LogModel.normalize_error
        self._release_by_node = dict.fromkeys(self.cluster.nodes, oracle.old)
        self._replicas: dict[Voter, Replica] = {}
        self._machine_by_node: dict[SimNode, InstrumentedMachine] = {}
        for node in self.cluster.nodes:
            node.machines = partial(self._create_machines, node)

    def _new_replica(self, me: Voter, *arguments: Any, **options: Any) -> Replica:
        # The constructor replays the log, and the wrappers need the replica's slot during that.
        replica = self._replicas[me] = Replica.__new__(Replica)
        Replica.__init__(replica, me, *arguments, **options)
        return replica

    def _create_machines(self, node: SimNode) -> dict[str, StateMachine]:
        self._machine_by_node[node] = instrument(
            str(node.voter),
            self._oracle,
            self._release_by_node[node],
            partial(self._position, node),
        )
        return {MACHINE_NAME: self._machine_by_node[node]}

    def _position(self, node: SimNode) -> LogPosition:
        applied = self._replicas[node.voter].executor.applied_through
        restore_slot = node.facts.restoring_snapshot_slot
        return LogPosition(max(applied, restore_slot), restore_slot > applied)

    def get_machine(self, node: SimNode) -> InstrumentedMachine:
        """Return the state machine of a node's latest process."""
        return self._machine_by_node[node]

    def deploy(self, node: SimNode) -> None:
        """Give a node the new code, which it runs from its next start."""
        self._release_by_node[node] = self._oracle.new

    def outdated_nodes(self) -> list[SimNode]:
        """Return the nodes that have the old code."""
        return [
            node
            for node, release in self._release_by_node.items()
            if release is not self._oracle.new
        ]

    def pending_activation(self) -> str:
        """Describe the part of the new code that has not taken effect, or return "" if none."""
        for node in self.cluster.nodes:
            status = node.replica.activation.status().get(MACHINE_NAME)
            if status is not None and status.version != status.newest:
                reason = status.migration_error and f": {status.migration_error}"
                return (
                    f"{node.voter} runs version {status.version} instead of {status.newest}{reason}"
                )
            if status is not None and status.disabled:
                return f"{node.voter} refuses {', '.join(status.disabled)}"
        return ""

    def slots(self) -> Slots:
        """Return the current log contents of each node."""
        nodes = self.cluster.nodes
        up = [node for node in nodes if node.up]
        acceptors = [node.replica.acceptor for node in up]
        last = max(
            (record.entry.at.slot for record in self._oracle.latest_reference.log), default=0
        )
        rows = []
        for slot in range(1, last + 1):
            entries = {
                n.voter: acceptor.entry_at(slot) for n, acceptor in zip(up, acceptors, strict=True)
            }
            cells = []
            for node in nodes:
                entry = entries.get(node.voter)
                status = (
                    ""
                    if entry is None
                    else "decided"
                    if entry.decided
                    else f"accepted {entry.ballot}"
                )
                cells.append(f"{status} {entry.value}" if entry is not None else "")
            rows.append((slot, cells))
        return Slots([str(node.voter) for node in nodes], rows)

    def next_timer_us(self) -> int | None:
        """Return the time from the last command or timer to the next timer, or None."""
        steps = self._oracle.latest_reference.steps
        due = max(self._machine_by_node.values(), key=lambda machine: machine.applied).next_timer()
        if due is None or not steps or due - steps[-1].entry.at.time > TIME_JUMP_US_MAX:
            return None
        return max(0, due - steps[-1].entry.at.time)
