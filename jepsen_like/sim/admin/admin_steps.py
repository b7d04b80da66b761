"""Administrative tasks: membership changes, leadership transfers and snapshots.

Each task is a generator (see ``administrator.Task``) that yields requests one at a time and may
start or wipe machines between them. Each task has a separate random stream.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace

from jepsen_like.sim.admin import membership_plans as changes
from jepsen_like.sim.admin.administrator import Administrator, AdminTask
from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.pacer import TIMEOUT_S
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.runs.plan import SPARE_NODES
from paxos.core.config import FEATURE, FEATURE_MIN, Configuration, Member, Part
from paxos.core.messages import TakeSnapshot, TransferLeader
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command

AdminTaskFactory = Callable[[Administrator, random.Random], AdminTask]


def add_member(admin: Administrator, rng: random.Random) -> AdminTask:
    """Add a new node, usually as a learner that is promoted later."""
    node = admin.start_new_node(rng)
    if node is None:
        return
    new, role = node.voter, rng.choice((Part.LEARNER, Part.LEARNER, Part.VOTER))
    done = yield lambda latest: changes.with_members(latest, [Member(*new, role)], rng)
    if done and role is Part.LEARNER and rng.random() < 0.8:
        yield lambda latest: changes.with_roles(latest, {new.node: Part.VOTER}, rng)


def add_witness(admin: Administrator, rng: random.Random) -> AdminTask:
    """Add a witness (a voter without state machines), and sometimes remove it again."""
    node = admin.start_new_node(rng, witness=True)
    if node is None:
        return
    new = node.voter
    done = yield lambda latest: changes.with_members(latest, [Member(*new, Part.WITNESS)], rng)
    if done and rng.random() < 0.4:
        done = yield lambda latest: changes.without_members(latest, {new.node}, rng)
        if done:
            admin.wipe(node)


def remove_member(admin: Administrator, rng: random.Random) -> AdminTask:
    """Remove a member, with or without demoting it first, and usually wipe its machine."""
    node = _pick_victim(admin, rng)
    if node is None:
        return
    yield from _remove_members(admin, rng, [node])


def _remove_members(admin: Administrator, rng: random.Random, nodes: list[SimNode]) -> AdminTask:
    ids = {node.voter.node for node in nodes}
    if rng.random() < 0.5:
        roles = dict.fromkeys(sorted(ids), Part.LEARNER)
        done = yield lambda latest: changes.with_roles(latest, roles, rng)
        if not done:
            return
    done = yield lambda latest: changes.without_members(latest, ids, rng)
    if done:
        for node in nodes:
            if rng.random() < 0.8:
                admin.wipe(node)


def replace_member(admin: Administrator, rng: random.Random) -> AdminTask:
    """Replace one member (preferably a failed one) or all voters with new nodes."""
    victim = _pick_victim(admin, rng)
    if victim is None:
        return
    old = [victim]
    if rng.random() < 0.25:
        old = [node for node in admin.cluster.nodes if _is_member(admin, node)]
    created = [admin.start_new_node(rng) for _ in old]
    new = [node for node in created if node is not None]
    if len(new) < len(old):
        return
    learners = [Member(*node.voter, Part.LEARNER) for node in new]
    done = yield lambda latest: changes.with_members(latest, learners, rng)
    if not done:
        return
    removed = {node.voter.node for node in old}
    roles = {node.voter.node: Part.VOTER for node in new}
    if rng.random() < 0.5:
        roles |= dict.fromkeys(sorted(removed), Part.LEARNER)
        done = yield lambda latest: changes.with_roles(latest, roles, rng)
        if done:
            done = yield lambda latest: changes.without_members(latest, removed, rng)
    else:
        done = yield lambda latest: _swap_members(latest, removed, roles, rng)
    if done:
        for node in old:
            admin.wipe(node)


def _swap_members(
    latest: Configuration, removed: set[int], roles: dict[int, Part], rng: random.Random
) -> Configuration | None:
    members = [
        member._replace(part=roles.get(member.node, member.part))
        for member in latest.members
        if member.node not in removed
    ]
    if not any(member.part for member in members):
        return None
    return changes.next_configuration(latest, members, rng)


def reassign_voters(
    admin: Administrator, rng: random.Random, on_request: Callable[[Configuration], None]
) -> AdminTask:
    """Promote all learners and demote some voters in one change. Add learners first if necessary.

    ``on_request`` is called with the configuration that the change is about to replace.
    """
    cluster = admin.cluster
    members = cluster.invariants.timeline.latest.members
    missing = cluster.world.plan.nodes + SPARE_NODES - len(members)
    if new := [node for _ in range(missing) if (node := admin.start_new_node(rng))]:
        learners = [Member(*node.voter, Part.LEARNER) for node in new]
        yield lambda latest: changes.with_members(latest, learners, rng)

    def reassign(latest: Configuration) -> Configuration | None:
        roles = {each.node: Part.VOTER for each in latest.members if each.part is Part.LEARNER}
        leaders = [node.voter for node in cluster.nodes if node.leading and rng.random() < 0.9]
        voters = [voter.node for voter in sorted(latest.full_voters) if voter not in leaders]
        count = rng.choice((0, 1, 2, 2, len(voters))) if roles else SPARE_NODES
        roles |= dict.fromkeys(rng.sample(voters, min(count, len(voters))), Part.LEARNER)
        on_request(latest)
        return changes.with_roles(latest, roles, rng)

    yield reassign


def change_quorums(_admin: Administrator, rng: random.Random) -> AdminTask:
    """Change the quorum system or a member's priority, keeping the same voters."""
    yield lambda latest: changes.with_quorums(latest, rng)


