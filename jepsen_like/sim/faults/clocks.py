"""Clock faults: skewed or arbitrary wall clocks, and forward jumps of the monotonic clock."""

from __future__ import annotations

import random

from jepsen_like.sim.faults.targets import ActiveFault, FaultContext, FaultInjector, HealCallback

MINUTE_US = 60 * 1_000_000
YEAR_US = 365 * 24 * 60 * MINUTE_US

CLOCK_SKEW_CHOICES_US = (MINUTE_US, 60 * MINUTE_US, YEAR_US)
"""Choices for an offset shared by all wall clocks, as at a site without time synchronization."""


def skew_wall_clock(fault: ActiveFault) -> HealCallback | None:
    """Skew one node's wall clock, or set all wall clocks ahead by the same amount.

    A single clock is skewed by between a millisecond and a few hours. All clocks are set ahead by a
    minute, an hour or a year. The skew is undone after the fault's full duration, even if the
    cluster is healed earlier.
    """
    node = fault.rng.choice(fault.context.nodes)
    jump_us = fault.rng.choice((-1, 1)) * int(10 ** fault.rng.uniform(3, 10))
    victims = [node]
    if fault.rng.random() < 0.5:
        victims, jump_us = list(fault.context.nodes), fault.rng.choice(CLOCK_SKEW_CHOICES_US)
    fault.set_targets(*victims)
    world = fault.context.world
    for each in victims:
        each.clock.set_wall_clock_error(each.clock.wall_error_us + jump_us, world.now)
        fault.count_effect("clock jump")

    def restore() -> None:
        for each in victims:
            each.clock.set_wall_clock_error(each.clock.wall_error_us - jump_us, world.now)

    world.after(fault.fault_record.interval.length_s, restore)
    return None


def randomize_wall_clocks(
    context: FaultContext, rng: random.Random, probability: float = 1.0
) -> None:
    """Set every wall clock up to ten years ahead or behind, and again at random until healed."""
    world = context.world
    if not context.active:
        return
    for node in context.nodes:
        if rng.random() < probability:
            node.clock.set_wall_clock_error(
                rng.choice((-1, 1)) * int(10 ** rng.uniform(3, 14.5)), world.now
            )
            world.effects["clock jump"] += 1
    pause_s = rng.expovariate(1 / context.plan.timing.election_timeout_s)
    world.after(pause_s, randomize_wall_clocks, context, rng, rng.random())


def jump_monotonic_clock(fault: ActiveFault) -> HealCallback | None:
    """Make one node's monotonic clock jump forward, as after a suspend."""
    node = fault.pick_target()
    if not node.up or node.paused:
        return None
    node.jump_clock(fault.context.plan.timing.election_timeout_s * 10 ** fault.rng.uniform(-1, 2))
    fault.count_effect("time jump")
    return None


KINDS: dict[str, FaultInjector] = {"clock jump": skew_wall_clock, "time jump": jump_monotonic_clock}
