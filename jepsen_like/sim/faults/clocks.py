"""Faults of clocks: wall clocks are set wrong and put right, the monotonic one leaps ahead."""

from __future__ import annotations

from jepsen_like.sim.faults.targets import Begin, Strike, Undo

MINUTE_US = 60 * 1_000_000
YEAR_US = 365 * 24 * 60 * MINUTE_US

AHEAD_US = (MINUTE_US, 60 * MINUTE_US, YEAR_US)
"""What all clocks of a site are ahead by: nobody has asked a time server yet."""


def clock_jump(strike: Strike) -> Undo | None:
    """Set one node's wall clock wrong by a millisecond or by hours, or all by minutes or a year.

    They are put right at the spell's end, when everything else is healed too.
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
    """Let one node's monotonic clock leap ahead, as over a suspend."""
    node = strike.leader_or_any()
    if not node.up or node.paused:
        return None
    node.leap(strike.site.plan.timing.election_timeout_s * 10 ** strike.rng.uniform(-1, 2))
    strike.effect("time jump")
    return None


KINDS: dict[str, Begin] = {"clock jump": clock_jump, "time jump": time_jump}
