"""A simulated operator who deploys and rolls back the releases of a typed state machine.

Nodes are restarted with other code at random times, beside the other faults. A node may refuse its
code only for a reason that the chosen log confirms (invariant 20). The operator then deploys the
release that supports both versions.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import cast

from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.invariants import require
from jepsen_like.sim.invariants.versions import StockModel, one_wording
from jepsen_like.sim.node import SimNode
from jepsen_like.sim.rng import stream
from jepsen_like.workload.releases import STOCK, release
from paxos.core.config import Part
from paxos.core.errors import MachineIncompatible
from paxos.core.state_machine import StateMachine

BOTH = 3
"""The release that can run every log."""

DIVERGED = "another state at an equal slot"
"""The reason under which a replica counts heartbeats whose digests differ from its own."""

ROLLBACK_SHARE = 0.15
"""Fraction of deployments that install an older release."""


def machines_of(number: int) -> dict[str, StateMachine]:
    """Return the state machines of a release."""
    return {STOCK: release(number)}


class Rollout:
    """Deploys releases on a cluster's nodes, including those that join later.

    Attributes:
        model: The reference for results and reads.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._rng = stream(self._world.seed, "rollout")
        invariants = self._invariants = cluster.invariants
        self.model = StockModel(invariants.ledger, invariants.marks)
        invariants.machines.models = {STOCK: cast("StateMachine", self.model)}  # it only applies
        invariants.machines.canonical = invariants.snapshots.canonical = one_wording
        self._timeout_s = self._world.plan.timing.election_timeout_s
        self._pause_s = self._timeout_s * self._rng.choice((0.2, 0.5, 1.0))
        self._target = self._rng.choice((1, 1, 1, 2, 2, BOTH))
        self._release: dict[SimNode, int] = {}
        # The nodes that may lack what the cluster has activated: they joined, or were rolled back.
        self._excused: set[SimNode] = set()
        self._is_active = True
        for node in cluster.nodes:
            self._install(node, self._target)
        cluster.on_join = self._join

    def start(self) -> None:
        """Schedule the next deployment."""
        self._world.after(self._rng.expovariate(1 / self._pause_s), self._deploy_next)

    def finish(self) -> None:
        """Stop the nodes that do not run ``BOTH``, so that they start with it when healed."""
        self._is_active = False
        if self._switched():
            self._invariants.marks.hit("version changed under faults")
        for node in self._cluster.nodes:
            if self._release[node] != BOTH and not node.witness:
                self._deploy(node, BOTH)

    def lacking(self, healed: Sequence[SimNode]) -> str:
        """Return a complaint if every member is healthy and version 2 is not in force."""
        self._check_nodes()
        members = self._invariants.timeline.latest.members
        asked = {member.voter for member in members if member.part is not Part.WITNESS}
        version = self.model.follow()
        is_stuck = version < 2 and asked <= {node.voter for node in healed}
        return "every member supports version 2, but it is not in force" if is_stuck else ""

    def _check_nodes(self) -> None:
        """Check each running node's activation, and that none takes a peer for diverged."""
        for node in self._cluster.nodes:
            if not node.up or node.witness or node.is_halted:
                continue
            executor = node.replica.executor
            active, slot = executor.versions.active.get(STOCK), executor.applied_through
            found, expected = active and active.entry, self.model.entry_at(slot)
            text = "{} has {} in force at slot {}, but the log has {}"
            require(found == expected, 20, text, node.voter, found, slot, expected)
            is_suspicious = (
                DIVERGED in node.replica.status(node.clock.read(self._world.now)).dropped
            )
            require(not is_suspicious, 6, "{} takes a peer's state for diverged", node.voter)

    def _switched(self) -> int:
        self.model.follow()
        return self.model.switched_at

    def _join(self, node: SimNode) -> None:
        is_old = self._is_active and self._rng.random() < 0.3
        self._excused.add(node)
        self._install(node, 1 if is_old else self._target if self._is_active else BOTH)
        if self._switched() and not node.witness:
            self._invariants.marks.hit("member joined after a version change")

    def _install(self, node: SimNode, number: int) -> None:
        self._release[node] = number
        node.machines = partial(machines_of, number)
        node.on_incompatible = partial(self._refused, node)

    def _deploy_next(self) -> None:
        if not self._is_active:
            return
        self._check_nodes()
        rng, nodes = self._rng, [node for node in self._cluster.nodes if not node.witness]
        behind = [node for node in nodes if self._release[node] < self._target]
        if rng.random() < ROLLBACK_SHARE:
            node = rng.choice(nodes)
            self._excused.add(node)
            self._deploy(node, rng.randint(1, max(1, self._release[node] - 1)))
        elif behind:
            self._deploy(rng.choice(behind), self._target)
        elif self._target < BOTH:
            self._target = rng.randint(self._target + 1, BOTH)
        elif self._switched():
            self._target = BOTH + 1
        self.start()

    def _deploy(self, node: SimNode, number: int) -> None:
        if self._world.tracing:
            self._world.say(f"operator: release {number} for {node.voter}")
        self._install(node, number)
        if node.up:
            node.crash(power_cut=False)
            self._start_soon(node)
        if number == BOTH and 0 < node.facts.snapshot_through < self._switched():
            self._invariants.marks.hit("snapshot from before a version change was restored")

    def _start_soon(self, node: SimNode) -> None:
        self._world.after(self._rng.random() * 0.2, self._start, node, node.life)

    def _start(self, node: SimNode, life: int) -> None:
        if self._is_active and not node.up and node.life == life:
            node.start()

    def _refused(self, node: SimNode, error: MachineIncompatible) -> None:
        number = self._release[node]
        version = self.model.follow()
        if number > BOTH:  # it needs a snapshot from after the switch
            is_right = node.facts.restoring < self._switched()
        else:
            is_behind = version == 2 or (number == 1 and self.model.used_addition)
            is_removed = node.voter not in self._invariants.timeline.latest.everyone
            # A new cluster has no data, and does not wait for a member whose report is missing.
            was_missed = is_behind and number < self.model.first_release()
            is_excused = is_removed or was_missed or node in self._excused
            is_right = number < BOTH and is_behind and is_excused
        require(is_right, 20, "{} stops with release {}: {}", node.voter, number, error)
        self._invariants.marks.hit("node refused code that could not run the log")
        if self._world.tracing:
            self._world.say(f"{node.voter} stops: {error}")
        self._install(node, BOTH)
        self._start_soon(node)
