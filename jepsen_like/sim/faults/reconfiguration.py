"""Partitions that begin inside a membership change.

A change lasts a few round trips, so a partition at a random time almost never falls inside one.
This fault requests a change of the voters, and splits the network at one of the writes that carry
it out. The links between followers return first. Each side's leader can then catch up through other
nodes, and count their responses, before it hears of its rival.

Some partitions stop only one type of message. The change can then complete while, for example, a
barrier round waits for the old voters.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from jepsen_like.sim.admin.admin_steps import reassign_voters
from jepsen_like.sim.faults.links import cut
from jepsen_like.sim.faults.targets import ActiveFault, FaultInjector, HealCallback
from jepsen_like.sim.net.partitions import links_between
from jepsen_like.sim.nodes.node import SimNode
from paxos.core.config import Configuration
from paxos.core.consensus.records import AcceptedRecord, Record
from paxos.core.messages import Computed, Heartbeat, HeartbeatAnswer, Settled

LATER_WRITES = (0, 0, 0, 1, 3, 8)
"""The choices for how many writes pass between the first vote for the change and the split."""

SELECTIVE_PROBABILITY = 0.5
"""Fraction of the partitions that stop only one of ``SELECTIVE_TYPES``."""

SELECTIVE_TYPES = (Heartbeat, Heartbeat, HeartbeatAnswer, HeartbeatAnswer, Computed, Settled)
"""Messages that a change can be decided without."""

POLL_FACTOR = 0.02
"""The interval between checks for a rival leader, in election timeouts."""


def split_membership_change(fault: ActiveFault) -> HealCallback | None:
    """Request a change of the voters, and partition the network while it is in progress."""
    admin = fault.context.administrator
    if admin is not None:
        task = partial(reassign_voters, admin, fault.rng, _Split(fault).arm)
        if admin.enqueue(task, lambda: None):
            fault.fault_record.target = "the administrator"
    return None


class _Split:
    """One partition, from the request for the change until its last link is restored."""

    def __init__(self, fault: ActiveFault) -> None:
        self._fault, self._context, self._rng = fault, fault.context, fault.rng
        self._world = fault.context.world
        self._timeout_s = fault.context.plan.timing.election_timeout_s
        self._writes_left = self._rng.choice(LATER_WRITES)
        self._has_vote = False
        self._repairs: dict[tuple[SimNode, SimNode], HealCallback] = {}
        self._client_repairs: list[HealCallback] = []

    def arm(self, old: Configuration) -> None:
        """Begin a selective partition, or wait for the votes on the successor of ``old``."""
        if self._rng.random() < SELECTIVE_PROBABILITY:
            self._split_selectively(old)
            return
        for node in self._context.nodes:
            node.on_durable = partial(self._on_durable, old)

    def _on_durable(self, old: Configuration, node: SimNode, records: Sequence[Record]) -> None:
        self._has_vote |= not node.leading and any(
            isinstance(each, AcceptedRecord) and each.value.change is not None for each in records
        )
        self._writes_left -= self._has_vote
        if self._writes_left < 0:
            for each in self._context.nodes:
                each.on_durable = None
            self._world.after(0.0, self._split, old)

    def _choose_sides(self, old: Configuration) -> tuple[list[SimNode], list[SimNode]]:
        """Return a leader's side, and a far side that is usually a minimal quorum of ``old``.

        That leaves the most nodes to form a quorum of the next configuration with the leader.
        """
        context, rng = self._context, self._rng
        if not context.active or not (leaders := context.leaders()):
            return [], []
        leader = rng.choice(leaders)
        near, far_voters = [leader], set(old.voters) - {leader.voter}
        for node in rng.sample(context.nodes, len(context.nodes)):
            rest = far_voters - {node.voter}
            is_spare = rest == far_voters or (
                old.quorums.is_phase1(rest) and old.quorums.is_phase2(rest)
            )
            if node is not leader and is_spare and rng.random() < 0.95:
                near.append(node)
                far_voters = rest
        self._fault.set_targets(*near)
        self._fault.count_effect("split change")
        return near, [node for node in context.nodes if node not in near]

    def _split_selectively(self, old: Configuration) -> None:
        near, far = ([node.voter.node for node in side] for side in self._choose_sides(old))
        lose = partial(self._context.network.set_lost_types, links_between(near, far))
        lose((self._rng.choice(SELECTIVE_TYPES),))
        self._world.after(self._timeout_s * self._rng.uniform(0.5, 1.5), lose, ())

    def _split(self, old: Configuration) -> None:
        rng, (near, far) = self._rng, self._choose_sides(old)
        if not near:
            return
        # The far side replaces a leader whose connections break before that leader steps down.
        leader_mode = rng.choice(("break", "break", "break", "break", "drop", "hold"))
        for a in near:
            for b in far:
                links = links_between([a.voter.node], [b.voter.node])
                mode = leader_mode if a.leading else "drop"
                self._repairs[a, b] = cut(self._fault, links, mode)
        if rng.random() < 0.8:
            self._cut_clients(near)
        self._await_rival(far, self._world.now + self._timeout_s * rng.uniform(0.5, 2.0))
        self._world.after(self._timeout_s * rng.uniform(2.0, 3.0), self._restore_all)

    def _cut_clients(self, near: Sequence[SimNode]) -> None:
        """Put the clients on the far side. Their writes would keep the old leader's log apart."""
        endpoints = {str(node.voter) for node in near}
        keeps_readers = self._rng.random() < 0.5
        for driver in self._context.drivers:
            if driver.is_pinned and keeps_readers:
                continue
            driver.unreachable |= endpoints
            self._client_repairs.append(partial(driver.unreachable.difference_update, endpoints))
            if driver.link is not None and driver.link.open and driver.link.node in near:
                driver.link.abort()

    def _await_rival(self, far: Sequence[SimNode], deadline: float) -> None:
        if self._world.now < deadline and not any(node.leading for node in far):
            self._world.after(POLL_FACTOR * self._timeout_s, self._await_rival, far, deadline)
        else:
            self._world.after(self._rng.uniform(0, 0.2) * self._timeout_s, self._restore_followers)

    def _restore_followers(self) -> None:
        for a, b in list(self._repairs):
            if not (a.leading or b.leading) and self._rng.random() < 0.8:
                self._repairs.pop((a, b))()
        self._restore_clients()

    def _restore_clients(self) -> None:
        while self._client_repairs:
            self._client_repairs.pop()()

    def _restore_all(self) -> None:
        while self._repairs:
            self._repairs.popitem()[1]()
        self._restore_clients()


KINDS: dict[str, FaultInjector] = {"split change": split_membership_change}
