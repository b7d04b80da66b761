"""A solver for the generalized assignment problem: tasks to nodes at minimum total cost.

The inputs are a cost matrix, the tasks' demands and the nodes' capacities. With equal demands this
is a minimum-cost flow problem, which is solved exactly. Otherwise it is NP-hard (it contains the
knapsack problem), so small instances are solved exactly and large ones heuristically.
``Assignment.exact`` reports whether the result is known to be optimal.

No node's capacity is exceeded, and assigning more tasks takes precedence over cost. The work is
limited by ``steps_max``, never by a clock, so the result is deterministic. Among assignments of
equal cost, an exact result is the lexicographically first.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from statemachines.placement import EQUAL_WEIGHTS, UNIT, Weights

EXACT_TASKS_MAX: Final = 12
"""With unequal demands and more tasks than this, the exact search is too slow and is skipped."""

STEPS_MAX: Final = 200_000
"""The default number of (task, node) pairs that a search may try."""


class UnitCosts(NamedTuple):
    """A node's compute time, transfer time and price per unit of task size, in micro-units."""

    compute: int
    transfer: int
    price: int


@dataclass(frozen=True, slots=True)
class Assignment:
    """An assignment of tasks to nodes.

    Attributes:
        choice: The node index for each task, or None if the task does not fit.
        total: The total cost of the assigned tasks.
        exact: Whether the result is optimal: no assignment places more tasks, or as many at a lower
            cost.
    """

    choice: tuple[int | None, ...]
    total: int
    exact: bool


