"""Splitting of a divisible load across nodes, at minimum price or energy.

Both problems are solved in integers, from each node's registered capacity, price and energy curve.
Tasks that are already placed are ignored.

Shares are whole micro-units between 0 and the node's capacity, and they sum to the load. The split
is optimal unless ``Split.exact`` is false. Ties favor the lexicographically first nodes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from statemachines.placement import UNIT, Node, decimal

STEPS_MAX: Final = 2_000
"""The number of partial solutions that ``split_by_energy`` tries before it stops searching.

It then returns the best split so far. The limit is always enough to find the optimum for ten
distinct nodes. Identical nodes count as one.
"""


class LoadTooLarge(ValueError):
    """The load exceeds the total capacity of the nodes."""


@dataclass(frozen=True, slots=True)
class Split:
    """A load split across nodes.

    Attributes:
        shares: Each node's share by ID, in micro-units. The shares sum to the load.
        total: The price or energy per second, in micro-units, rounded up.
        exact: Whether the split is optimal. False if the search reached its step limit.
    """

    shares: dict[str, int]
    total: int
    exact: bool = True


def split_by_cost(load: int, nodes: Iterable[Node]) -> Split:
    """Split a load at the minimum price. The result is the optimum of the linear program.

    Args:
        load: The load, in micro-units of capacity.
        nodes: The available nodes, each with its ``capacity`` and ``price`` per unit.

    Raises:
        LoadTooLarge: The load exceeds the total capacity.
    """
    sorted_nodes = _validate_and_sort(load, nodes)
    shares = {node.id: 0 for node in sorted_nodes}
    remaining = load
    for node in sorted(sorted_nodes, key=lambda node: (node.price, node.id)):
        shares[node.id] = min(remaining, node.capacity)
        remaining -= shares[node.id]
    total_price = sum(node.price * shares[node.id] for node in sorted_nodes)
    return Split(shares, -(-total_price // UNIT))


def split_by_energy(
    load: int, nodes: Iterable[Node], *, idle_is_free: bool = False, steps_max: int = STEPS_MAX
) -> Split:
    """Split a load at the minimum total energy.

    A node at load l uses square·l² + slope·l + idle.

    Args:
        load: The load, in micro-units of capacity.
        nodes: The available nodes, each with its ``capacity`` and energy ``curve``.
        idle_is_free: Whether a node without a share is switched off and uses no energy. Otherwise
            every node uses at least its idle energy.
        steps_max: The work limit of the search for nodes to switch off. It applies only with
            ``idle_is_free``.

    Raises:
        LoadTooLarge: The load exceeds the total capacity.
    """
    sorted_nodes = _validate_and_sort(load, nodes)
    if idle_is_free:
        return _EnergySplitSolver(load, sorted_nodes, steps_max).run()
    shares = _allocate_load(load, [_MarginalCost.from_node(node) for node in sorted_nodes])
    assert shares is not None
    return _make_split(sorted_nodes, shares, idle_is_free=False)


def _validate_and_sort(load: int, nodes: Iterable[Node]) -> list[Node]:
    sorted_nodes = sorted(nodes, key=lambda node: node.id)
    if any(first.id == other.id for first, other in pairwise(sorted_nodes)):
        raise ValueError("a node is listed twice")
    if load < 0:
        raise ValueError(f"the load {decimal(load)} is negative")
    capacity = sum(node.capacity for node in sorted_nodes)
    if load > capacity:
        raise LoadTooLarge(
            f"the load {decimal(load)} is above the capacity of all nodes, {decimal(capacity)}"
        )
    return sorted_nodes


# Energies below are exact, in units of 1e-18: a micro-unit coefficient times a squared micro-unit
# load.


def _node_energy(node: Node, share: int) -> int:
    quadratic_coeff, slope, idle = node.curve
    return (quadratic_coeff * share + slope * UNIT) * share + idle * UNIT * UNIT


def _make_split(
    nodes: Sequence[Node], shares: Sequence[int], *, idle_is_free: bool, exact: bool = True
) -> Split:
    energy = _total_energy(nodes, shares, idle_is_free=idle_is_free)
    share_by_node_id = {node.id: share for node, share in zip(nodes, shares, strict=True)}
    return Split(share_by_node_id, -(-energy // (UNIT * UNIT)), exact)


def _total_energy(nodes: Sequence[Node], shares: Sequence[int], *, idle_is_free: bool) -> int:
    return sum(
        _node_energy(node, share)
        for node, share in zip(nodes, shares, strict=True)
        if share or not idle_is_free
    )


@dataclass(frozen=True, slots=True)
class _MarginalCost:
    """A node's marginal cost: the k-th micro-unit of load costs square·(2k - 1) + base."""

    quadratic_coeff: int
    base: int
    capacity: int

    @classmethod
    def from_node(cls, node: Node) -> _MarginalCost:
        return cls(node.curve.square, node.curve.slope * UNIT, node.capacity)

    def count(self, level: int) -> int:
        """Return how many micro-units cost at most ``level``."""
        if level < self.base + self.quadratic_coeff:
            return 0
        if self.quadratic_coeff == 0:
            return self.capacity
        return min(self.capacity, ((level - self.base) // self.quadratic_coeff + 1) // 2)

    @property
    def max_cost(self) -> int:
        """The marginal cost at full capacity."""
        return self.quadratic_coeff * (2 * self.capacity - 1) + self.base


def _allocate_load(load: int, marginal_costs: Sequence[_MarginalCost]) -> list[int] | None:
    """Allocate the load to the cheapest micro-units. Return None if it exceeds the capacity.

    This is water-filling. It is optimal in whole micro-units because marginal costs never decrease
    on a node.
    """
    if sum(marginal_cost.capacity for marginal_cost in marginal_costs) < load:
        return None
    # Bisect for the lowest marginal cost at which the load fits.
    low, high = -1, max((marginal_cost.max_cost for marginal_cost in marginal_costs), default=0)
    while high - low > 1:
        middle = (low + high) // 2
        if sum(marginal_cost.count(middle) for marginal_cost in marginal_costs) >= load:
            high = middle
        else:
            low = middle
    # Take every cheaper unit, then units at exactly that cost from the first nodes.
    shares = [marginal_cost.count(high - 1) for marginal_cost in marginal_costs]
    remaining = load - sum(shares)
    for index, marginal_cost in enumerate(marginal_costs):
        extra = min(remaining, marginal_cost.count(high) - shares[index])
        shares[index] += extra
        remaining -= extra
    return shares


class _EnergySplitSolver:
    """A branch-and-bound search for the nodes to switch on. Identical nodes are used in order.

    The lower bound spreads each undecided node's idle energy evenly over its capacity, which never
    overestimates what the node would use.
    """

    def __init__(self, load: int, nodes: Sequence[Node], steps_max: int) -> None:
        self._load = load
        # Sort identical nodes together, so that the search only decides how many of them to use.
        self._nodes = sorted(nodes, key=lambda node: (node.curve, node.capacity, node.id))
        self._marginal_costs = [_MarginalCost.from_node(node) for node in self._nodes]
        self._relaxed_costs = [
            _MarginalCost(
                marginal_cost.quadratic_coeff,
                marginal_cost.base + node.curve.idle * UNIT * UNIT // node.capacity,
                marginal_cost.capacity,
            )
            for node, marginal_cost in zip(self._nodes, self._marginal_costs, strict=True)
        ]
        self._steps_left = steps_max
        self._best_solution: tuple[int, list[int]] | None = None
        self._is_optimal = True

    def run(self) -> Split:
        # Depth first with an explicit stack, because the node count may exceed the recursion limit.
        stack: list[tuple[bool, ...]] = [()]
        while stack:
            power_states = stack.pop()
            bound = self._lower_bound(power_states)
            if bound is None or len(power_states) == len(self._nodes):
                continue
            if self._steps_left == 0:
                self._is_optimal = False
                break
            self._steps_left -= 1
            index = len(power_states)
            stack.append((*power_states, False))
            if not (index and self._equals_previous_node(index) and not power_states[-1]):
                stack.append((*power_states, True))
        assert self._best_solution is not None
        shares = {
            node.id: share for node, share in zip(self._nodes, self._best_solution[1], strict=True)
        }
        share_by_node_id = sorted(self._nodes, key=lambda node: node.id)
        return _make_split(
            share_by_node_id,
            [shares[node.id] for node in share_by_node_id],
            idle_is_free=True,
            exact=self._is_optimal,
        )

    def _equals_previous_node(self, index: int) -> bool:
        first, other = self._nodes[index - 1], self._nodes[index]
        return (first.curve, first.capacity) == (other.curve, other.capacity)

    def _lower_bound(self, power_states: tuple[bool, ...]) -> int | None:
        """Return the lower bound of a partial solution, or None if it cannot beat the best.

        If the shares computed for the bound use the least energy so far, they become the best
        solution.
        """
        marginal_costs = [
            *(
                marginal_cost
                for marginal_cost, active in zip(self._marginal_costs, power_states, strict=False)
                if active
            ),
            *self._relaxed_costs[len(power_states) :],
        ]
        allocation = _allocate_load(self._load, marginal_costs)
        if allocation is None:
            return None
        active = iter(allocation)
        shares = [next(active) if is_on else 0 for is_on in power_states] + list(active)
        energy = _total_energy(self._nodes, shares, idle_is_free=True)
        if self._best_solution is None or energy < self._best_solution[0]:
            self._best_solution = energy, shares
        bound = 0
        for index, (node, share) in enumerate(zip(self._nodes, shares, strict=True)):
            if index < len(power_states):
                bound += _node_energy(node, share) if power_states[index] else 0
            else:
                marginal_cost = self._relaxed_costs[index]
                bound += (marginal_cost.quadratic_coeff * share + marginal_cost.base) * share
        return bound if bound < self._best_solution[0] else None