def transfer_leader(admin: Administrator, rng: random.Random) -> AdminTask:
    """Transfer leadership to a given node, or to one that the leader selects."""
    nodes = [node.voter.node for node in admin.cluster.nodes]
    yield TransferLeader(0, rng.choice((0, *nodes)))


def take_snapshot(_admin: Administrator, _rng: random.Random) -> AdminTask:
    """Request an immediate snapshot from some node."""
    yield TakeSnapshot(0)


def schedule_upgrade(admin: Administrator, rng: random.Random) -> None:
    """Keep trying to raise the feature level to the highest, once the nodes serve at theirs."""
    world, timeline = admin.cluster.world, admin.cluster.invariants.timeline

    def raise_feature_level(latest: Configuration) -> Configuration:
        return replace(latest, version=latest.version + 1, feature=FEATURE)

    def upgrade() -> AdminTask:
        if FEATURE_MIN <= timeline.latest.feature < FEATURE:
            yield raise_feature_level

    def attempt() -> None:
        admin.enqueue(upgrade, lambda: None)
        schedule_upgrade(admin, rng)

    if timeline.latest.feature < FEATURE:
        world.after(4 * rng.random() * world.plan.timing.election_timeout_s, attempt)


def confirm_only_in_deployments(driver: ClientDriver) -> None:
    """Change the policy as ``paxos policy --confirm deployments`` does."""
    command = policy_command(remove=[ALWAYS_CONFIRM])
    driver.submit(POLICY_MACHINE, [command], TIMEOUT_S, [lambda _: None])
    driver.flush()


def _is_member(admin: Administrator, node: SimNode) -> bool:
    member = admin.cluster.invariants.timeline.latest.member(node.voter.node)
    return member is not None and bool(member.part)


def _pick_victim(admin: Administrator, rng: random.Random) -> SimNode | None:
    """Choose a voter, preferring nodes that are lost or down, then the leader."""
    nodes = [node for node in admin.cluster.nodes if _is_member(admin, node)]
    if not nodes:
        return None
    failed_nodes = [node for node in nodes if node.lost] or [node for node in nodes if not node.up]
    leaders = [node for node in nodes if node.leading]
    sample = rng.random()
    if failed_nodes and sample < 0.5:
        return rng.choice(failed_nodes)
    return rng.choice(leaders if leaders and sample < 0.8 else nodes)


ADMIN_TASKS: dict[str, tuple[AdminTaskFactory, str]] = {
    "add member": (add_member, "member added"),
    "remove member": (remove_member, "member removed"),
    "replace member": (replace_member, "member replaced"),
    "add witness": (add_witness, "witness added"),
    "change quorums": (change_quorums, "quorums changed"),
    "transfer leader": (transfer_leader, "leader transferred"),
    "take snapshot": (take_snapshot, "snapshot taken"),
}
"""The generator and the effect counter of each task. The keys match ``plan.CHURN``."""
