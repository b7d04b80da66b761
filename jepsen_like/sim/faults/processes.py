"""Process faults: crashes (possibly during a write), power failures and pauses."""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.sim.faults.targets import Begin, Strike, Undo
from jepsen_like.sim.node import SimNode


def kill(strike: Strike) -> Undo | None:
    """Kill one node."""
    return _down(strike, [strike.leader_or_any()], power_cut=False)


def power_cut(strike: Strike) -> Undo | None:
    """Cut the power to a random set of nodes: at least one, and at most half of them."""
    nodes = strike.site.nodes
    count = strike.rng.randint(1, max(1, len(nodes) // 2))
    return _down(strike, strike.rng.sample(nodes, count), power_cut=True)


def kill_all(strike: Strike) -> Undo | None:
    """Kill all nodes, or cut the power to all."""
    return _down(strike, strike.site.nodes, power_cut=strike.rng.random() < 0.5)


def _down(strike: Strike, nodes: Sequence[SimNode], power_cut: bool) -> Undo | None:
    """Crash nodes immediately, or during the next write of one of them."""
    struck = [node for node in nodes if node.up]
    strike.aim(*struck)
    at_once = strike.rng.random() < 0.4
    if not struck:
        return None
    if at_once:
        return strike.stop(struck, power_cut)
    trigger = strike.rng.choice(struck)

    def act() -> None:
        if strike.site.active:
            strike.stop(struck, power_cut)

    def undo() -> None:
        if trigger.at_write is act:
            trigger.at_write = None
        strike.start_soon(struck)

    trigger.at_write = act
    return undo


def pause(strike: Strike) -> Undo | None:
    """Pause one node's process, or suspend its whole machine."""
    node = strike.leader_or_any()
    if not node.up or node.paused:
        return None
    life, began = node.life, strike.site.world.now
    sleeps = strike.rng.random() < 0.3
    node.pause()
    strike.effect("pause")

    def undo() -> None:
        if node.life == life:
            if sleeps:
                node.clock.sleep(strike.site.world.now - began)
            node.resume()

    return undo


KINDS: dict[str, Begin] = {
    "kill": kill,
    "power cut": power_cut,
    "kill all": kill_all,
    "pause": pause,
}
