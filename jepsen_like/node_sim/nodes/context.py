"""The world of one run, with its plan."""

from __future__ import annotations

from collections.abc import Callable

from jepsen_like.node_sim.context import RunContext
from jepsen_like.node_sim.nodes.plan import generate_plan


class PlannedRun(RunContext):
    """A run whose seed has decided its ``plan``."""

    def __init__(self, seed: int, trace: Callable[[str], None] | None) -> None:
        super().__init__(seed, trace)
        self.plan = generate_plan(seed)
