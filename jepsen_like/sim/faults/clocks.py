"""Clock faults: temporary wall clock skew and forward jumps of the monotonic clock."""

from __future__ import annotations

from jepsen_like.sim.faults.targets import Begin, Strike, Undo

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


def time_jump(strike: Strike) -> Undo | None:
    """Make one node's monotonic clock jump forward, as after a suspend."""
    node = strike.leader_or_any()
    if not node.up or node.paused:
        return None
    node.leap(strike.site.plan.timing.election_timeout_s * 10 ** strike.rng.uniform(-1, 2))
    strike.effect("time jump")
    return None


KINDS: dict[str, Begin] = {"clock jump": clock_jump, "time jump": time_jump}
