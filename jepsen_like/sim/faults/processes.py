"""Process faults: crashes (possibly during a write), power failures and pauses."""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.sim.faults.targets import ActiveFault, FaultInjector, HealCallback
from jepsen_like.sim.nodes.node import SimNode


def kill(fault: ActiveFault) -> HealCallback | None:
    """Kill one node."""
    return _crash(fault, [fault.pick_target()], power_cut=False)


def power_cut(fault: ActiveFault) -> HealCallback | None:
    """Cut the power to a random set of nodes: at least one, and at most half of them."""
    nodes = fault.context.nodes
    count = fault.rng.randint(1, max(1, len(nodes) // 2))
    return _crash(fault, fault.rng.sample(nodes, count), power_cut=True)


def kill_all(fault: ActiveFault) -> HealCallback | None:
    """Kill all nodes, or cut the power to all."""
    return _crash(fault, fault.context.nodes, power_cut=fault.rng.random() < 0.5)


def _crash(fault: ActiveFault, nodes: Sequence[SimNode], power_cut: bool) -> HealCallback | None:
    """Crash nodes immediately, or during the next write of one of them."""
    victims = [node for node in nodes if node.up]
    fault.set_targets(*victims)
    crashes_immediately = fault.rng.random() < 0.4
    if not victims:
        return None
    if crashes_immediately:
        return fault.stop(victims, power_cut)
    trigger_node = fault.rng.choice(victims)

    def crash_nodes() -> None:
        if fault.context.active:
            fault.stop(victims, power_cut)

    def undo() -> None:
        if trigger_node.on_write is crash_nodes:
            trigger_node.on_write = None
        fault.schedule_restart(victims)

    trigger_node.on_write = crash_nodes
    return undo


def pause(fault: ActiveFault) -> HealCallback | None:
    """Pause one node's process, or suspend its whole machine."""
    node = fault.pick_target()
    if not node.up or node.paused:
        return None
    start_count, started_at = node.start_count, fault.context.world.now
    is_suspend = fault.rng.random() < 0.3
    node.pause()
    fault.count_effect("pause")

    def undo() -> None:
        if node.start_count == start_count:
            if is_suspend:
                node.clock.record_suspend(fault.context.world.now - started_at)
            node.resume()

    return undo


KINDS: dict[str, FaultInjector] = {
    "kill": kill,
    "power cut": power_cut,
    "kill all": kill_all,
    "pause": pause,
}
