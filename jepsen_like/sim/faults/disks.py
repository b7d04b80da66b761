"""Disk faults: failed and slow fsyncs, full disks, damaged files, and wiped or rolled-back data."""

from __future__ import annotations

from jepsen_like.sim.faults.links import cut
from jepsen_like.sim.faults.targets import ActiveFault, FaultInjector, HealCallback
from jepsen_like.sim.invariants import require
from jepsen_like.sim.nodes.log_damage import DAMAGE_KINDS, DamageKind
from jepsen_like.sim.nodes.log_disk import LogDisk
from jepsen_like.sim.nodes.node import SimNode
from paxos.core.messages import NO_LOG_END

POWER_LOSS_PROBABILITY = 0.5
"""Probability that bit rot coincides with a cluster-wide power failure."""

UNDECIDED_VOTE_PROBABILITY = 0.7
"""Probability that such bit rot destroys an undecided vote, which a random place rarely holds."""

SECOND_START_PROBABILITY = 0.6
"""Probability that a damaged node is killed in its first life, before its peers can repair it."""

LOST_VOTES_PROBABILITY = 0.7
"""Probability that the leader gets no votes just before the disks of a quorum fill up."""

ROLLBACK_DELAY_FACTOR = 12
"""Maximum time between copying a data directory and restoring the copy, in election timeouts."""

VOTE_DROP_DURATION_FACTOR = 0.5
"""Maximum time, in election timeouts, for which votes to the leader are dropped.

Votes are dropped just before bit rot that is combined with a cluster-wide power failure.
"""


def inject_fsync_failure(fault: ActiveFault) -> HealCallback | None:
    """Make an upcoming fsync fail on one node."""
    node = fault.pick_target()

    def on_failure() -> None:
        fault.count_effect("failed sync")

    node.on_sync_failure = on_failure

    def undo() -> None:
        if node.on_sync_failure is on_failure:
            node.cancel_sync_failure()
        fault.context.restart(node, node.start_count)

    return undo


def inject_slow_fsync(fault: ActiveFault) -> HealCallback | None:
    """Slow down one node's fsyncs."""
    node = fault.pick_target()
    slowdown = fault.rng.choice((10.0, 100.0))
    if node.sync_slowdown != 1.0:
        return None
    node.sync_slowdown = slowdown
    fault.count_effect("slow sync")

    def undo() -> None:
        node.sync_slowdown = 1.0

    return undo


def inject_disk_full(fault: ActiveFault) -> HealCallback | None:
    """Fill one node's disk."""
    node = fault.pick_target()
    if node.on_disk_full is not None:
        return None
    node.fill_disk(lambda: fault.count_effect("disk full"))
    return node.free_disk_space


def fill_quorum_disks(fault: ActiveFault) -> HealCallback | None:
    """Fill a disk in every quorum, while some of the leader's Accepts and votes are lost.

    The leader then only confirms reads, with a slot in flight that a follower may have applied. One
    full disk rarely leads there, because the other nodes continue without it.
    """
    context, rng = fault.context, fault.rng
    if not (leaders := context.leaders()):
        return None
    leader = rng.choice(leaders).voter.node
    followers = [node for node in context.nodes if node.voter.node != leader]
    spared = rng.randrange(max(1, context.plan.phase2 - 1))
    victims = rng.sample(followers, len(followers))[spared:]
    fault.set_targets(*victims)
    filled: list[SimNode] = []

    def fill() -> None:
        for node in victims:
            if context.active and node.on_disk_full is None:
                node.fill_disk(lambda: fault.count_effect("disk full"))
                filled.append(node)

    def undo() -> None:
        for node in filled:
            node.free_disk_space()

    timeout = context.plan.timing.election_timeout_s
    delay_s = min(fault.fault_record.interval.length_s, timeout) * rng.uniform(0.1, 0.4)
    context.world.after(delay_s, fill)
    if rng.random() < LOST_VOTES_PROBABILITY:
        for node in followers:
            votes, accepts = (node.voter.node, leader), (leader, node.voter.node)
            restore_link = cut(fault, [rng.choice((votes, votes, accepts))], "drop")
            context.world.after(delay_s + timeout * rng.uniform(0.0, 0.3), restore_link)
    return undo


def corrupt_disk(fault: ActiveFault) -> HealCallback | None:
    """Damage one node's files, within the fault budget, and restart the node."""
    if fault.rng.random() < POWER_LOSS_PROBABILITY:
        return _corrupt_during_power_cut(fault)
    node = fault.rng.choice(fault.context.nodes)
    disk = node.disk
    if not isinstance(disk, LogDisk) or not fault.context.fault_budget.try_reserve_data_loss(node):
        return None
    fault.set_targets(node)
    kind = fault.rng.choice(DAMAGE_KINDS) if node.up else "bit rot"
    if node.up:
        fault.stop([node], power_cut=kind == "bit rot" and fault.rng.random() < 0.5)
    _damage(fault, node, disk, kind)
    return lambda: fault.schedule_restart([node])


