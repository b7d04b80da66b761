"""One seed: one of the two scenarios, which runs in the operator's process."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

import trio

from jepsen_like.node_sim.edges import send_scenario, store_scenario
from jepsen_like.node_sim.edges.cluster import OPERATOR
from jepsen_like.node_sim.edges.edge import simulating_edges
from jepsen_like.node_sim.edges.run import EdgeRun
from jepsen_like.outcome import Outcome
from jepsen_like.world.process import Process

STORE_SEED_STEP: Final = 5
"""Multiples of this are seeds of the store's workload, which is slower than sending commands."""

REQUIRED_EVENTS: Final = (*store_scenario.REQUIRED_EVENTS, *send_scenario.REQUIRED_EVENTS)
"""The events that a range of seeds must reach. Those with underscores are an edge's log events."""


def summary(hits: Counter[str]) -> str:
    """Describe what a range of seeds did."""
    return (
        f"{hits['write acknowledged']} writes, {hits['read checked']} reads,"
        f" {hits['command sent']} sent commands, {hits['answer lost']} lost answers,"
        f" {hits['crash']} crashes"
    )


def simulate(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. The same seed gives the same run."""
    run = EdgeRun(seed, trace)
    scenario = store_scenario if seed % STORE_SEED_STEP == 0 else send_scenario

    async def operate(process: Process) -> None:
        await scenario.run_scenario(run, process)
        run.finish()

    async def start() -> None:
        run.start(OPERATOR, operate)
        await trio.sleep_forever()

    with simulating_edges(run):
        return run.play(start)
