"""The world's clock advances under code that polls without a real pause."""

from __future__ import annotations

import pytest
import trio

from jepsen_like.world.simulation import SPIN_STEPS, Simulation


@pytest.mark.parametrize("pause_s", [0, 1e-13], ids=["no pause", "a rounding error"])
def test_busy_polling_lets_time_pass(pause_s):
    async def poll():
        for _ in range(2 * SPIN_STEPS):
            with trio.move_on_after(pause_s):
                await trio.Event().wait()

    simulation = Simulation(0)
    simulation.run(poll)
    assert simulation.error is None
    assert simulation.now >= 0.001
