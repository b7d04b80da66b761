"""The time limit per seed."""

import signal

import pytest

from jepsen_like import time_limit
from jepsen_like.sim.runs.sweep import run_seeds
from paxos.core.replica import Replica


class Endless(Replica):
    def take(self, event, now):
        while True:
            pass


def test_endless_loop_fails_with_its_seed_and_leaves_no_timer(monkeypatch):
    monkeypatch.setattr(time_limit, "CPU_LIMIT_PER_SEED_S", 0.3)
    with pytest.raises(TimeoutError, match=r"seed 7 did not end.*--seeds 7:8"):
        run_seeds(range(7, 8), f"{__name__}:Endless", "swarm")
    assert signal.getitimer(signal.ITIMER_VIRTUAL) == (0, 0)


def test_error_of_a_simulator_names_its_seed():
    with pytest.raises(KeyError, match="feed --seeds 7:8"), time_limit.time_limit("feed", 7):
        raise KeyError("node-2")
