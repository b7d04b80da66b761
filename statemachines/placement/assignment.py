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
    per_unit = [
        weights.time_weight * node.compute
        + weights.delay_weight * node.transfer
        + weights.price_weight * node.price
        for node in nodes
    ]
    return [[-(-size * cost // (UNIT * UNIT)) for cost in per_unit] for size in sizes]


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
    search = _Search(costs, demands, capacities, steps_max)
    if search.is_flow():
        search.flow()
        return search.answer(exact=True)
    if start is None:
        search.place_by_regret()
    else:
        search.place_as(start)
    search.improve()
    exact = len(costs) <= EXACT_TASKS_MAX and search.prove()
    return search.answer(exact=exact)


class _Search:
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
        known = [[cost for cost in row if cost is not None] for row in costs]
        self._outside = 1 + sum(max(row, default=0) for row in known)
        never = self._outside * (len(costs) + 1)
        self._costs = [
            [*(never if cost is None else cost for cost in row), self._outside] for row in costs
        ]
        self._never = never
        self._demands = demands
        self._room = [*capacities, sum(demands)]
        self._steps = steps_max
        self._choice = [len(capacities)] * len(costs)

    def answer(self, *, exact: bool) -> Assignment:
        outside = len(self._room) - 1
        choice = tuple(None if at == outside else at for at in self._choice)
        total = sum(
            row[at] for row, at in zip(self._costs, self._choice, strict=True) if at != outside
        )
        return Assignment(choice, total, exact)

    def is_flow(self) -> bool:
        """Return whether all demands are equal and the flow algorithm fits the step limit."""
        tasks, nodes = len(self._choice), len(self._room)
        return len(set(self._demands)) <= 1 and tasks * (2 * nodes**2 + tasks) <= self._steps

    def flow(self) -> None:
        """Solve as a minimum-cost flow, by successive shortest paths.

        Each new task may displace another task to a different node, and so on, until a node has
        free capacity. The cheapest such chain is a shortest path in the graph of nodes, where an
        arc's length is the cheapest move of a task between two nodes. After each step, the tasks
        placed so far have the minimum total cost.
        """
        count, nodes = len(self._choice), len(self._room)
        # Append each choice to the cost as a low-order digit, to break ties lexicographically.
        rows = [
            [cost * nodes**count + at * nodes ** (count - 1 - task) for at, cost in enumerate(row)]
            for task, row in enumerate(self._costs)
        ]
        held: list[list[int]] = [[] for _ in self._room]
        moves: list[list[tuple[int, int]]] = [[] for _ in self._room]
        for task in range(count):
            demand = self._demands[task]
            lengths, before = _shortest(rows[task], moves)
            _, at = min((lengths[at], at) for at in range(nodes) if self._room[at] >= demand)
            self._room[at] -= demand
            touched = [at]
            while (previous := before[at]) is not None:
                moved = moves[previous][at][1]
                held[previous].remove(moved)
                held[at].append(moved)
                at = previous
                touched.append(at)
            held[at].append(task)
            for at in touched:
                moves[at] = [
                    min((rows[other][to] - rows[other][at], other) for other in held[at])
                    for to in range(nodes)
                ]
        for at, tasks in enumerate(held):
            for task in tasks:
                self._choice[task] = at

    def place_as(self, start: Sequence[int | None]) -> None:
        """Start from a known assignment."""
        for task, at in enumerate(start):
            if at is not None:
                self._choice[task] = at
                self._room[at] -= self._demands[task]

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
                (cost, at)
                for at, cost in enumerate(row)
                if self._room[at] >= demand and cost < self._never
            )
            self._choice[task] = node
            self._room[node] -= demand

    def improve(self) -> None:
        """Local search: move one task or swap two, while the cost falls and steps remain."""
        tasks = range(len(self._choice))
        helped = True
        while helped and self._steps > 0:
            helped = False
            for task in tasks:
                if self._steps <= 0:
                    break
                self._steps -= len(self._room) + len(tasks) - task
                helped = self._move(task) or self._exchange(task) or helped

    def _move(self, task: int) -> bool:
        row, demand, here = self._costs[task], self._demands[task], self._choice[task]
        cost, there = min(
            (cost, at)
            for at, cost in enumerate(row)
            if at == here or (self._room[at] >= demand and cost < row[here])
        )
        if cost >= row[here]:
            return False
        self._room[here] += demand
        self._room[there] -= demand
        self._choice[task] = there
        return True

    def _exchange(self, task: int) -> bool:
        row, demand = self._costs[task], self._demands[task]
        for other in range(task + 1, len(self._choice)):
            here, there = self._choice[task], self._choice[other]
            others = self._costs[other]
            if row[there] + others[here] >= row[here] + others[there]:
                continue
            more = demand - self._demands[other]  # the net demand moved from ``here`` to ``there``
            if -self._room[here] <= more <= self._room[there]:
                self._room[here] += more
                self._room[there] -= more
                self._choice[task], self._choice[other] = there, here
                return True
        return False

    def prove(self) -> bool:
        """Find the lexicographically first optimum. Return False if the steps run out first.

        This is a depth-first branch and bound over the nodes in order. A branch is pruned if its
        lower bound exceeds the best known cost. Once this search has itself found a solution at
        that cost, branches whose lower bound equals the cost are pruned too.
        """
        rows, demands = self._costs, self._demands
        count = len(rows)
        least = [0] * (count + 1)
        for task in reversed(range(count)):
            least[task] = least[task + 1] + min(rows[task])
        best = 1 + sum(row[at] for row, at in zip(rows, self._choice, strict=True))
        self._room = _room_of_all(self._room, self._choice, demands)
        path: list[int] = []
        spent = [0]
        at = 0
        while True:
            task = len(path)
            if task == count:
                best = spent[-1]
                self._choice = path.copy()
            elif at < len(self._room):
                self._steps -= 1
                cost = spent[-1] + rows[task][at]
                if self._room[at] >= demands[task] and cost + least[task + 1] < best:
                    if self._steps <= 0:
                        return False
                    path.append(at)
                    spent.append(cost)
                    self._room[at] -= demands[task]
                    at = 0
                else:
                    at += 1
                continue
            if not path:
                return True
            at = path.pop()
            spent.pop()
            self._room[at] += demands[len(path)]
            at += 1


def _room_of_all(room: list[int], choice: Sequence[int], demands: Sequence[int]) -> list[int]:
    room = room.copy()
    for at, demand in zip(choice, demands, strict=True):
        room[at] += demand
    return room


def _shortest(
    start: list[int], moves: list[list[tuple[int, int]]]
) -> tuple[list[int], list[int | None]]:
    """Return the shortest path length to each node, and its predecessor (Bellman-Ford)."""
    lengths = start.copy()
    before: list[int | None] = [None] * len(start)
    ahead = list(range(len(start)))
    while ahead:
        reached = []
        for at in ahead:
            length = lengths[at]
            for to, (cost, _) in enumerate(moves[at]):
                if length + cost < lengths[to]:
                    lengths[to] = length + cost
                    before[to] = at
                    reached.append(to)
        ahead = reached
    return lengths, before
