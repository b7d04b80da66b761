"""Batch placement: choosing nodes for many tasks at a low total cost.

``place_many`` first places the tasks greedily in the given order, with the policies and constraints
of ``place_one``. Each task sees the load of those before it. If the batch is small and all its
tasks can run without queuing, it is then optimized as an assignment problem. If tasks must queue,
the greedy placement is kept, so that they queue in the given order.

The result is deterministic and independent of the order of the nodes. The work is proportional to
tasks times nodes. For speed, costs are precomputed as linear functions of a task's size, in units
of 1e-15, so they differ from those of ``place_one`` by rounding.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from statemachines.placement import (
    BALANCED,
    CLOUD,
    COST,
    EDGE,
    ENERGY,
    EQUAL_WEIGHTS,
    LATENCY,
    UNIT,
    Job,
    Node,
    Weights,
    obstacle,
)
from statemachines.placement.assignment import assign

_TASK_NODE_PAIRS_MAX: Final = 1_000
_SOLVER_STEPS_MAX: Final = 4_000
"""The limits for calling ``assign``: the number of (task, node) pairs, and the search steps."""

# Costs are in units of 1e-15. These penalties exceed any real cost. In increasing order, they mark
# nodes that the policy does not prefer, that would miss the deadline, and that cannot run the task.
_COST_SCALE: Final = 10**9
_NOT_PREFERRED_PENALTY: Final = 1 << 300
_LATE_PENALTY: Final = 1 << 310
_INFEASIBLE_COST: Final = 1 << 320

_DURATION_POLICY: Final = "duration"
"""A pseudo-policy whose cost is the task's duration. It is used for deadline checks."""


def place_many(
    jobs: Sequence[Job], nodes: Mapping[str, Node], now: int, weights: Weights = EQUAL_WEIGHTS
) -> list[str | None]:
    """Choose nodes for many tasks together.

    The work is proportional to tasks times nodes, so the caller must limit that product.

    Args:
        jobs: The tasks. They must not be included in the nodes' load; see ``Node.release``.
        nodes: All registered nodes by ID, including closed ones (those that accept no new tasks).
            They are not modified.
        now: The replicated time, in microseconds.
        weights: The weights of the ``balanced`` policy.

    Returns:
        For each task, an open node that can run it, or None if there is none.
    """
    plan = _PlacementPlan(nodes, now, weights)
    chosen_nodes: list[int | None] = []
    greedy_costs = []
    for job in jobs:
        index, cost = plan.choose_node(job)
        plan.add_load(job, index)
        chosen_nodes.append(index)
        greedy_costs.append(cost)
    if len(jobs) * len(nodes) <= _TASK_NODE_PAIRS_MAX:
        _optimize_assignment(plan, jobs, chosen_nodes, greedy_costs)
    return [None if index is None else plan.ids[index] for index in chosen_nodes]


def _optimize_assignment(
    plan: _PlacementPlan,
    jobs: Sequence[Job],
    chosen_nodes: list[int | None],
    greedy_costs: Sequence[int],
) -> None:
    """Replace ``chosen_nodes`` with an assignment without queuing, unless that costs more."""
    is_overloaded = plan.is_overloaded(chosen_nodes)
    # Energy cost depends on the other tasks on a node, so a cost matrix cannot express it.
    movable_jobs = [number for number, job in enumerate(jobs) if job.policy != ENERGY]
    for number in movable_jobs:
        plan.add_load(jobs[number], chosen_nodes[number], -1)
    feasible_jobs = []
    costs = []
    for number in movable_jobs:
        job = jobs[number]
        row = [
            cost if cost < _LATE_PENALTY else None
            for cost in plan.add_late_penalty(job, plan.row(job))
        ]
        if any(cost is not None for cost in row):
            feasible_jobs.append(number)
            costs.append(row)
        else:
            plan.add_load(job, chosen_nodes[number])
    demands = [jobs[number].demand for number in feasible_jobs]
    start = None if is_overloaded else [chosen_nodes[number] for number in feasible_jobs]
    assignment = assign(costs, demands, plan.free, _SOLVER_STEPS_MAX, start)
    if None not in assignment.choice and assignment.total <= sum(
        greedy_costs[number] for number in feasible_jobs
    ):
        for number, index in zip(feasible_jobs, assignment.choice, strict=True):
            chosen_nodes[number] = index


