"""Rate limiting and batch sizes during resynchronization."""

from __future__ import annotations

import trio
from trio.testing import MockClock

from paxos.edge.resync import RateLimiter, portions


def test_budget_lets_a_second_pass_at_once_and_then_holds_the_rate() -> None:
    async def spend() -> None:
        budget = RateLimiter(1000)
        begun = trio.current_time()
        await budget.spend(1000)
        assert trio.current_time() == begun
        for _ in range(10):
            await budget.spend(500)
        assert trio.current_time() - begun == 5

    trio.run(spend, clock=MockClock(autojump_threshold=0))


def test_portions_hold_no_more_than_the_rate_unless_a_value_alone_does() -> None:
    sizes = {"a": 4, "b": 5, "c": 2, "d": 99, "e": 1}
    assert list(portions(sizes, 10)) == [["a", "b"], ["c"], ["d"], ["e"]]
