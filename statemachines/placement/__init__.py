"""Task placement: the cost model that chooses a node for each task.

``obstacle`` checks the hard constraints, ``terms`` estimates the cost of a task on a node,
``place_one`` chooses the node, and ``explain`` reports the reasons.
``statemachines.placement.batch`` places many tasks together, and
``statemachines.placement.load_split`` splits a divisible load.

Placement is deterministic, so every replica makes the same choice. It uses only integer arithmetic
on its arguments, and does not depend on the order of the nodes. ``terms`` rounds up, so rounding
never makes an estimate too cheap or too early.

Times are in microseconds. Sizes, capacities, loads, prices, speeds and weights are in micro-units
(1.0 is 1,000,000).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple, assert_never

UNIT: Final = 1_000_000
"""1.0 in micro-units, and one second in microseconds."""

CLOUD: Final = "cloud"
EDGE: Final = "edge"
ANY: Final = "any"
"""Node kinds. ``ANY`` is valid only as a task's requirement."""

COST: Final = "cost"
LATENCY: Final = "latency"
ENERGY: Final = "energy"
BALANCED: Final = "balanced"
POLICIES: Final = (BALANCED, COST, LATENCY, ENERGY)
"""The quantity to minimize. ``balanced`` is a weighted sum of time, delay and price."""

Kind = Literal["cloud", "edge", "any"]
Policy = Literal["balanced", "cost", "latency", "energy"]

_UNIT_SQUARED: Final = UNIT * UNIT
_REPORTED_REASONS_MAX: Final = 3
"""The maximum number of nodes that a rejection message lists, to keep the message short."""

_NO_LABELS: Final[Mapping[str, str]] = {}


class Weights(NamedTuple):
    """The weights of the ``balanced`` policy.

    They apply to each second of queuing and run time, each second of transfer delay, and each unit
    of money.
    """

    time_weight: int = UNIT
    delay_weight: int = UNIT
    price_weight: int = UNIT


EQUAL_WEIGHTS: Final = Weights()


class Curve(NamedTuple):
    """Energy per second at load l: ``square``·l² + ``slope``·l + ``idle``, in micro-units."""

    square: int = 0
    slope: int = 0
    idle: int = 0


FLAT: Final = Curve()
"""The curve of a node whose energy use is unknown."""


@dataclass(slots=True)
class Node:
    """A worker node: its registered properties and its current load.

    Attributes:
        id: The node's name. Ties go to the lexicographically first name.
        kind: ``cloud`` or ``edge``.
        labels: The labels that the node registered.
        capacity: The total demand that it can run concurrently, in micro-units, at least 1.
        speed: The task size that it processes per second for each running task, in micro-units, at
            least 1.
        price: The price of one unit of demand for one second, in micro-units.
        curve: Its energy use as a function of load.
        delay: The one-way latency of its network link, in microseconds.
        bandwidth: The bandwidth of its link, in bytes per second, at least 1.
        closed: The reason why it accepts no new tasks (such as draining), or an empty string.
        placed: The total demand of the unfinished tasks placed on it, including claimed ones.
        backlog: The total ``Job.work`` of those tasks.
        reported: The load that the node itself reports, in the same unit as ``capacity``.
    """

    id: str
    kind: Kind
    labels: Mapping[str, str] = field(default_factory=dict)
    capacity: int = UNIT
    speed: int = UNIT
    price: int = 0
    curve: Curve = FLAT
    delay: int = 0
    bandwidth: int = 125_000_000
    closed: str = ""
    placed: int = 0
    backlog: int = 0
    reported: int = 0

    @property
    def room(self) -> int:
        """The free capacity. It is negative if placed tasks are queuing."""
        return self.capacity - max(self.placed, self.reported)

    def take(self, job: Job) -> None:
        """Add a placed task to this node's load."""
        self.placed += job.demand
        self.backlog += job.work

    def release(self, job: Job) -> None:
        """Remove a finished or moved task from this node's load."""
        self.placed -= job.demand
        self.backlog -= job.work


