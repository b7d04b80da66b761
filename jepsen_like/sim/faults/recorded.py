"""Faults replayed from a real incident, with fixed targets and no randomness."""

from __future__ import annotations

from jepsen_like.sim.faults.links import cut
from jepsen_like.sim.faults.targets import ActiveFault, FaultInjector, HealCallback
from jepsen_like.sim.net.partitions import all_links
from jepsen_like.sim.nodes.node import SimNode

RECORDED_CRASH_KIND = "recorded end"
RECORDED_PAUSE_KIND = "recorded pause"
RECORDED_PARTITION_KIND = "recorded cut"


def _resolve_targets(fault: ActiveFault) -> list[SimNode]:
    ids = fault.fault_record.interval.nodes
    found = [node for node in fault.context.nodes if node.voter.node in ids]
    fault.set_targets(*found)
    return found


def crash(fault: ActiveFault) -> HealCallback | None:
    """Crash the target nodes, and restart them when the fault ends."""
    victims = [node for node in _resolve_targets(fault) if node.up]
    for node in victims:
        node.crash(False)
        fault.count_effect("kill")

    def undo() -> None:
        for node in victims:
            fault.context.restart(node, node.start_count)

    return undo


def pause(fault: ActiveFault) -> HealCallback | None:
    """Pause the target nodes."""
    victims = [
        (node, node.start_count) for node in _resolve_targets(fault) if node.up and not node.paused
    ]
    for node, _ in victims:
        node.pause()
        fault.count_effect("pause")

    def undo() -> None:
        for node, start_count in victims:
            if node.start_count == start_count:
                node.resume()

    return undo


def partition(fault: ActiveFault) -> HealCallback | None:
    """Drop all messages between the two target nodes."""
    return cut(fault, all_links([node.voter.node for node in _resolve_targets(fault)]), "drop")


KINDS: dict[str, FaultInjector] = {
    RECORDED_CRASH_KIND: crash,
    RECORDED_PAUSE_KIND: pause,
    RECORDED_PARTITION_KIND: partition,
}
