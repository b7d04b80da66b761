"""Targeted faults that produce rare states during leader failover.

For example, a leader's earlier messages are lost, its last ones are delivered, and then it crashes.
Or a candidate crashes after persisting its ballot, or a deposed leader keeps running. Untargeted
faults rarely reach these states.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.sim.faults.links import cut
from jepsen_like.sim.faults.targets import ActiveFault, FaultInjector, HealCallback
from jepsen_like.sim.net.partitions import links_between
from jepsen_like.sim.nodes.node import SimNode
from paxos.core.consensus.records import IssuedRecord, Record

PACKET_LOSS_RATE = 0.9
"""Loss rate for the messages of a node that is about to crash."""


def pause_leader(fault: ActiveFault) -> HealCallback | None:
    """Pause a leader long enough for a failover. Clients reach it again before its peers do."""
    context, rng = fault.context, fault.rng
    leaders = [node for node in context.leaders() if not node.paused]
    if not leaders or len(context.nodes) < 2:
        return None
    node = rng.choice(leaders)
    fault.set_targets(node)
    number, start_count = node.voter.node, node.start_count
    others = [other for other in context.ids if other != number]
    repair = cut(fault, links_between([number], others), rng.choice(("drop", "hold")))
    node.pause()
    fault.count_effect("pause")

    def wake() -> None:
        if node.start_count == start_count:
            node.resume()

    timeout = context.plan.timing.election_timeout_s
    pause_s = timeout * rng.uniform(1.5, 5.0)
    context.world.after(pause_s, wake)
    context.world.after(pause_s + 0.2 * timeout, repair)
    return None


def isolate_leader(fault: ActiveFault) -> HealCallback | None:
    """Hold all messages between a leader and its peers, and tell the peers it disconnected.

    The peers elect a new leader while clients still read from the old one. When the messages are
    released, both sides receive stale requests and responses.
    """
    context, rng = fault.context, fault.rng
    leaders = [node for node in context.leaders() if not node.paused]
    if not leaders or len(context.nodes) < 2:
        return None
    node = rng.choice(leaders)
    fault.set_targets(node)
    others = [other for other in context.nodes if other is not node]
    ids = [other.voter.node for other in others]
    inbound_links = [(other, node.voter.node) for other in ids]
    outbound_links = [(node.voter.node, other) for other in ids]
    heal_inbound = cut(fault, inbound_links, "hold")
    heal_outbound = cut(fault, outbound_links, "hold")
    for other in others:
        if other.up:
            other.peer_disconnected(node.voter)  # a half-open connection
    timeout = context.plan.timing.election_timeout_s
    delay_s = timeout * rng.uniform(0.2, 1.5)

    def reconnect() -> None:
        # A node sends ``Busy`` only to connected peers. Other runs do not depend on that, and keep
        # the harder case of messages from a peer that counts as disconnected.
        if context.plan.has_slow_work and node.up:
            for other in others:
                if other.up:
                    other.peer_connected(node.voter)
        heal_outbound()

    context.world.after(delay_s, heal_inbound)
    context.world.after(delay_s + timeout * rng.uniform(-0.2, 0.2), reconnect)
    return None


def crash_one_leader(fault: ActiveFault) -> HealCallback | None:
    """Briefly drop most of a leader's messages, deliver its next messages, then crash it.

    The next leader finds empty slots (holes) below the slots whose proposals were delivered.
    """
    leaders = fault.context.leaders()
    if not leaders:
        return None
    _crash_leader(fault, fault.rng.choice(leaders))
    return None


def crash_successive_leaders(fault: ActiveFault) -> HealCallback | None:
    """Apply ``crash_one_leader`` to two successive leaders.

    A slot that the first leader left incomplete can then get proposals at two ballots.
    """
    context, rng = fault.context, fault.rng
    leaders = context.leaders()
    if not leaders:
        return None
    first = rng.choice(leaders)
    _crash_leader(fault, first)
    timeout = context.plan.timing.election_timeout_s
    until = context.world.now + 6 * timeout

    def poll() -> None:
        if not context.active or context.world.now > until:
            return
        successors = [node for node in context.leaders() if node is not first]
        if successors:
            context.world.after(rng.random() * 0.3 * timeout, _crash_leader, fault, successors[0])
        else:
            context.world.after(0.05 * timeout, poll)

    poll()
    return None


def _crash_leader(fault: ActiveFault, node: SimNode) -> None:
    context, rng, plan = fault.context, fault.rng, fault.context.plan
    fault.set_targets(node)
    number, start_count = node.voter.node, node.start_count
    context.network.set_loss_rate(number, PACKET_LOSS_RATE)
    latency_min_s, jitter_mean_s = plan.latency_s
    latency_min_s += plan.link_spread_s / 2  # of an average link
    resend_interval_s = plan.timing.resend_interval_s  # both periods end before a retransmission
    loss_period_s = resend_interval_s * rng.uniform(0.1, 0.4)
    lossless_period_s = resend_interval_s * rng.uniform(0.1, 0.5) + latency_min_s + jitter_mean_s

    def crash_node() -> None:
        if context.active and node.start_count == start_count:
            undo = fault.stop([node], rng.random() < 0.5)
            context.world.after(plan.spell_s * (0.5 + rng.random()), undo)

    context.world.after(loss_period_s, context.network.set_loss_rate, number, 0.0)
    context.world.after(loss_period_s + lossless_period_s, crash_node)


def crash_candidate(fault: ActiveFault) -> HealCallback | None:
    """Target the next node that persists a new ballot, and crash it at its next write.

    Until the crash, most of the node's messages are dropped. The node must never issue that ballot
    again.
    """
    context, rng = fault.context, fault.rng

    def on_durable(node: SimNode, records: Sequence[Record]) -> None:
        if not context.active or not any(isinstance(record, IssuedRecord) for record in records):
            return
        remove_hooks()
        fault.set_targets(node)
        number, start_count = node.voter.node, node.start_count
        context.network.set_loss_rate(number, PACKET_LOSS_RATE)

        def crash_node() -> None:
            context.network.set_loss_rate(number, 0.0)
            if context.active and node.start_count == start_count:
                undo = fault.stop([node], rng.random() < 0.5)
                context.world.after(rng.random() * context.plan.spell_s, undo)

        node.on_write = crash_node
        context.world.after(
            context.plan.timing.resend_interval_s, context.network.set_loss_rate, number, 0.0
        )

    def remove_hooks() -> None:
        for node in context.nodes:
            if node.on_durable is on_durable:
                node.on_durable = None

    for node in context.nodes:
        node.on_durable = on_durable
    return remove_hooks


KINDS: dict[str, FaultInjector] = {
    "sleeping leader": pause_leader,
    "stale leader": isolate_leader,
    "dying leader": crash_one_leader,
    "dying leaders": crash_successive_leaders,
    "dying candidate": crash_candidate,
}