@dataclass(frozen=True, slots=True)
class Job:
    """The placement requirements of a task.

    Attributes:
        size: The amount of work, in micro-units. A node of speed 1.0 processes 1.0 per second.
        demand: The node capacity that the task uses while it runs, in micro-units, at least 1.
        kind: The required node kind, or ``any``.
        labels: The labels that the node must have, with these values.
        deadline: The deadline in microseconds of replicated time, or 0 for none.
        data: The node that holds the input. If empty, every node receives the input over its link.
        transfer: The bytes of input to send to a node that does not hold it.
        policy: The quantity to minimize.
    """

    size: int = UNIT
    demand: int = UNIT
    kind: Kind = "any"
    labels: Mapping[str, str] = field(default_factory=lambda: _NO_LABELS)
    deadline: int = 0
    data: str = ""
    transfer: int = 0
    policy: Policy = "balanced"

    @property
    def work(self) -> int:
        """Size times demand, in micro-units: the amount of node time that the task uses."""
        return -(-self.size * self.demand // UNIT)


class Terms(NamedTuple):
    """The estimated cost of running a task on a node.

    Attributes:
        wait: The queuing time until capacity is free, in microseconds.
        delay: The time to transfer the input, in microseconds.
        compute: The run time, in microseconds.
        price: The price, in micro-units.
        energy: The additional energy that the node uses, in micro-units.
    """

    wait: int
    delay: int
    compute: int
    price: int
    energy: int


def obstacle(job: Job, node: Node) -> str:
    """Return why a node can never run a task, regardless of load, or "" if it can."""
    if job.kind not in (ANY, node.kind):
        return f"it is a node of kind {node.kind}, not {job.kind}"
    if job.demand > node.capacity:
        return f"its capacity {decimal(node.capacity)} is below the demand {decimal(job.demand)}"
    if job.labels:
        for name, value in job.labels.items():
            if node.labels.get(name) != value:
                return f"it lacks the label {name}={value}"
    return ""


def terms(job: Job, node: Node, holder: Node | None) -> Terms:
    """Estimate the cost of a task on a node. Each term is rounded up.

    The delay is zero on the node that holds the input. Elsewhere it is the link latency plus the
    transfer time. The wait is zero if the node has enough free capacity, and otherwise the time to
    finish its whole backlog. If the node reports more load than its placed tasks explain, the
    excess counts as other tasks of this task's size. The energy is the increase in the node's
    energy use that the task causes during its run time, so it excludes idle energy.

    Args:
        job: The task, which must not be included in the node's load.
        node: The node that would run it.
        holder: The node that holds the task's input, if it is registered. The input then crosses
            both nodes' links.
    """
    return Terms(*_estimate_costs(job, node, holder))


def _estimate_costs(job: Job, node: Node, holder: Node | None) -> tuple[int, int, int, int, int]:
    size, demand, capacity, speed = job.size, job.demand, node.capacity, node.speed
    compute = -(-size * UNIT // speed)
    load = node.placed
    external_load = node.reported - load
    if external_load > 0:
        load = node.reported
    wait = 0
    if load + demand > capacity:
        backlog = node.backlog
        if external_load > 0:
            backlog += external_load * size // UNIT
        wait = -(-backlog * UNIT * UNIT // (capacity * speed))
        load = capacity - demand  # the task runs when the node is otherwise full
    delay = 0
    if job.data != node.id:
        delay, bandwidth = node.delay, node.bandwidth
        if holder is not None:
            delay += holder.delay
            bandwidth = min(bandwidth, holder.bandwidth)
        if job.transfer:
            delay += -(-job.transfer * UNIT // bandwidth)
    usage = demand * compute
    energy = 0
    square, slope, _ = node.curve
    if square or slope:
        energy = -(-(square * (2 * load + demand) + slope * UNIT) * usage // (_UNIT_SQUARED * UNIT))
    return wait, delay, compute, -(-node.price * usage // _UNIT_SQUARED), energy


Rank = tuple[bool, bool, int, int, str]


class Candidate(NamedTuple):
    """A node that can run a task, with the estimated cost.

    Attributes:
        id: The node's name.
        terms: The components of the cost.
        cost: The quantity that the task's policy minimizes, in micro-units: money (``cost``),
            energy (``energy``), microseconds (``latency``), or the weighted sum (``balanced``).
        finish: The estimated completion time, in microseconds of replicated time.
        late: Whether ``finish`` is after the task's deadline.
        preferred: Whether the policy ranks this node before non-preferred ones, regardless of cost.
            The ``cost`` and ``energy`` policies prefer nodes with free capacity. For a task with a
            deadline, the ``latency`` policy prefers the edge that holds the data. For other tasks,
            it prefers cloud nodes.
        rank: The sort key; the smallest wins. Among nodes of equal cost, the first ID wins. Ties
            are common under the ``cost`` and ``energy`` policies, so these compare ``finish``
            before the ID. Late nodes rank last, ordered by ``finish``, so a task is still attempted
            if every estimate misses its deadline.
    """

    id: str
    terms: Terms
    cost: int
    finish: int
    late: bool
    preferred: bool
    rank: Rank


@dataclass(frozen=True, slots=True)
class Explanation:
    """The reasons for a placement decision.

    Attributes:
        chosen: The chosen node, or None if no node can run the task now.
        candidates: The nodes that can run it, best first.
        refused: ``(node, reason)`` for every other node, sorted by ID.
    """

    chosen: str | None
    candidates: tuple[Candidate, ...]
    refused: tuple[tuple[str, str], ...]


def candidate(
    job: Job, node: Node, holder: Node | None, now: int, weights: Weights = EQUAL_WEIGHTS
) -> Candidate:
    """Evaluate a node that accepts tasks and can run this one. See ``terms`` for the arguments."""
    estimate = _estimate_costs(job, node, holder)
    finish = now + estimate[0] + estimate[1] + estimate[2]
    cost, preferred = _policy_cost(job, node, estimate, weights)
    rank = _rank_key(job, node, cost, preferred, finish)
    return Candidate(node.id, Terms(*estimate), cost, finish, rank[0], preferred, rank)


def _policy_cost(
    job: Job, node: Node, estimate: tuple[int, int, int, int, int], weights: Weights
) -> tuple[int, bool]:
    """Return the cost under the task's policy, and whether the node is preferred."""
    wait, delay, compute, price, energy = estimate
    match job.policy:
        case "balanced":
            time_weight, delay_weight, price_weight = weights
            total = time_weight * (wait + compute) + delay_weight * delay + price_weight * price
            return -(-total // UNIT), True
        case "cost":
            return price, job.demand <= node.room
        case "energy":
            return energy, job.demand <= node.room
        case "latency":
            return wait + delay + compute, at_best(job, node)
        case _:
            assert_never(job.policy)


def _rank_key(job: Job, node: Node, cost: int, preferred: bool, finish: int) -> Rank:
    if 0 < job.deadline < finish:
        return True, False, finish, 0, node.id
    policy = job.policy
    tie_breaker = finish if policy in (COST, ENERGY) else 0
    return False, not preferred, cost, tie_breaker, node.id


def at_best(job: Job, node: Node) -> bool:
    """Return whether the ``latency`` policy prefers this node; see ``Candidate.preferred``."""
    if job.deadline:
        return node.kind == EDGE and node.id == job.data
    return node.kind == CLOUD


def place_one(
    job: Job, nodes: Mapping[str, Node], now: int, weights: Weights = EQUAL_WEIGHTS
) -> str | None:
    """Choose the node for one task, in time proportional to the number of nodes.

    Args:
        job: The task, which must not be included in any node's load.
        nodes: All registered nodes by ID, including closed ones (those that accept no new tasks).
            The order does not matter.
        now: The replicated time, in microseconds.
        weights: The weights of the ``balanced`` policy.

    Returns:
        The ID of the best open node that can run the task, or None if there is none.
    """
    # Hot path for every task: avoid building ``Candidate`` objects here.
    holder = nodes.get(job.data)
    best: Rank | None = None
    for node in nodes.values():
        if not node.closed and not obstacle(job, node):
            estimate = _estimate_costs(job, node, holder)
            finish = now + estimate[0] + estimate[1] + estimate[2]
            cost, preferred = _policy_cost(job, node, estimate, weights)
            rank = _rank_key(job, node, cost, preferred, finish)
            if best is None or rank < best:
                best = rank
    return None if best is None else best[-1]


def explain(
    job: Job, nodes: Mapping[str, Node], now: int, weights: Weights = EQUAL_WEIGHTS
) -> Explanation:
    """Return the choice that ``place_one`` would make, with each node's rank or rejection.

    For a task that is already placed, first call ``Node.release`` on a copy of its node.
    """
    holder = nodes.get(job.data)
    candidates = []
    refused = []
    for id_, node in sorted(nodes.items()):
        reason = obstacle(job, node) or node.closed
        if reason:
            refused.append((id_, reason))
        else:
            candidates.append(candidate(job, node, holder, now, weights))
    candidates.sort(key=lambda each: each.rank)
    chosen = candidates[0].id if candidates else None
    return Explanation(chosen, tuple(candidates), tuple(refused))


def impossible(job: Job, nodes: Mapping[str, Node]) -> str:
    """Return the reason why no registered node can ever run a task.

    The result is "" if some node can run the task, or if no node is registered. The check ignores
    each node's current load and whether it accepts new tasks.
    """
    reasons = []
    for id_ in sorted(nodes):
        reason = obstacle(job, nodes[id_])
        if not reason:
            return ""
        reasons.append(f"{id_}: {reason}")
    if not reasons:
        return ""
    summary = "; ".join(reasons[:_REPORTED_REASONS_MAX])
    omitted_count = len(reasons) - _REPORTED_REASONS_MAX
    return (
        "no node could run it:"
        f" {summary}{f'; and {omitted_count} more' if omitted_count > 0 else ''}"
    )


def decimal(number: int) -> str:
    """Format micro-units as a decimal number. For example, 1500000 becomes "1.5"."""
    sign = "-" if number < 0 else ""
    integer_part, rest = divmod(abs(number), UNIT)
    return f"{sign}{integer_part}.{rest:06}".rstrip("0").rstrip(".")
