"""Network faults: partitions, broken connections, slow links and unreachable nodes."""

from __future__ import annotations

from jepsen_like.sim.faults.targets import ActiveFault, FaultInjector, HealCallback
from jepsen_like.sim.net.network import Link, LinkCut
from jepsen_like.sim.net.partitions import SHAPES, all_links, links
from jepsen_like.sim.runs.plan import LINK_CUT_MODES


def partition(fault: ActiveFault) -> HealCallback | None:
    """Partition the nodes in a random shape."""
    if len(fault.context.nodes) < 2:
        return None
    shape, mode = fault.rng.choice(SHAPES), fault.rng.choice(LINK_CUT_MODES)
    chosen = _partition_links(fault, shape)
    fault.fault_record.target = f"{shape}, {mode}"
    return cut(fault, chosen, mode)


def inject_asymmetric_partition(fault: ActiveFault) -> HealCallback | None:
    """Cut some of one node's incoming or outgoing links (an asymmetric partition)."""
    if len(fault.context.nodes) < 2:
        return None
    target = fault.pick_target().voter.node
    is_inbound = fault.rng.random() < 0.5
    others = [n for n in fault.context.ids if n != target and fault.rng.random() < 0.7]
    links = [(n, target) if is_inbound else (target, n) for n in others]
    return cut(fault, links, fault.rng.choice(("drop", "hold")))


def isolate_follower(fault: ActiveFault) -> HealCallback | None:
    """Cut off a follower while the others continue, so that it must catch up afterward."""
    followers = [node for node in fault.context.nodes if not node.leading]
    if not followers:
        return None
    fault.set_targets(node := fault.rng.choice(followers))
    chosen = [link for link in all_links(fault.context.ids) if node.voter.node in link]
    return cut(fault, chosen, fault.rng.choice(("drop", "break")))


def cut(fault: ActiveFault, links: list[Link], mode: str) -> HealCallback:
    """Cut links, and return a function that restores them."""
    network, link_cut = fault.context.network, LinkCut(mode, fault.fault_record)
    network.cut(links, link_cut)
    return lambda: network.repair(links, link_cut)


def _partition_links(fault: ActiveFault, shape: str) -> list[Link]:
    ids, minority_size = fault.context.ids, 1
    fault.rng.shuffle(ids)
    if shape == "minority":
        minority_size = fault.rng.randint(1, max(1, (len(ids) - 1) // 2))
    elif shape == "leader":
        leader = fault.pick_target().voter.node
        ids = [leader, *(node for node in ids if node != leader)]
    return links(shape, ids, minority_size)


def disconnect(fault: ActiveFault) -> HealCallback | None:
    """Close about half of all connections. The nodes reconnect."""
    closed_count = 0
    for a, b in all_links(fault.context.ids):
        if a < b and fault.rng.random() < 0.5:
            closed_count += fault.context.network.break_connection(a, b)
    fault.count_effect("disconnect", closed_count)
    return None


def partition_client(fault: ActiveFault) -> HealCallback | None:
    """Make one node unreachable for one client, and possibly freeze or break its connection."""
    context, rng = fault.context, fault.rng
    if not context.drivers:
        return None
    client = rng.choice(context.drivers)
    node = rng.choice(context.nodes)
    endpoint = str(node.voter)
    fault.fault_record.target = f"c{client.number} {endpoint}"
    client.unreachable.add(endpoint)
    link = client.link
    cuts_any_link, should_freeze = rng.random() < 0.5, rng.random() < 0.5
    if link is not None and (link.node is node or cuts_any_link):
        if should_freeze:
            link.freeze(fault.fault_record)
        elif link.open:
            fault.count_effect("client cut")
            link.abort()

    def undo() -> None:
        client.unreachable.discard(endpoint)
        if link is not None:
            link.thaw()

    return undo


def throttle_links(fault: ActiveFault) -> HealCallback | None:
    """Limit the bandwidth of one node's links, or of about half of all links."""
    links = _random_links(fault)
    if not links:
        return None
    network = fault.context.network
    network.throttle(links, fault.rng.choice((300.0, 3_000.0, 30_000.0)), fault.fault_record)
    return lambda: network.throttle(links, 0.0, None)


def block_links(fault: ActiveFault) -> HealCallback | None:
    """Block one node's links, or about half of all links, so that send buffers fill."""
    links = _random_links(fault)
    return cut(fault, links, "clog") if links else None


def _random_links(fault: ActiveFault) -> list[Link]:
    links = all_links(fault.context.ids)
    if fault.rng.random() < 0.5:
        target = fault.pick_target().voter.node
        return [link for link in links if target in link]
    return [link for link in links if fault.rng.random() < 0.5]


KINDS: dict[str, FaultInjector] = {
    "partition": partition,
    "one way": inject_asymmetric_partition,
    "lagging follower": isolate_follower,
    "disconnect": disconnect,
    "client cut": partition_client,
    "slow link": throttle_links,
    "clogged link": block_links,
}
