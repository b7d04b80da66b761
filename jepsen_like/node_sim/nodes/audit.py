"""The checks that read the disks of all nodes: disaster recovery, and the release of a node."""

from __future__ import annotations

from itertools import combinations

from jepsen_like.node_sim.nodes.context import PlannedRun
from jepsen_like.node_sim.nodes.hosts import Hosts
from jepsen_like.node_sim.nodes.workload import Workload
from paxos.core.config import Governing
from paxos.core.ids import NodeId
from paxos.operations.disaster_recovery import RecoveredState, RecoverySource, merge_sources
from paxos.operations.membership_plans import PlanRefused


class DiskAudit:
    """Reads the disks as they would be if all processes were killed now. It changes nothing."""

    def __init__(self, context: PlannedRun, hosts: Hosts, workload: Workload) -> None:
        self._context, self._hosts, self._workload = context, hosts, workload

    def check_recovery(self) -> None:
        """Run the logic of ``paxos recover`` on every set of survivors.

        If it says ``SAFE``, or that a quorum can continue, it must have every acknowledged write.
        """
        context, sources = self._context, [host.read_disk() for host in self._hosts.active]
        for count in range(1, len(sources) + 1):
            for survivors in combinations(sources, count):
                if (recovered := self._merge(*survivors)) is None:
                    continue
                is_safe = not recovered.may_lose_writes
                loss = self._find_lost_write(recovered)
                verdict = "SAFE" if is_safe else "MAY LOSE, and loses" if loss else "MAY LOSE"
                context.hits[f"recover: {verdict}"] += 1
                if len(recovered.configurations.live(recovered.decided_through)) > 1:
                    context.hits["recover inside a change"] += 1
                if loss and (is_safe or recovered.has_quorum):
                    nodes = [each.identity.node for each in survivors]
                    claim = "says SAFE" if is_safe else "finds a quorum"
                    context.violate("safe recovery", f"recover from {nodes} {claim}, but {loss}")

    def _find_lost_write(self, recovered: RecoveredState) -> str:
        for write in reversed(self._workload.acknowledgments):
            if write.slot > recovered.base_slot:
                value = recovered.values.get(write.slot)
                if value is None or write.prefix not in value.commands:
                    return f"lacks the acknowledged write {write.number} in slot {write.slot}"
        return ""

    def check_settled(self, version: int, released: NodeId | None = None) -> None:
        """Check a report that a configuration is settled, and perhaps that it releases a node.

        In it or a later one, a write quorum of full voters must have every earlier slot as decided.
        """
        sources = {host.id: host.read_disk() for host in self._hosts.active}
        known = self._merge(*sources.values())
        candidates = () if known is None else known.configurations.after(version - 1)
        if not any(self._is_settled(each, sources, released) for each in candidates):
            subject = "the operator" if released is None else f"node-{released}"
            text = f"{subject} is told too early that configuration {version} is settled"
            self._context.violate("safe removal", text)

    def _is_settled(
        self, governing: Governing, sources: dict[NodeId, RecoverySource], released: NodeId | None
    ) -> bool:
        first, configuration = governing
        damaged = {host.id for host in self._hosts.active if host.damage.is_damaged}
        confirmed = set()
        for voter in configuration.full_voters:
            if voter.node in damaged or voter.node not in sources:
                confirmed.add(voter)  # it may have had the slots when it was asked
            elif (own := self._merge(sources[voter.node])) and own.decided_through >= first - 1:
                confirmed.add(voter)
        return released not in configuration.nodes and configuration.quorums.is_phase2(confirmed)

    def _merge(self, *sources: RecoverySource) -> RecoveredState | None:
        try:
            return merge_sources(self._context.plan.cluster, sources)
        except PlanRefused:  # they have no state
            return None
