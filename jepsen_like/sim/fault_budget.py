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
    from jepsen_like.sim.node import SimNode


class FaultBudget:
    """Tracks which nodes have lost durable state.

    Args:
        nodes: All nodes. The caller may add and remove entries.
        at_stake: Returns the currently relevant membership configurations.
        beyond: Whether data loss may leave the cluster without a quorum.
    """

    def __init__(
        self,
        nodes: Sequence[SimNode],
        at_stake: Callable[[], Sequence[Configuration]],
        beyond: bool,
    ) -> None:
        self._nodes = nodes
        self._at_stake = at_stake
        self._beyond = beyond
        self._spent: dict[int, int] = {}  # each node's start count when it lost data

    @property
    def sound(self) -> list[SimNode]:
        """The nodes with no unrepaired data loss, in order."""
        return [node for node in self._nodes if self._is_sound(node)]

    def _is_sound(self, node: SimNode) -> bool:
        if node.lost or node.retired:
            return False
        if node.voter.node not in self._spent:
            return True
        return node.life > self._spent[node.voter.node] and node.up and node.repaired

    def holds(self, nodes: Collection[SimNode], more: Sequence[Configuration] = ()) -> bool:
        """Return whether ``nodes`` form quorums in every configuration still needed.

        The configurations in ``more`` are checked too.
        """
        voters = frozenset(node.voter for node in nodes)
        return all(
            each.quorums.is_phase1(voters) and each.quorums.is_phase2(voters & each.full_voters)
            for each in (*self._at_stake(), *more)
        )

    def bears(self, configuration: Configuration) -> bool:
        """Return whether the intact nodes would also form quorums in ``configuration``."""
        return self.holds(self.sound, [configuration])

    def spend(self, node: SimNode) -> bool:
        """Allow a node to lose durable state if the remaining nodes still form quorums.

        Returns:
            Whether the loss is allowed. If so, the node no longer counts as intact.
        """
        if not self._is_sound(node):
            return False
        rest = [other for other in self.sound if other is not node]
        if not self.holds(rest) and not self._beyond:
            return False
        self._spent[node.voter.node] = node.life
        return True