def weighted_costs(
    sizes: Sequence[int], nodes: Sequence[UnitCosts], weights: Weights = EQUAL_WEIGHTS
) -> list[list[int]]:
    """Return the weighted cost of each task size on each node, in micro-units, rounded up."""
    unit_costs = [
        weights.time_weight * node.compute
        + weights.delay_weight * node.transfer
        + weights.price_weight * node.price
        for node in nodes
    ]
    return [[-(-size * cost // (UNIT * UNIT)) for cost in unit_costs] for size in sizes]


def assign(
    costs: Sequence[Sequence[int | None]],
    demands: Sequence[int],
    capacities: Sequence[int],
    steps_max: int = STEPS_MAX,
    start: Sequence[int | None] | None = None,
) -> Assignment:
    """Assign as many tasks as fit, at the minimum total cost.

    Args:
        costs: The non-negative cost of each task (row) on each node (column). None forbids the
            pair.
        demands: The demand of each task.
        capacities: The capacity of each node.
        steps_max: The maximum number of (task, node) pairs that the search may try.
        start: A feasible initial assignment. The result is at least as good.
    """
    if any(demand < 1 for demand in demands):
        raise ValueError("a task demands nothing")
    search = _AssignmentSolver(costs, demands, capacities, steps_max)
    if search.can_solve_as_flow():
        search.solve_flow()
        return search.result(exact=True)
    if start is None:
        search.place_by_regret()
    else:
        search.set_initial_assignment(start)
    search.run_local_search()
    exact = len(costs) <= EXACT_TASKS_MAX and search.branch_and_bound()
    return search.result(exact=exact)


class _AssignmentSolver:
    """One problem instance and the best solution found so far.

    Unassigned tasks go to an extra last node, which has unlimited capacity and costs more than any
    real total. Minimizing the total therefore minimizes the number of unassigned tasks first.
    """

    def __init__(
        self,
        costs: Sequence[Sequence[int | None]],
        demands: Sequence[int],
        capacities: Sequence[int],
        steps_max: int,
    ) -> None:
        allowed_costs = [[cost for cost in row if cost is not None] for row in costs]
        self._unassigned_cost = 1 + sum(max(row, default=0) for row in allowed_costs)
        forbidden_cost = self._unassigned_cost * (len(costs) + 1)
        self._costs = [
            [*(forbidden_cost if cost is None else cost for cost in row), self._unassigned_cost]
            for row in costs
        ]
        self._forbidden_cost = forbidden_cost
        self._demands = demands
        self._free_capacity = [*capacities, sum(demands)]
        self._steps_left = steps_max
        self._node_by_task = [len(capacities)] * len(costs)

    def result(self, *, exact: bool) -> Assignment:
        unassigned_index = len(self._free_capacity) - 1
        choice = tuple(None if node == unassigned_index else node for node in self._node_by_task)
        total = sum(
            row[node]
            for row, node in zip(self._costs, self._node_by_task, strict=True)
            if node != unassigned_index
        )
        return Assignment(choice, total, exact)

    def can_solve_as_flow(self) -> bool:
        """Return whether all demands are equal and the flow algorithm fits the step limit."""
        tasks, nodes = len(self._node_by_task), len(self._free_capacity)
        return len(set(self._demands)) <= 1 and tasks * (2 * nodes**2 + tasks) <= self._steps_left

    def solve_flow(self) -> None:
        """Solve as a minimum-cost flow, by successive shortest paths.

        Each new task may displace another task to a different node, and so on, until a node has
        free capacity. The cheapest such chain is a shortest path in the graph of nodes, where an
        arc's length is the cheapest move of a task between two nodes. After each step, the tasks
        placed so far have the minimum total cost.
        """
        count, nodes = len(self._node_by_task), len(self._free_capacity)
        # Append each choice to the cost as a low-order digit, to break ties lexicographically.
        rows = [
            [
                cost * nodes**count + node * nodes ** (count - 1 - task)
                for node, cost in enumerate(row)
            ]
            for task, row in enumerate(self._costs)
        ]
        tasks_by_node: list[list[int]] = [[] for _ in self._free_capacity]
        moves: list[list[tuple[int, int]]] = [[] for _ in self._free_capacity]
        for task in range(count):
            demand = self._demands[task]
            lengths, predecessors = _shortest_paths(rows[task], moves)
            _, node = min(
                (lengths[node], node)
                for node in range(nodes)
                if self._free_capacity[node] >= demand
            )
            self._free_capacity[node] -= demand
            changed_nodes = [node]
            while (previous := predecessors[node]) is not None:
                moved_task = moves[previous][node][1]
                tasks_by_node[previous].remove(moved_task)
                tasks_by_node[node].append(moved_task)
                node = previous
                changed_nodes.append(node)
            tasks_by_node[node].append(task)
            for node in changed_nodes:
                moves[node] = [
                    min(
                        (rows[other][target] - rows[other][node], other)
                        for other in tasks_by_node[node]
                    )
                    for target in range(nodes)
                ]
        for node, tasks in enumerate(tasks_by_node):
            for task in tasks:
                self._node_by_task[task] = node

    def set_initial_assignment(self, start: Sequence[int | None]) -> None:
        """Start from a known assignment."""
        for task, node in enumerate(start):
            if node is not None:
                self._node_by_task[task] = node
                self._free_capacity[node] -= self._demands[task]

    def place_by_regret(self) -> None:
        """Place tasks greedily, ordered by regret (second-best cost minus best cost)."""

        def regret(row: list[int]) -> int:
            first, second = sorted(row)[:2]
            return second - first

        rows = self._costs
        regrets = [regret(row) if len(row) > 1 else 0 for row in rows]
        # The sort is stable, so tasks with equal regret keep their order.
        for task in sorted(range(len(rows)), key=lambda task: -regrets[task]):
            row, demand = rows[task], self._demands[task]
            _, node = min(
                (cost, index)
                for index, cost in enumerate(row)
                if self._free_capacity[index] >= demand and cost < self._forbidden_cost
            )
            self._node_by_task[task] = node
            self._free_capacity[node] -= demand

    def run_local_search(self) -> None:
        """Local search: move one task or swap two, while the cost falls and steps remain."""
        tasks = range(len(self._node_by_task))
        improved = True
        while improved and self._steps_left > 0:
            improved = False
            for task in tasks:
                if self._steps_left <= 0:
                    break
                self._steps_left -= len(self._free_capacity) + len(tasks) - task
                improved = self._try_move(task) or self._try_swap(task) or improved

    def _try_move(self, task: int) -> bool:
        row, demand, source = self._costs[task], self._demands[task], self._node_by_task[task]
        cost, target = min(
            (cost, node)
            for node, cost in enumerate(row)
            if node == source or (self._free_capacity[node] >= demand and cost < row[source])
        )
        if cost >= row[source]:
            return False
        self._free_capacity[source] += demand
        self._free_capacity[target] -= demand
        self._node_by_task[task] = target
        return True

    def _try_swap(self, task: int) -> bool:
        row, demand = self._costs[task], self._demands[task]
        for other in range(task + 1, len(self._node_by_task)):
            source, target = self._node_by_task[task], self._node_by_task[other]
            other_row = self._costs[other]
            if row[target] + other_row[source] >= row[source] + other_row[target]:
                continue
            # The net demand moved from ``source`` to ``target``.
            delta = demand - self._demands[other]
            if -self._free_capacity[source] <= delta <= self._free_capacity[target]:
                self._free_capacity[source] += delta
                self._free_capacity[target] -= delta
                self._node_by_task[task], self._node_by_task[other] = target, source
                return True
        return False

    def branch_and_bound(self) -> bool:
        """Find the lexicographically first optimum. Return False if the steps run out first.

        This is a depth-first branch and bound over the nodes in order. A branch is pruned if its
        lower bound exceeds the best known cost. Once this search has itself found a solution at
        that cost, branches whose lower bound equals the cost are pruned too.
        """
        rows, demands = self._costs, self._demands
        count = len(rows)
        lower_bounds = [0] * (count + 1)
        for task in reversed(range(count)):
            lower_bounds[task] = lower_bounds[task + 1] + min(rows[task])
        best = 1 + sum(row[node] for row, node in zip(rows, self._node_by_task, strict=True))
        self._free_capacity = _total_capacity(self._free_capacity, self._node_by_task, demands)
        path: list[int] = []
        path_costs = [0]
        node = 0
        while True:
            task = len(path)
            if task == count:
                best = path_costs[-1]
                self._node_by_task = path.copy()
            elif node < len(self._free_capacity):
                self._steps_left -= 1
                cost = path_costs[-1] + rows[task][node]
                if (
                    self._free_capacity[node] >= demands[task]
                    and cost + lower_bounds[task + 1] < best
                ):
                    if self._steps_left <= 0:
                        return False
                    path.append(node)
                    path_costs.append(cost)
                    self._free_capacity[node] -= demands[task]
                    node = 0
                else:
                    node += 1
                continue
            if not path:
                return True
            node = path.pop()
            path_costs.pop()
            self._free_capacity[node] += demands[len(path)]
            node += 1


def _total_capacity(
    capacity: list[int], choice: Sequence[int], demands: Sequence[int]
) -> list[int]:
    capacity = capacity.copy()
    for node, demand in zip(choice, demands, strict=True):
        capacity[node] += demand
    return capacity


def _shortest_paths(
    start: list[int], moves: list[list[tuple[int, int]]]
) -> tuple[list[int], list[int | None]]:
    """Return the shortest path length to each node, and its predecessor (Bellman-Ford)."""
    lengths = start.copy()
    predecessors: list[int | None] = [None] * len(start)
    frontier = list(range(len(start)))
    while frontier:
        next_frontier = []
        for node in frontier:
            length = lengths[node]
            for target, (cost, _) in enumerate(moves[node]):
                if length + cost < lengths[target]:
                    lengths[target] = length + cost
                    predecessors[target] = node
                    next_frontier.append(target)
        frontier = next_frontier
    return lengths, predecessors
