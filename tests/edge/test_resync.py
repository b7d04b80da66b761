"""Rate limiting, batch sizes and the reuse of fetched values during resynchronization."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock, trio_test

from paxos.edge.follower import CONFIG_MACHINE
from paxos.edge.resync import RateLimiter, Resynchronizer, _ResyncSource, split_batches
from paxos.errors import RequestRefused
from paxos.logging.setup import logger
from statemachines.config_copy.machine import MODE_REPAIR
from statemachines.config_copy.requests import CopyPosition
from tests.edge.shop import Cloud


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


@pytest.mark.slow
@pytest.mark.parametrize("is_interrupted", [False, True])
@trio_test
async def test_values_from_a_refused_source_are_not_reused(tmp_path, monkeypatch, is_interrupted):
    cloud, other = Cloud(tmp_path), Cloud(tmp_path)

    async def refuse(*_):
        raise RequestRefused("refused")

    async def load(source, check_source):
        target = CopyPosition(node.status()["cluster_id"], ("site/",), 0)
        await resynchronizer.load(
            source.client,
            target,
            MODE_REPAIR,
            max_age=None,
            check_source=check_source,
        )

    async with cloud.up() as node, other.up(data="other") as stranger:
        await node.client.config.put("site/code", "ours")
        await stranger.client.config.put("site/code", "them")  # at the same revision
        async with cloud.edge():
            pass
        # With an unrelated upstream, the edge's own follower leaves the copy alone.
        async with other.edge() as edge:
            resynchronizer = Resynchronizer(
                CONFIG_MACHINE, edge.client, RateLimiter(2**20), logger()
            )
            with monkeypatch.context() as patches:
                if is_interrupted:  # before the last check
                    patches.setattr(_ResyncSource, "catch_up", refuse)
                with pytest.RaisesGroup(RequestRefused, allow_unwrapped=True):
                    await load(stranger, refuse)
            await load(node, trio.lowlevel.checkpoint)
            assert (await edge.client.config.get("site/code")).value == "ours"
