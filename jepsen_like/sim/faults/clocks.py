"""Clock faults: skewed or arbitrary wall clocks, and forward jumps of the monotonic clock."""

from __future__ import annotations

import random

from jepsen_like.sim.faults.targets import Begin, Site, Strike, Undo

MINUTE_US = 60 * 1_000_000
YEAR_US = 365 * 24 * 60 * MINUTE_US

AHEAD_US = (MINUTE_US, 60 * MINUTE_US, YEAR_US)
"""Choices for an offset shared by all wall clocks, as at a site without time synchronization."""


def clock_jump(strike: Strike) -> Undo | None:
    """Skew one node's wall clock, or set all wall clocks ahead by the same amount.

    A single clock is skewed by between a millisecond and a few hours. All clocks are set ahead by a
    minute, an hour or a year. The skew is undone after the fault's full duration, even if the
    cluster is healed earlier.
    """
    node = strike.rng.choice(strike.site.nodes)
    jump = strike.rng.choice((-1, 1)) * int(10 ** strike.rng.uniform(3, 10))
    struck = [node]
    if strike.rng.random() < 0.5:
        struck, jump = list(strike.site.nodes), strike.rng.choice(AHEAD_US)
    strike.aim(*struck)
    world = strike.site.world
    for each in struck:
        each.clock.set_wall(each.clock.wall_error_us + jump, world.now)
        strike.effect("clock jump")

    def put_right() -> None:
        for each in struck:
            each.clock.set_wall(each.clock.wall_error_us - jump, world.now)

    world.after(strike.episode.spell.length_s, put_right)
    return None


def scramble_wall_clocks(site: Site, rng: random.Random, share: float = 1.0) -> None:
    """Set every wall clock up to ten years ahead or behind, and again at random until healed."""
    world = site.world
    if not site.active:
        return
    for node in site.nodes:
        if rng.random() < share:
            node.clock.set_wall(rng.choice((-1, 1)) * int(10 ** rng.uniform(3, 14.5)), world.now)
            world.effects["clock jump"] += 1
    pause_s = rng.expovariate(1 / site.plan.timing.election_timeout_s)
    world.after(pause_s, scramble_wall_clocks, site, rng, rng.random())


def time_jump(strike: Strike) -> Undo | None:
    """Make one node's monotonic clock jump forward, as after a suspend."""
    node = strike.leader_or_any()
    if not node.up or node.paused:
        return None
    node.leap(strike.site.plan.timing.election_timeout_s * 10 ** strike.rng.uniform(-1, 2))
    strike.effect("time jump")
    return None


KINDS: dict[str, Begin] = {"clock jump": clock_jump, "time jump": time_jump}
