"""The simulated lock workload, and its detection of broken fencing tokens."""

from __future__ import annotations

import pytest

from jepsen_like.checkers.fencing import FencingChecker
from jepsen_like.sim.runs.plan import generate_profile_plan
from jepsen_like.workload import registers
from jepsen_like.workload.registers import NumberedEdgeConfig
from paxos.core.state_machine import Stamp
from tests.jepsen_like.sim.seeds import profile_runs, run_until_reached


def test_locks_profile_enables_only_the_lock_workload() -> None:
    plans = [generate_profile_plan("locks", seed) for seed in range(100)]
    assert all(plan.locks and plan.feature >= 3 and not plan.edge_config for plan in plans)
    assert not any(generate_profile_plan("swarm", seed).locks for seed in range(20))


@pytest.mark.slow
def test_writes_of_former_lock_holders_are_fenced(first_seed: int) -> None:
    run_until_reached(profile_runs("locks", first_seed, 60), ["old token was refused"], hits=21)


class Unfenced(NumberedEdgeConfig):
    """Inverts the fencing check on every replica, so that only non-holders can write."""

    def apply(self, command: bytes, at: Stamp) -> bytes:
        return super().apply(command.replace(b"lock\x02\x00", b"lock\x02\x01"), at)


@pytest.mark.slow
def test_broken_fencing_check_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registers, "NumberedEdgeConfig", Unfenced)
    # A stale token can now also delete the lock, which gives it a second holder (invariant 22).
    found = next(each for each in profile_runs("locks", 0, 60) if each.number not in (None, 22))
    assert found.number == 11, found.text
    assert "locks: " in found.text


def test_fencing_checker_detects_a_write_with_a_stale_token() -> None:
    fence = FencingChecker()
    for token in (5, 20, 10):
        fence.record_acquire(token)
    fence.record_write(7, 5)
    fence.record_write(25, 20)
    assert not fence.find_violation()
    fence.record_write(12, 5)
    assert (
        "the token 5 succeeded at revision 12, although the lock was acquired again at revision 10"
        in (fence.find_violation())
    )


def test_fencing_checker_detects_a_token_issued_twice() -> None:
    fence = FencingChecker()
    fence.record_acquire(5)
    fence.record_acquire(5)
    assert fence.find_violation() == "two holders were given the token 5"