class _EnergyCurves(NamedTuple):
    """The energy per unit of size on each node, for tasks of one demand.

    Attributes:
        intercept: The energy extrapolated to zero free capacity.
        saving_per_unit: The energy saved per unit of free capacity.
        overload_cost: The energy, plus a penalty, if the task does not fit now.
    """

    intercept: list[int]
    saving_per_unit: list[int]
    overload_cost: list[int]


class _PlacementPlan:
    """The open nodes and their planned load, as parallel lists sorted by node ID.

    If a node reports more load than its placed tasks explain, the excess is treated as constant
    work of size 1.
    """

    def __init__(self, nodes: Mapping[str, Node], now: int, weights: Weights) -> None:
        self._all_nodes = nodes
        self._now = now
        self._weights = weights
        self._nodes = [nodes[id_] for id_ in sorted(nodes) if not nodes[id_].closed]
        self.ids = [node.id for node in self._nodes]
        self._free_capacity: list[int] = []
        self._backlog: list[int] = []
        for node in self._nodes:
            external_load = max(0, node.reported - node.placed)
            self._free_capacity.append(node.capacity - node.placed - external_load)
            self._backlog.append(node.backlog + external_load)
        # Each node's queuing time when it is full: first unweighted, then weighted for the
        # ``balanced`` policy.
        self._queue_times = [self._queue_time(index) for index in range(len(self._nodes))]
        self._weighted_queue_times = [self._apply_time_weight(wait) for wait in self._queue_times]
        self._capacity_min = min((node.capacity for node in self._nodes), default=0)
        self._index_by_id = {id_: index for index, id_ in enumerate(self.ids)}
        self._non_cloud_penalty = [
            _NOT_PREFERRED_PENALTY * (node.kind != CLOUD) for node in self._nodes
        ]
        # Caches, keyed by the task fields that each result depends on.
        self._unit_cost_cache: dict[tuple[str, int], list[int]] = {}
        self._link_cost_cache: dict[tuple[str, str], tuple[list[int], list[int]]] = {}
        self._ineligible_cache: dict[tuple[object, ...], list[int]] = {}
        self._curve_cache: dict[int, _EnergyCurves] = {}

    @property
    def free(self) -> list[int]:
        """The free capacity of each node."""
        return [max(0, free) for free in self._free_capacity]

    def is_overloaded(self, chosen_nodes: Sequence[int | None]) -> bool:
        """Return whether any of the chosen nodes is over capacity."""
        return any(index is not None and self._free_capacity[index] < 0 for index in chosen_nodes)

    def add_load(self, job: Job, index: int | None, sign: int = 1) -> None:
        """Add a task to a node's load, or remove it if ``sign`` is -1."""
        if index is not None:
            self._free_capacity[index] -= sign * job.demand
            self._backlog[index] += sign * job.work
            self._queue_times[index] = self._queue_time(index)
            self._weighted_queue_times[index] = self._apply_time_weight(self._queue_times[index])

    def row(self, job: Job) -> list[int]:
        """Return the task's cost on each node, excluding queuing time and energy."""
        row = self._linear_costs(job, job.policy)
        if job.policy == LATENCY:
            if job.deadline:
                data_node_index = self._index_by_id.get(job.data)
                row = [
                    cost
                    if index == data_node_index and self._nodes[index].kind == EDGE
                    else cost + _NOT_PREFERRED_PENALTY
                    for index, cost in enumerate(row)
                ]
            else:
                row = [
                    cost + penalty
                    for cost, penalty in zip(row, self._non_cloud_penalty, strict=True)
                ]
        for index in self._ineligible_nodes(job):
            row[index] = _INFEASIBLE_COST
        return row

    def choose_node(self, job: Job) -> tuple[int | None, int]:
        """Return the best node and its cost, including queuing time."""
        row = self.row(job)
        if job.policy in (BALANCED, LATENCY):
            min_cost = min(row, default=_INFEASIBLE_COST)
            if min_cost >= _INFEASIBLE_COST:
                return None, 0
            index = row.index(min_cost)
            # The cheapest node needs no queuing, so no other node can be better.
            if job.demand <= self._free_capacity[index] and not self._is_late(job, index):
                return index, min_cost
        costs = self._current_costs(job, row)
        min_cost = min(costs, default=_INFEASIBLE_COST)
        if min_cost >= _INFEASIBLE_COST:
            return None, 0
        index = costs.index(min_cost)
        if self._is_late(job, index):
            costs = self.add_late_penalty(job, costs)
            min_cost = min(costs)
            index = costs.index(min_cost)
        if job.policy in (COST, ENERGY) and costs.count(min_cost) > 1:
            durations = zip(costs, self._estimate_durations(job), strict=True)
            _, index = min(
                (time, index) for index, (cost, time) in enumerate(durations) if cost == min_cost
            )
        return index, min_cost

    def add_late_penalty(self, job: Job, row: list[int]) -> list[int]:
        """Return ``row`` with a penalty for the nodes where the task would miss its deadline."""
        if not job.deadline:
            return row
        time_left = self._time_left(job)
        return [
            cost if duration <= time_left or cost >= _INFEASIBLE_COST else _LATE_PENALTY + duration
            for cost, duration in zip(row, self._estimate_durations(job), strict=True)
        ]

    def _current_costs(self, job: Job, row: list[int]) -> list[int]:
        demand, free_capacity = job.demand, self._free_capacity
        if job.policy == ENERGY:
            curves = self._energy_curves(job.demand)
            return [
                cost
                if cost >= _INFEASIBLE_COST
                else intercept - saving_per_unit * free
                if demand <= free
                else overload_cost
                for cost, free, intercept, saving_per_unit, overload_cost in zip(
                    row, free_capacity, *curves, strict=True
                )
            ]
        if job.policy == COST:
            return [
                cost if demand <= free else cost + _NOT_PREFERRED_PENALTY
                for cost, free in zip(row, free_capacity, strict=True)
            ]
        queue = self._queue_times if job.policy == LATENCY else self._weighted_queue_times
        return [
            cost if demand <= free else cost + wait
            for cost, free, wait in zip(row, free_capacity, queue, strict=True)
        ]

    def _time_left(self, job: Job) -> int:
        return (job.deadline - self._now) * _COST_SCALE

    def _estimate_durations(self, job: Job) -> list[int]:
        row, demand = self._linear_costs(job, _DURATION_POLICY), job.demand
        return [
            duration if demand <= free else duration + wait
            for duration, free, wait in zip(
                row, self._free_capacity, self._queue_times, strict=True
            )
        ]

    def _is_late(self, job: Job, index: int) -> bool:
        if not job.deadline:
            return False
        byte_costs, fixed_costs = self._link_costs(_DURATION_POLICY, job.data)
        unit_cost = self._unit_costs(_DURATION_POLICY, job.demand)[index]
        duration = job.size * unit_cost + job.transfer * byte_costs[index] + fixed_costs[index]
        if job.demand > self._free_capacity[index]:
            duration += self._queue_times[index]
        return duration > self._time_left(job)

    def _queue_time(self, index: int) -> int:
        node = self._nodes[index]
        return -(-self._backlog[index] * _COST_SCALE * UNIT * UNIT // (node.capacity * node.speed))

    def _apply_time_weight(self, wait: int) -> int:
        return -(-wait * self._weights.time_weight // UNIT)

    def _linear_costs(self, job: Job, policy: str) -> list[int]:
        unit_costs = self._unit_costs(policy, job.demand)
        byte_costs, fixed_costs = self._link_costs(policy, job.data)
        size, transfer = job.size, job.transfer
        if not transfer:
            return [
                size * unit_cost + start
                for unit_cost, start in zip(unit_costs, fixed_costs, strict=True)
            ]
        return [
            size * unit_cost + transfer * byte_cost + start
            for unit_cost, byte_cost, start in zip(unit_costs, byte_costs, fixed_costs, strict=True)
        ]

    def _unit_costs(self, policy: str, demand: int) -> list[int]:
        """Return the cost per unit of size on each node."""
        weights = _POLICY_WEIGHTS.get(policy, self._weights)
        if not weights.price_weight:
            demand = 0
        unit_costs = self._unit_cost_cache.get((policy, demand))
        if unit_costs is None:
            time = weights.time_weight * _COST_SCALE
            price = weights.price_weight * demand
            unit_costs = [
                -(-(time + price * node.price // 1000) // node.speed) for node in self._nodes
            ]
            self._unit_cost_cache[policy, demand] = unit_costs
        return unit_costs

    def _link_costs(self, policy: str, data: str) -> tuple[list[int], list[int]]:
        """Return each node's transfer cost per byte, and its fixed latency cost."""
        links = self._link_cost_cache.get((policy, data))
        if links is None:
            weight = _POLICY_WEIGHTS.get(policy, self._weights).delay_weight
            data_node = self._all_nodes.get(data)
            data_node_delay, bandwidth_max = (
                (0, _INFEASIBLE_COST)
                if data_node is None
                else (data_node.delay, data_node.bandwidth)
            )
            byte_costs = [
                -(-weight * _COST_SCALE // min(node.bandwidth, bandwidth_max))
                for node in self._nodes
            ]
            fixed_costs = [(node.delay + data_node_delay) * weight * 1000 for node in self._nodes]
            data_node_index = self._index_by_id.get(data)
            if data_node_index is not None:
                byte_costs[data_node_index] = fixed_costs[data_node_index] = 0
            links = self._link_cost_cache[policy, data] = byte_costs, fixed_costs
        return links

    def _ineligible_nodes(self, job: Job) -> list[int]:
        """Return the nodes that can never run a task."""
        labels = tuple(sorted(job.labels.items())) if job.labels else ()
        # Most demands fit on every node, and those can share one cache entry.
        key = job.kind, labels, job.demand if job.demand > self._capacity_min else 0
        node_indexes = self._ineligible_cache.get(key)
        if node_indexes is None:
            node_indexes = [index for index, node in enumerate(self._nodes) if obstacle(job, node)]
            self._ineligible_cache[key] = node_indexes
        return node_indexes

    def _energy_curves(self, demand: int) -> _EnergyCurves:
        curves = self._curve_cache.get(demand)
        if curves is None:
            curves = self._curve_cache[demand] = _EnergyCurves([], [], [])
            for node in self._nodes:
                quadratic_coeff, slope, _ = node.curve
                saving_per_unit = 2 * quadratic_coeff * _COST_SCALE * UNIT // node.speed
                base_energy = (
                    (quadratic_coeff * demand + slope * UNIT) * _COST_SCALE * UNIT // node.speed
                )
                curves.intercept.append(saving_per_unit * node.capacity + base_energy)
                curves.saving_per_unit.append(saving_per_unit)
                overload_cost = saving_per_unit * (node.capacity - demand) + base_energy
                curves.overload_cost.append(overload_cost + _NOT_PREFERRED_PENALTY)
        return curves


_POLICY_WEIGHTS: Final = {
    COST: Weights(0, 0, UNIT),
    LATENCY: Weights(UNIT, UNIT, 0),
    ENERGY: Weights(0, 0, 0),
    _DURATION_POLICY: Weights(UNIT, UNIT, 0),
}
"""The fixed weights of each policy other than ``balanced``."""
