"""The simulated lock workload, and its detection of broken fencing tokens."""

from __future__ import annotations

import pytest

from jepsen_like.checkers.fencing import Fence
from jepsen_like.sim.plan import draw_plan_of
from jepsen_like.sim.simulation import simulate
from jepsen_like.workload import registers
from jepsen_like.workload.registers import NumberedEdgeConfig
from paxos.core.state_machine import Stamp


def test_plans_of_profile_locks_ask_for_locks_and_nothing_else() -> None:
    plans = [draw_plan_of("locks", seed) for seed in range(100)]
    assert all(plan.locks and plan.feature >= 3 and not plan.edge_config for plan in plans)
    assert not any(draw_plan_of("swarm", seed).locks for seed in range(20))


@pytest.mark.slow
def test_simulated_lock_is_never_written_behind_by_who_had_it_before() -> None:
    refused = 0
    for seed in range(6):
        outcome = simulate(seed, plan=draw_plan_of("locks", seed))
        assert outcome.number is None, outcome.text
        refused += outcome.marks["old token was refused"]
    assert refused > 20


class Unfenced(NumberedEdgeConfig):
    """Inverts the fencing check on every replica, so that only non-holders can write."""

    def apply(self, command: bytes, at: Stamp) -> bytes:
        return super().apply(command.replace(b"lock\x02\x00", b"lock\x02\x01"), at)


@pytest.mark.slow
def test_lock_whose_token_is_not_looked_at_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registers, "NumberedEdgeConfig", Unfenced)
    outcomes = [simulate(seed, plan=draw_plan_of("locks", seed)) for seed in range(6)]
    found = [outcome for outcome in outcomes if outcome.number is not None]
    assert found
    # A stale token can now also delete the lock, which gives it a second holder (invariant 22).
    fenced = [outcome for outcome in found if outcome.number != 22]
    assert fenced
    assert all(outcome.number == 11 and "locks: " in outcome.text for outcome in fenced), found


def test_fence_tells_a_write_behind_the_next_holder() -> None:
    fence = Fence()
    for token in (5, 20, 10):
        fence.takes(token)
    fence.writes(7, 5)
    fence.writes(25, 20)
    assert not fence.trouble()
    fence.writes(12, 5)
    assert (
        "the token 5 succeeded at revision 12, although the lock was acquired again at revision 10"
        in (fence.trouble())
    )


def test_fence_tells_a_token_that_was_given_twice() -> None:
    fence = Fence()
    fence.takes(5)
    fence.takes(5)
    assert fence.trouble() == "two holders were given the token 5"
