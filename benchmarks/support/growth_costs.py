"""The cost of a write on a leader, and its growth factors. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median
from typing import Literal, NamedTuple

By = Literal["calls", "CPU"]

RATIO_MAX: dict[By, float] = {"calls": 1.1, "CPU": 1.4}
FLAT: dict[str, tuple[int, int]] = {
    "keys": (1_000, 1_000_000),
    "entries": (1_000_000, 10_000_000),
}
"""The sizes between which the cost must stay constant, by dimension."""


@dataclass(frozen=True, slots=True)
class Cost:
    """The cost of a write on one leader process.

    Attributes:
        part, size, machine: The dimension that grows, its value, and the state machine.
        python_calls, c_calls: Function calls per write.
        blocks: Memory blocks retained per write.
        us: CPU µs per write, by round. Empty with ``--counters``.
        first_us, last_us: CPU µs per write in the first and last tenth of the fill, with snapshots.
        snapshots: The number of snapshots started.
    """

    part: str
    size: int
    machine: str
    python_calls: float
    c_calls: float
    blocks: float
    us: tuple[float, ...]
    first_us: float | None
    last_us: float | None
    snapshots: int


class GrowthFactor(NamedTuple):
    """The cost at the largest size, relative to the smallest.

    Attributes:
        part, machine: The dimension that grows, and the state machine.
        by: The cost metric.
        sizes: The smallest and the largest size.
        times: The growth factor.
        rounds: The number of rounds behind the medians. Calls are counted only once.
    """

    part: str
    machine: str
    by: By
    sizes: tuple[int, int]
    times: float
    rounds: int


def grown(costs: Sequence[Cost]) -> list[GrowthFactor]:
    """Return the growth of each cost that must stay constant."""
    found: list[GrowthFactor] = []
    machines = dict.fromkeys(cost.machine for cost in costs)
    for part in FLAT:
        for machine in machines:
            same = [cost for cost in costs if (cost.part, cost.machine) == (part, machine)]
            if len(same) < 2:
                continue
            few, many = (pick(same, key=lambda cost: cost.size) for pick in (min, max))
            sizes = few.size, many.size
            calls = (many.python_calls + many.c_calls) / (few.python_calls + few.c_calls)
            found.append(GrowthFactor(part, machine, "calls", sizes, calls, 1))
            if few.us and many.us:
                times = median(many.us) / median(few.us)
                rounds = min(len(few.us), len(many.us))
                found.append(GrowthFactor(part, machine, "CPU", sizes, times, rounds))
    return found
