"""Network faults: partitions, broken connections, slow links and unreachable nodes."""

from __future__ import annotations

from jepsen_like.sim.faults.targets import Begin, Strike, Undo
from jepsen_like.sim.network import Cut, Link
from jepsen_like.sim.partitions import SHAPES, every_link, links
from jepsen_like.sim.plan import CUT_MODES


def partition(strike: Strike) -> Undo | None:
    """Partition the nodes in a random shape."""
    if len(strike.site.nodes) < 2:
        return None
    shape, mode = strike.rng.choice(SHAPES), strike.rng.choice(CUT_MODES)
    chosen = _links_of(strike, shape)
    strike.episode.target = f"{shape}, {mode}"
    return cut(strike, chosen, mode)


def one_way(strike: Strike) -> Undo | None:
    """Cut some of one node's incoming or outgoing links (an asymmetric partition)."""
    if len(strike.site.nodes) < 2:
        return None
    one = strike.leader_or_any().voter.node
    inward = strike.rng.random() < 0.5
    others = [n for n in strike.site.ids if n != one and strike.rng.random() < 0.7]
    links = [(n, one) if inward else (one, n) for n in others]
    return cut(strike, links, strike.rng.choice(("drop", "hold")))


def cut(strike: Strike, links: list[Link], mode: str) -> Undo:
    """Cut links, and return a function that restores them."""
    network, made = strike.site.network, Cut(mode, strike.episode)
    network.cut(links, made)
    return lambda: network.repair(links, made)


def _links_of(strike: Strike, shape: str) -> list[Link]:
    ids, minority = strike.site.ids, 1
    strike.rng.shuffle(ids)
    if shape == "minority":
        minority = strike.rng.randint(1, max(1, (len(ids) - 1) // 2))
    elif shape == "leader":
        leader = strike.leader_or_any().voter.node
        ids = [leader, *(node for node in ids if node != leader)]
    return links(shape, ids, minority)


def disconnect(strike: Strike) -> Undo | None:
    """Close about half of all connections. The nodes reconnect."""
    broken = 0
    for a, b in every_link(strike.site.ids):
        if a < b and strike.rng.random() < 0.5:
            broken += strike.site.network.break_pair(a, b)
    strike.effect("disconnect", broken)
    return None


def client_cut(strike: Strike) -> Undo | None:
    """Make one node unreachable for one client, and possibly freeze or break its connection."""
    site, rng = strike.site, strike.rng
    if not site.callers:
        return None
    client = rng.choice(site.callers)
    node = rng.choice(site.nodes)
    endpoint = str(node.voter)
    strike.episode.target = f"c{client.number} {endpoint}"
    client.unreachable.add(endpoint)
    link = client.link
    also, freezes = rng.random() < 0.5, rng.random() < 0.5
    if link is not None and (link.node is node or also):
        if freezes:
            link.freeze(strike.episode)
        elif link.open:
            strike.effect("client cut")
            link.break_off()

    def undo() -> None:
        client.unreachable.discard(endpoint)
        if link is not None:
            link.thaw()

    return undo


def slow_link(strike: Strike) -> Undo | None:
    """Limit the bandwidth of one node's links, or of about half of all links."""
    links = _some_links(strike)
    if not links:
        return None
    network = strike.site.network
    network.slow(links, strike.rng.choice((300.0, 3_000.0, 30_000.0)), strike.episode)
    return lambda: network.slow(links, 0.0, None)


def clogged_link(strike: Strike) -> Undo | None:
    """Block one node's links, or about half of all links, so that send buffers fill."""
    links = _some_links(strike)
    return cut(strike, links, "clog") if links else None


def _some_links(strike: Strike) -> list[Link]:
    links = every_link(strike.site.ids)
    if strike.rng.random() < 0.5:
        one = strike.leader_or_any().voter.node
        return [link for link in links if one in link]
    return [link for link in links if strike.rng.random() < 0.5]


KINDS: dict[str, Begin] = {
    "partition": partition,
    "one way": one_way,
    "disconnect": disconnect,
    "client cut": client_cut,
    "slow link": slow_link,
    "clogged link": clogged_link,
}