def _damage(
    fault: ActiveFault, node: SimNode, disk: LogDisk, kind: DamageKind, target: bytes = b""
) -> None:
    fault.count_effect(kind, disk.damage.apply(kind, fault.rng, target))
    # The damage may have destroyed its records of peer log positions.
    node.facts.peer_log_positions.clear()
    if fault.rng.random() < SECOND_START_PROBABILITY:
        node.start()
        if node.up:
            fault.count_effect("second damaged start")
            node.crash(power_cut=False)


def _corrupt_during_power_cut(fault: ActiveFault) -> HealCallback | None:
    """Briefly drop votes to the leader, then cut power to all nodes and corrupt one disk.

    Without the votes, the latest slots stay undecided, so the next leader must recover them. It
    must succeed even though the corrupted node may have lost the values that it accepted in those
    slots.
    """
    context, rng = fault.context, fault.rng
    leader = fault.pick_target().voter.node
    restore_links = cut(
        fault, [(other, leader) for other in context.ids if other != leader], "drop"
    )
    node = rng.choice(context.nodes)
    fault.set_targets(node)

    def crash_and_corrupt() -> None:
        if not context.active:
            return
        restore_links()
        disk = node.disk
        if not isinstance(disk, LogDisk) or not context.fault_budget.try_reserve_data_loss(node):
            return
        victims = [other for other in context.nodes if other.up]
        fault.stop(victims, power_cut=True)
        hits_vote = rng.random() < UNDECIDED_VOTE_PROBABILITY
        _damage(fault, node, disk, "bit rot", _first_undecided_commands(node) if hits_vote else b"")
        fault.schedule_restart(victims)

    context.world.after(
        rng.random() * VOTE_DROP_DURATION_FACTOR * context.plan.timing.election_timeout_s,
        crash_and_corrupt,
    )

    def undo() -> None:
        restore_links()
        fault.schedule_restart([node])

    return undo


def _first_undecided_commands(node: SimNode) -> bytes:
    """Return the commands of a node's oldest undecided vote, or nothing if it has none."""
    facts = node.facts
    commands = (facts.accepted[slot][1].commands for slot in sorted(facts.undecided_slots))
    return next(filter(None, commands), b"")


def wipe_disk(fault: ActiveFault) -> HealCallback | None:
    """Recreate one node's data directory under the same node ID, within the fault budget."""
    node = fault.rng.choice(fault.context.nodes)
    if not fault.context.fault_budget.try_reserve_data_loss(node):
        return None
    fault.set_targets(node)
    if node.up:
        fault.stop([node], power_cut=fault.rng.random() < 0.5)
    node.wipe(fault.rng.getrandbits(60))
    fault.count_effect("wiped disk")
    return lambda: fault.schedule_restart([node])


def roll_back_disk(fault: ActiveFault) -> HealCallback | None:
    """Copy a node's data directory now, and roll the node back to the copy later.

    The rollback happens only if a running peer has seen the node's log reach a position beyond the
    copy. Otherwise the rollback would be undetectable (``docs/start/guarantees.md``). The node is
    given that position at startup, and must stop before it sends anything.
    """
    context = fault.context
    node = fault.rng.choice(context.nodes)
    fault.set_targets(node)
    if not node.up or node.lost:
        return None
    voter, copy = node.voter, node.disk.copy()
    last_batch = node.disk.log_end.batch + 1  # the copy may contain the in-flight write

    def restore_copy() -> None:
        if not context.active or node.voter != voter or node.retired or node.lost:
            return
        peers = [peer for peer in context.nodes if peer.up and peer is not node]
        reported_position = max(
            (peer.replica.peer_logs.position(voter) for peer in peers), default=NO_LOG_END
        )
        if reported_position.batch <= last_batch or not context.fault_budget.try_reserve_data_loss(
            node
        ):
            return
        fault.stop([node], power_cut=False)
        copy.record_peer_position(reported_position)
        node.disk = copy
        fault.count_effect("older copy")
        node.start()
        text = "{} runs on a rolled-back data directory, although a peer reported log position {}"
        require(not node.up, 2, text, voter, reported_position)

    delay_factor = ROLLBACK_DELAY_FACTOR * fault.rng.random()
    context.world.after(delay_factor * context.plan.timing.election_timeout_s, restore_copy)
    return None


def start_duplicate_process(fault: ActiveFault) -> HealCallback | None:
    """Check that a second process cannot open a running node's data directory."""
    node = fault.rng.choice(fault.context.nodes)
    fault.set_targets(node)
    if not node.up or not isinstance(node.disk, LogDisk):
        return None
    require(
        node.disk.rejects_second_process(), 14, "{}: two processes share a directory", node.voter
    )
    fault.count_effect("second process")
    return None


KINDS: dict[str, FaultInjector] = {
    "failed sync": inject_fsync_failure,
    "slow sync": inject_slow_fsync,
    "disk full": inject_disk_full,
    "full quorum": fill_quorum_disks,
    "bit rot": corrupt_disk,
    "wiped disk": wipe_disk,
    "second process": start_duplicate_process,
    "older copy": roll_back_disk,
}
