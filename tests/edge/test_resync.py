"""Rate limiting and batch sizes during resynchronization."""

from __future__ import annotations

import trio
from trio.testing import MockClock

from paxos.edge.resync import RateLimiter, split_batches


def test_rate_limiter_allows_a_one_second_burst_then_enforces_the_rate() -> None:
    async def spend() -> None:
        budget = RateLimiter(1000)
        begun = trio.current_time()
        await budget.consume(1000)
        assert trio.current_time() == begun
        for _ in range(10):
            await budget.consume(500)
        assert trio.current_time() - begun == 5

    trio.run(spend, clock=MockClock(autojump_threshold=0))


def test_fetch_batches_stay_within_the_limit_except_for_one_oversized_value() -> None:
    sizes = {"a": 4, "b": 5, "c": 2, "d": 99, "e": 1}
    assert list(split_batches(sizes, 10)) == [["a", "b"], ["c"], ["d"], ["e"]]
