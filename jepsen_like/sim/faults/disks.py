"""Disk faults: failed and slow fsyncs, full disks, bit rot, and wiped or rolled-back data."""

from __future__ import annotations

from jepsen_like.sim.faults.links import cut
from jepsen_like.sim.faults.targets import Begin, Strike, Undo
from jepsen_like.sim.invariants import require
from jepsen_like.sim.log_disk import LogDisk
from jepsen_like.sim.node import SimNode
from paxos.core.messages import NO_LOG_END

TOGETHER_SHARE = 0.5
"""Probability that bit rot coincides with a cluster-wide power failure."""

COPY_TIMEOUTS = 12
"""Maximum time between copying a data directory and restoring the copy, in election timeouts."""

UNHEARD_TIMEOUTS = 0.5
"""Maximum time, in election timeouts, for which votes to the leader are dropped.

Votes are dropped just before bit rot that is combined with a cluster-wide power failure.
"""


def failed_sync(strike: Strike) -> Undo | None:
    """Make an upcoming fsync fail on one node."""
    node = strike.leader_or_any()

    def failed() -> None:
        strike.effect("failed sync")

    node.sync_fails = failed

    def undo() -> None:
        if node.sync_fails is failed:
            node.spare_sync()
        strike.site.restart(node, node.life)

    return undo


def slow_sync(strike: Strike) -> Undo | None:
    """Slow down one node's fsyncs."""
    node = strike.leader_or_any()
    slowness = strike.rng.choice((10.0, 100.0))
    if node.slow != 1.0:
        return None
    node.slow = slowness
    strike.effect("slow sync")

    def undo() -> None:
        node.slow = 1.0

    return undo


def disk_full(strike: Strike) -> Undo | None:
    """Fill one node's disk."""
    node = strike.leader_or_any()
    if node.fills is not None:
        return None
    node.fill_disk(lambda: strike.effect("disk full"))
    return node.clear_disk


def bit_rot(strike: Strike) -> Undo | None:
    """Flip bits on one node's disk, within the fault budget, and restart the node."""
    if strike.rng.random() < TOGETHER_SHARE:
        return _rot_in_a_power_cut(strike)
    node = strike.rng.choice(strike.site.nodes)
    disk = node.disk
    if not isinstance(disk, LogDisk) or not strike.site.fault_budget.spend(node):
        return None
    strike.aim(node)
    if node.up:
        strike.stop([node], power_cut=strike.rng.random() < 0.5)
    _rot(strike, node, disk)
    return lambda: strike.start_soon([node])


def _rot(strike: Strike, node: SimNode, disk: LogDisk) -> None:
    strike.effect("bit rot", disk.rot(strike.rng))
    node.facts.peer_logs.clear()  # bit rot may have destroyed its records of peer log positions


def _rot_in_a_power_cut(strike: Strike) -> Undo | None:
    """Briefly drop votes to the leader, then cut power to all nodes and corrupt one disk.

    Without the votes, the latest slots stay undecided, so the next leader must recover them. It
    must succeed even though the corrupted node may have lost the values that it accepted in those
    slots.
    """
    site, rng = strike.site, strike.rng
    leader = strike.leader_or_any().voter.node
    unheard = cut(strike, [(other, leader) for other in site.ids if other != leader], "drop")
    node = rng.choice(site.nodes)
    strike.aim(node)

    def act() -> None:
        if not site.active:
            return
        unheard()
        disk = node.disk
        if not isinstance(disk, LogDisk) or not site.fault_budget.spend(node):
            return
        struck = [other for other in site.nodes if other.up]
        strike.stop(struck, power_cut=True)
        _rot(strike, node, disk)
        strike.start_soon(struck)

    site.world.after(rng.random() * UNHEARD_TIMEOUTS * site.plan.timing.election_timeout_s, act)

    def undo() -> None:
        unheard()
        strike.start_soon([node])

    return undo


def wiped_disk(strike: Strike) -> Undo | None:
    """Recreate one node's data directory under the same node ID, within the fault budget."""
    node = strike.rng.choice(strike.site.nodes)
    if not strike.site.fault_budget.spend(node):
        return None
    strike.aim(node)
    if node.up:
        strike.stop([node], power_cut=strike.rng.random() < 0.5)
    node.wipe(strike.rng.getrandbits(60))
    strike.effect("wiped disk")
    return lambda: strike.start_soon([node])


def older_copy(strike: Strike) -> Undo | None:
    """Copy a node's data directory now, and roll the node back to the copy later.

    The rollback happens only if a running peer has seen the node's log reach a position beyond the
    copy. Otherwise the rollback would be undetectable (``docs/guarantees.md``). The node is given
    that position at startup, and must stop before it sends anything.
    """
    site = strike.site
    node = strike.rng.choice(site.nodes)
    strike.aim(node)
    if not node.up or node.lost:
        return None
    voter, copy = node.voter, node.disk.copy()
    held = node.disk.log_end.batch + 1  # the copy may contain the in-flight write

    def put_back() -> None:
        if not site.active or node.voter != voter or node.retired or node.lost:
            return
        peers = [peer for peer in site.nodes if peer.up and peer is not node]
        told = max((peer.replica.peer_logs.of(voter) for peer in peers), default=NO_LOG_END)
        if told.batch <= held or not site.fault_budget.spend(node):
            return
        strike.stop([node], power_cut=False)
        copy.tell(told)
        node.disk = copy
        strike.effect("older copy")
        node.start()
        text = "{} runs on a rolled-back data directory, although a peer reported log position {}"
        require(not node.up, 2, text, voter, told)

    timeouts = COPY_TIMEOUTS * strike.rng.random()
    site.world.after(timeouts * site.plan.timing.election_timeout_s, put_back)
    return None


def second_process(strike: Strike) -> Undo | None:
    """Check that a second process cannot open a running node's data directory."""
    node = strike.rng.choice(strike.site.nodes)
    strike.aim(node)
    if not node.up or not isinstance(node.disk, LogDisk):
        return None
    require(node.disk.refuses_second(), 14, "{}: two processes share a directory", node.voter)
    strike.effect("second process")
    return None


KINDS: dict[str, Begin] = {
    "failed sync": failed_sync,
    "slow sync": slow_sync,
    "disk full": disk_full,
    "bit rot": bit_rot,
    "wiped disk": wiped_disk,
    "second process": second_process,
    "older copy": older_copy,
}
