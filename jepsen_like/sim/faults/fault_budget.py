"""The fault budget, which limits the voters that may lose durable state.

The budget keeps a run recoverable: the intact nodes form phase 1 and phase 2 quorums in every
configuration that may still be needed. Some plans exceed the budget deliberately, to test that
clients report an unknown outcome. A node counts as intact again once it is repaired.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING

from paxos.core.config import Configuration

if TYPE_CHECKING:
    from jepsen_like.sim.nodes.node import SimNode


def find_unconfirmed(nodes: Sequence[SimNode]) -> list[Configuration]:
    """Return the former configurations whose results no running voter knows to be confirmed.

    If such a configuration loses its majority, the cluster rightly waits for an operator.
    """
    replicas = [
        node.replica
        for node in nodes
        if node.up
        and node.replica.confirmation.is_enabled
        and node.voter in node.replica.agreement.configurations.latest.voters
    ]
    latest = max((each.agreement.configurations.latest.version for each in replicas), default=0)
    unconfirmed = (
        list(each.agreement.configurations.superseded(each.confirmation.votes.known_through))
        for each in replicas
        if each.agreement.configurations.latest.version == latest
    )
    return min(unconfirmed, key=len, default=[])


class FaultBudget:
    """Tracks which nodes have lost durable state.

    Args:
        nodes: All nodes. The caller may add and remove entries.
        needed_configurations: Returns the currently relevant membership configurations.
        allow_quorum_loss: Whether data loss may leave the cluster without a quorum.
    """

    def __init__(
        self,
        nodes: Sequence[SimNode],
        needed_configurations: Callable[[], Sequence[Configuration]],
        allow_quorum_loss: bool,
    ) -> None:
        self._nodes = nodes
        self._needed_configurations = needed_configurations
        self._allow_quorum_loss = allow_quorum_loss
        # Each node's start count when it lost data.
        self._start_count_at_data_loss: dict[int, int] = {}

    @property
    def intact_nodes(self) -> list[SimNode]:
        """The nodes with no unrepaired data loss, in order."""
        return [node for node in self._nodes if self._is_intact(node)]

    def _is_intact(self, node: SimNode) -> bool:
        if node.lost or node.retired:
            return False
        if node.voter.node not in self._start_count_at_data_loss:
            return True
        return (
            node.start_count > self._start_count_at_data_loss[node.voter.node]
            and node.up
            and node.is_repaired
        )

    def has_quorums(self, nodes: Collection[SimNode], extra: Sequence[Configuration] = ()) -> bool:
        """Return whether ``nodes`` form quorums in every configuration still needed.

        The configurations in ``extra`` are checked too.
        """
        voters = frozenset(node.voter for node in nodes)
        return all(
            each.quorums.is_phase1(voters) and each.quorums.is_phase2(voters & each.full_voters)
            for each in (*self._needed_configurations(), *extra)
        )

    def allows_configuration(self, configuration: Configuration) -> bool:
        """Return whether the intact nodes would also form quorums in ``configuration``."""
        return self.has_quorums(self.intact_nodes, [configuration])

    def try_reserve_data_loss(self, node: SimNode) -> bool:
        """Allow a node to lose durable state if the remaining nodes still form quorums.

        Returns:
            Whether the loss is allowed. If so, the node no longer counts as intact.
        """
        if not self._is_intact(node):
            return False
        rest = [other for other in self.intact_nodes if other is not node]
        if not self.has_quorums(rest) and not self._allow_quorum_loss:
            return False
        self._start_count_at_data_loss[node.voter.node] = node.start_count
        return True
