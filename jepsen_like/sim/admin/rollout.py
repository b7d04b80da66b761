"""A simulated operator who deploys and rolls back the releases of a typed state machine.

Nodes are restarted with other code at random times, beside the other faults. A node may refuse its
code only for a reason that the chosen log confirms (invariant 20). The operator then deploys the
release that supports both versions.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial
from typing import cast

from jepsen_like.sim.admin.admin_steps import add_member
from jepsen_like.sim.admin.administrator import Administrator
from jepsen_like.sim.admin.origins import ProposalOriginTracker
from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.invariants import require
from jepsen_like.sim.invariants.versions import VersionedWorkloadModel, normalize_error_text
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.rng import stream
from jepsen_like.workload.releases import (
    RELEASE_ADDS_COMMAND,
    RELEASE_BAD_MIGRATION,
    RELEASE_DROPS_COMMAND,
    RELEASE_INITIAL,
    RELEASE_V1_AND_V2,
    RELEASE_V2_ONLY,
    STOCK_MACHINE,
    machines_for_release,
)
from paxos.core.config import Part
from paxos.core.errors import MachineIncompatible
from paxos.core.ids import Slot
from paxos.core.replica import Replica
from paxos.core.state_machine import StateMachine

DIVERGENCE_REASON = "another state at an equal slot"
"""The reason under which a replica counts heartbeats whose digests differ from its own."""

ROLLBACK_PROBABILITY = 0.15
"""Fraction of deployments that install an older release."""

MIXED_RELEASE_PROBABILITY = 0.3
"""Fraction of clusters whose founders start with different releases."""

_SLOT_PATTERN = re.compile(r"at slot (\d+)")


class Rollout:
    """Deploys releases on a cluster's nodes, including those that join later.

    Attributes:
        model: The reference for results and reads.
        is_retiring_command: Whether clients avoid the command that the next release retires.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._rng = stream(self._world.seed, "rollout")
        invariants = self._invariants = cluster.invariants
        self.model = VersionedWorkloadModel(invariants.ledger, invariants.coverage)
        # It only applies.
        invariants.machines.models = {STOCK_MACHINE: cast("StateMachine", self.model)}
        invariants.machines.normalize_error = invariants.snapshots.normalize_error = (
            normalize_error_text
        )
        self._timeout_s = self._world.plan.timing.election_timeout_s
        self._pause_s = self._timeout_s * self._rng.choice((0.2, 0.5, 1.0))
        self._will_retire_command = self._world.plan.retires
        initial = (
            (RELEASE_ADDS_COMMAND,)
            if self._will_retire_command
            else (
                RELEASE_INITIAL,
                RELEASE_INITIAL,
                RELEASE_INITIAL,
                RELEASE_ADDS_COMMAND,
                RELEASE_ADDS_COMMAND,
                RELEASE_V1_AND_V2,
            )
        )
        self._target = self._rng.choice(initial)
        self.is_retiring_command = False
        self._origin_tracker = ProposalOriginTracker(invariants.ledger)
        # By every peer's snapshot, when the node joined.
        self._snapshot_slot_at_join: dict[SimNode, Slot] = {}
        self._release: dict[SimNode, int] = {}
        # The nodes that may lack what the cluster has activated: they joined, or were rolled back.
        self._possibly_outdated_nodes: set[SimNode] = set()
        self._is_active = True
        has_mixed_releases = (
            not self._will_retire_command and self._rng.random() < MIXED_RELEASE_PROBABILITY
        )
        for node in cluster.nodes:
            self._install_release(
                node,
                self._rng.choice((RELEASE_INITIAL, RELEASE_ADDS_COMMAND, RELEASE_V1_AND_V2))
                if has_mixed_releases
                else self._target,
            )
        cluster.on_join = self._on_join

    def start(self, admin: Administrator) -> None:
        """Schedule the deployments."""
        self._admin = admin
        if self._will_retire_command:
            self._add_member()
        self._schedule_deploy()

    def _add_member(self) -> None:
        self._admin.enqueue(partial(add_member, self._admin, self._rng), lambda: None)

    def _schedule_deploy(self) -> None:
        self._world.after(self._rng.expovariate(1 / self._pause_s), self._deploy_next)

    def finish(self) -> None:
        """Stop the nodes that do not run ``RELEASE_V1_AND_V2``, so that they restart with it."""
        self._is_active = False
        if self._migration_slot():
            self._invariants.coverage.hit("version changed under faults")
        if (
            self.model.machine_added_slot
            and self.model.machine_added_slot > self.model.first_batch()[0]
        ):
            self._invariants.coverage.hit("state machine was added under faults")
        for node in self._cluster.nodes:
            if self._release[node] != RELEASE_V1_AND_V2 and not node.witness:
                self._deploy(node, RELEASE_V1_AND_V2)

    def pending_work(self, healed_nodes: Sequence[SimNode]) -> str:
        """Return a complaint if every member is healthy and the last changes are not in force."""
        self._check_nodes()
        members = self._invariants.timeline.latest.members
        required = {member.voter for member in members if member.part is not Part.WITNESS}
        is_done = self.model.catch_up() == 2 and self.model.machine_added_slot
        is_stuck = not is_done and required <= {node.voter for node in healed_nodes}
        return "every member has the latest code, but it is not in force" if is_stuck else ""

    def _check_nodes(self) -> None:
        """Check each running node's activation, and that none takes a peer for diverged."""
        for node in self._cluster.nodes:
            if not node.up or node.witness or node.is_halted:
                continue
            executor = node.replica.executor
            active, slot = executor.versions.active.get(STOCK_MACHINE), executor.applied_through
            found, expected = active and active.entry, self.model.activation_at(slot)
            text = "{} has {} in force at slot {}, but the log has {}"
            require(found == expected, 20, text, node.voter, found, slot, expected)
            # Do not read the clock: invariant 17 takes its last reading for the node's own.
            status = node.replica.status(node.clock.last_reading)
            reports_divergence = DIVERGENCE_REASON in status.dropped
            require(not reports_divergence, 6, "{} takes a peer's state for diverged", node.voter)

    def _migration_slot(self) -> int:
        self.model.catch_up()
        return self.model.migration_slot

    def _on_join(self, node: SimNode) -> None:
        runs_initial_release = (
            self._is_active and not self._will_retire_command and self._rng.random() < 0.3
        )
        self._possibly_outdated_nodes.add(node)
        self._snapshot_slot_at_join[node] = self._min_snapshot_slot()
        self._install_release(
            node,
            RELEASE_INITIAL
            if runs_initial_release
            else self._target
            if self._is_active
            else RELEASE_V1_AND_V2,
        )
        if self._release[node] == RELEASE_DROPS_COMMAND and not node.witness:
            self._invariants.coverage.hit("member joined without a retired command")
        if self._migration_slot() and not node.witness:
            self._invariants.coverage.hit("member joined after a version change")

    def _min_snapshot_slot(self) -> Slot:
        nodes = (node for node in self._release if not node.witness and not node.retired)
        return min((node.facts.snapshot_through for node in nodes), default=0)

    def _on_start(self, node: SimNode, replica: Replica) -> None:
        replica.activation.maintain_roster()
        restored_slot = node.facts.restoring_snapshot_slot
        if self._release[node] == RELEASE_V1_AND_V2 and 0 < restored_slot < self._migration_slot():
            self._invariants.coverage.hit("snapshot from before a version change was restored")
        node.on_step = self._origin_tracker.make_observer(node, self._release[node])

    def _install_release(self, node: SimNode, number: int) -> None:
        self._release[node] = number
        node.machines = partial(machines_for_release, number)
        node.on_start = partial(self._on_start, node)
        node.on_machine_incompatible = partial(self._on_incompatible, node)

    def _deploy_next(self) -> None:
        if not self._is_active:
            return
        self._check_nodes()
        rng, nodes = self._rng, [node for node in self._cluster.nodes if not node.witness]
        outdated_nodes = [node for node in nodes if self._release[node] < self._target]
        if self._will_retire_command:
            self._retire_command(nodes)
        elif rng.random() < ROLLBACK_PROBABILITY:
            node = rng.choice(nodes)
            self._possibly_outdated_nodes.add(node)
            self._deploy(node, rng.randint(1, max(1, self._release[node] - 1)))
        elif outdated_nodes:
            self._deploy(rng.choice(outdated_nodes), self._target)
        elif self._target < RELEASE_V1_AND_V2:
            self._target = rng.randint(self._target + 1, RELEASE_V1_AND_V2)
        elif self._migration_slot():
            self._target = RELEASE_V2_ONLY
        self._schedule_deploy()

    def _retire_command(self, nodes: Sequence[SimNode]) -> None:
        """Retire a command once snapshots cover its last use. Late clients then send it again."""
        self.model.catch_up()
        used = self.model.undecodable_slots[RELEASE_DROPS_COMMAND]
        self.is_retiring_command = bool(used)
        if not used or max(used) > self._min_snapshot_slot():
            return
        self._target = RELEASE_DROPS_COMMAND
        self.is_retiring_command = False
        self._will_retire_command = False
        if self._rng.random() < 0.7:  # otherwise one at a time
            self._invariants.coverage.hit("all nodes restarted without a retired command")
            for node in nodes:
                self._deploy(node, RELEASE_DROPS_COMMAND)
        self._add_member()

    def _deploy(self, node: SimNode, number: int) -> None:
        if self._world.tracing:
            self._world.trace(f"operator: release {number} for {node.voter}")
        if (
            node.up
            and number == RELEASE_V1_AND_V2
            and node.replica.activation.status()[STOCK_MACHINE].migration_error
        ):
            self._invariants.coverage.hit("failed migration was corrected")
        self._install_release(node, number)
        if node.up:
            node.crash(power_cut=False)
            self._start_soon(node)

    def _start_soon(self, node: SimNode) -> None:
        self._world.after(self._rng.random() * 0.2, self._start, node, node.start_count)

    def _start(self, node: SimNode, start_count: int) -> None:
        if self._is_active and not node.up and node.start_count == start_count:
            node.start()

    def _on_incompatible(self, node: SimNode, error: MachineIncompatible) -> None:
        number = self._release[node]
        is_valid = self._is_stop_justified(node, number, int(_SLOT_PATTERN.findall(str(error))[0]))
        require(is_valid, 20, "{} stops with release {}: {}", node.voter, number, error)
        self._invariants.coverage.hit("node refused code that could not run the log")
        if self._world.tracing:
            self._world.trace(f"{node.voter} stops: {error}")
        self._install_release(node, RELEASE_V1_AND_V2)
        self._start_soon(node)

    def _is_stop_justified(self, node: SimNode, number: int, slot: Slot) -> bool:
        """Whether a release cannot run a slot, and the cluster could not have spared it that."""
        model, version = self.model, self.model.catch_up()
        if number >= RELEASE_V1_AND_V2:  # the last release needs a snapshot from after the switch
            return (
                number == RELEASE_V2_ONLY
                and node.facts.restoring_snapshot_slot < model.migration_slot
            )
        is_removed = node.voter not in self._invariants.timeline.latest.everyone
        may_be_outdated = is_removed or node in self._possibly_outdated_nodes
        if number == RELEASE_BAD_MIGRATION:
            return may_be_outdated and slot == model.migration_slot
        # A new cluster has no data, and does not wait for a member whose report is missing.
        first_slot, oldest = model.first_batch()
        first = self._origin_tracker.origin_of(first_slot)
        may_be_outdated |= (
            number < oldest and first is not None and node.voter not in first.reporting_peers
        )
        if (version == 2 and slot >= model.migration_slot) or 0 < model.machine_added_slot <= slot:
            return may_be_outdated
        origin = self._origin_tracker.origin_of(slot)
        if origin is not None and (origin.node, origin.release) == (node, number):
            return False  # a leader must disable a command that it lacks, before it proposes any
        if slot <= self._snapshot_slot_at_join.get(node, 0):
            return False  # it should have received a snapshot
        return slot in model.undecodable_slots.get(number, ()) and (
            may_be_outdated or number == RELEASE_DROPS_COMMAND
        )
