"""Fault injection for the steps of a scenario, on a simulated cluster.

``FaultInjector`` crashes and pauses nodes, partitions the network and shifts clocks. It describes
each fault for the failure report. Only faults that had an effect count toward coverage.
"""

from __future__ import annotations

from collections import Counter

from jepsen_like.harness.scenario import (
    LEADER,
    ClockJump,
    Cut,
    Kill,
    Mend,
    Pause,
    PowerCut,
    Restart,
    Resume,
    Shape,
)
from jepsen_like.report.facts import Band
from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.net import network
from jepsen_like.sim.net.partitions import links, links_between
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.runs.schedule import FaultInterval, FaultRecord

Link = tuple[int, int]
"""A directed link: (sender, receiver)."""
FaultStep = Restart | Kill | PowerCut | Cut | Mend | Pause | Resume | ClockJump

_PARTITION_SHAPE_LABELS: dict[Shape, str] = {
    "isolate": "{0} is cut off from the others",
    "mute": "{0} can receive but not send",
    "deaf": "{0} can send but not receive",
    "halves": "the nodes up to {0} are cut off from those above",
    "bridge": "the nodes below {0} and those above reach only {0}, not each other",
    "ring": "each node reaches only its two neighbors",
}
_PARTITION_MODE_LABELS = {
    "drop": "messages are lost",
    "hold": "messages are held until the partition heals",
    "break": "connections are closed",
}


class FaultInjector:
    """Injects faults into one cluster.

    Args:
        cluster: The simulated cluster.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.injected_counts: Counter[str] = Counter()
        self.bands: list[Band] = []
        self._cluster = cluster
        self._partitions: list[tuple[list[Link], network.LinkCut]] = []
        # Start time by (fault type, node).
        self._fault_start_times: dict[tuple[str, int], float] = {}

    def leader(self) -> SimNode | None:
        """Return the leader. If several nodes claim to lead, the highest ballot wins."""
        leaders = [node for node in self._cluster.nodes if node.leading]
        return max(leaders, key=lambda node: node.replica.proposer.ballot, default=None)

    def node(self, number: int) -> SimNode:
        """Resolve a step's node number, which may be ``LEADER``."""
        if number == LEADER:
            return self.leader() or self._cluster.nodes[0]
        return self._cluster.nodes[number - 1]

    def inject(self, step: FaultStep) -> str:
        """Inject the fault of a step, and return its description."""
        match step:
            case Restart():
                return self.restart(self.node(step.node))
            case Kill():
                return self._kill(self.node(step.node))
            case PowerCut():
                return self._inject_power_loss()
            case Cut():
                return self._inject_partition(step)
            case Mend():
                return self._heal_partitions()
            case Pause():
                return self._pause(self.node(step.node))
            case Resume():
                return self._resume(self.node(step.node))
            case ClockJump():
                return self._jump_clock(self.node(step.node), step.seconds)

    def heal(self) -> None:
        """End all faults: start and resume all nodes, heal partitions, and stop message faults."""
        self._heal_partitions()
        self._cluster.network.heal([node.voter.node for node in self._cluster.nodes])
        for node in self._cluster.nodes:
            if node.paused:
                self._resume(node)
            if not node.up:
                self._start_node(node)

    # --- nodes ---

    def restart(self, node: SimNode) -> str:
        """Kill a node if it is running, start it, and return a description."""
        was_up = node.up
        if was_up:
            self._crash("restart", node, power_cut=False)
        self._start_node(node)
        return f"{node.voter} is killed and restarts" if was_up else f"{node.voter} starts"

    def _kill(self, node: SimNode) -> str:
        if not node.up:
            return f"{node.voter} is killed, but it was already down"
        suffix = " (the leader)" if node.leading else ""
        self._crash("kill", node, power_cut=False)
        self._fault_start_times["kill", node.voter.node] = self._cluster.world.now
        return f"{node.voter}{suffix} is killed"

    def _inject_power_loss(self) -> str:
        up = [node for node in self._cluster.nodes if node.up]
        for node in up:
            self._crash("power cut", node, power_cut=True)
        for node in up:
            self._start_node(node)
        subject = "all nodes lose power and" if len(up) > 1 else "the power fails; all nodes"
        return f"{subject} restart"

    def _crash(self, kind: str, node: SimNode, *, power_cut: bool) -> None:
        self._end_fault("pause", node)
        node.crash(power_cut=power_cut)
        self.injected_counts[kind] += 1

    def _start_node(self, node: SimNode) -> None:
        self._end_fault("kill", node)
        node.start()

    def _pause(self, node: SimNode) -> str:
        if not node.up or node.paused:
            return f"{node.voter} is paused, but it was already {'paused' if node.up else 'down'}"
        node.pause()
        self.injected_counts["pause"] += 1
        self._fault_start_times["pause", node.voter.node] = self._cluster.world.now
        return f"{node.voter}{' (the leader)' if node.leading else ''} is paused"

    def _resume(self, node: SimNode) -> str:
        if not node.paused:
            return f"{node.voter} is resumed, but it was not paused"
        self._end_fault("pause", node)
        node.resume()
        return f"{node.voter} resumes"

    def _end_fault(self, kind: str, node: SimNode) -> None:
        started_at = self._fault_start_times.pop((kind, node.voter.node), None)
        if started_at is not None:
            self.bands.append(Band(kind, str(node.voter), started_at, self._cluster.world.now, 1))

    def _jump_clock(self, node: SimNode, seconds: int) -> str:
        error_us = node.clock.wall_error_us + seconds * 1_000_000
        node.clock.set_wall_clock_error(error_us, self._cluster.world.now)
        self.injected_counts["clock jump"] += 1
        return f"{node.voter}'s clock jumps by {seconds} s"

    # --- links ---

    def _inject_partition(self, step: Cut) -> str:
        node = self.node(step.node)
        cut_links = partition_links(step.shape, node.voter.node, len(self._cluster.nodes))
        if not cut_links:
            return "the partition cuts no links in this cluster"
        now = self._cluster.world.now
        record = FaultRecord(
            FaultInterval(len(self._partitions) + 1, now, "partition", 0.0, 0), now
        )
        cut = network.LinkCut(step.mode, record)
        self._cluster.network.cut(cut_links, cut)
        self._partitions.append((cut_links, cut))
        return (
            f"{_PARTITION_SHAPE_LABELS[step.shape].format(node.voter)}:"
            f" {_PARTITION_MODE_LABELS[step.mode]}"
        )

    def _heal_partitions(self) -> str:
        partitions, self._partitions = self._partitions, []
        for cut_links, cut in partitions:
            self._cluster.network.repair(cut_links, cut)
            self.injected_counts["partition"] += cut.fault_record.effects > 0
            start, stop = cut.fault_record.start_s, self._cluster.world.now
            target = " ".join(f"n{sender}->n{to}" for sender, to in cut_links)
            self.bands.append(Band("partition", target, start, stop, cut.fault_record.effects))
        return "all partitions heal" if partitions else "there is no partition to heal"


def partition_links(shape: Shape, node: int, nodes: int) -> list[Link]:
    """Return the links that a partition cuts in a cluster of nodes 1 to ``nodes``."""
    all_nodes = range(1, nodes + 1)
    if shape == "halves":
        cut = links_between(all_nodes[:node], all_nodes[node:])
    elif shape == "bridge":
        cut = links_between(all_nodes[: node - 1], all_nodes[node:])
    elif shape == "ring":
        cut = links(shape, all_nodes)
    else:
        others = [each for each in all_nodes if each != node]
        cut = links("leader" if shape == "isolate" else shape, [node, *others])
    return sorted(cut)
