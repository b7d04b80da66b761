"""Lease renewal on virtual time: how long a holder considers its lease valid when renewals fail."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import chain, repeat
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from paxos.client import leases
from paxos.client.leases import KeptLease
from paxos.errors import OutcomeUnknown
from statemachines.edge_config.client import LeaseEnded

SECONDS = 10.0


class Cluster:
    """Grants and renews leases. ``answer`` decides the outcome of a renewal."""

    def __init__(self) -> None:
        self.renewals: list[float] = []
        self.ended: list[int] = []
        self.granted = 1
        self.answer: Callable[[], Awaitable[object]] = trio.lowlevel.checkpoint

    async def grant(self, seconds: float) -> Any:
        assert seconds == SECONDS
        self.granted += 1
        return SimpleNamespace(lease=self.granted)

    async def renew(self, lease: int) -> None:
        self.renewals.append(trio.current_time())
        await self.answer()

    async def end(self, lease: int) -> None:
        self.ended.append(lease)


@pytest.fixture
def elapsed(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Virtual time, and how long the machine slept, which trio's clock does not count."""
    slept = SimpleNamespace(seconds=0.0)
    monkeypatch.setattr(leases, "read_elapsed_s", lambda: trio.current_time() + slept.seconds)
    return slept


Scenario = Callable[[Cluster, KeptLease], Awaitable[None]]


def run_scenario(story: Scenario, **named: Any) -> Cluster:
    cluster = Cluster()

    async def main() -> None:
        kept = KeptLease(
            cluster,  # type: ignore[arg-type]
            1,
            SECONDS,
            trio.current_time(),
            named.get("renewed"),
            lambda function: function(),
        )
        with trio.fail_after(1000):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(kept.run)
                nursery.start_soon(leases.wake_after_suspend, [kept])
                await story(cluster, kept)
                nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))
    return cluster


pytestmark = pytest.mark.usefixtures("elapsed")


def test_renewed_lease_is_held_until_dropped() -> None:
    async def story(cluster: Cluster, kept: KeptLease) -> None:
        await trio.sleep(100)
        assert not kept.lost
        assert len(cluster.renewals) in (29, 30)  # every third of its length
        kept.drop()
        await trio.sleep(1)
        assert cluster.ended == [1]
        assert kept.lost

    run_scenario(story)


def test_lease_is_lost_at_90_percent_of_ttl_after_last_acked_renewal_was_sent() -> None:
    async def story(cluster: Cluster, kept: KeptLease) -> None:
        told = trio.Event()
        kept.when_lost(told.set)

        async def slowly() -> None:
            await trio.sleep(2)
            cluster.answer = trio.sleep_forever  # the next ones are not answered

        cluster.answer = slowly
        await told.wait()
        assert trio.current_time() - cluster.renewals[0] == pytest.approx(0.9 * SECONDS)
        assert kept.lost
        cluster.answer = trio.lowlevel.checkpoint
        await trio.sleep(100)
        assert kept.lost  # permanently
        assert cluster.ended == [1]

    run_scenario(story)


@pytest.mark.parametrize("reads_before_expiry", range(1, 7))
def test_lease_may_expire_between_any_two_reads_of_the_clock(reads_before_expiry) -> None:
    """A process can be descheduled at any point, and then must lose only its lease."""
    times = chain(repeat(SECONDS / 2, reads_before_expiry), repeat(SECONDS))
    cluster = Cluster()
    cluster.answer = trio.sleep_forever
    kept = KeptLease(cluster, 1, SECONDS, 0.0, None, lambda call: call(), partial(next, times))
    trio.run(kept.run, clock=MockClock(autojump_threshold=0))
    assert kept.lost
    assert cluster.ended == [1]


def test_renewal_with_unknown_outcome_is_retried() -> None:
    async def story(cluster: Cluster, kept: KeptLease) -> None:
        async def unknown() -> None:
            cluster.answer = trio.lowlevel.checkpoint
            raise OutcomeUnknown("no answer in time")

        cluster.answer = unknown
        await trio.sleep(5)
        assert cluster.renewals[1] - cluster.renewals[0] == pytest.approx(leases.RETRY_DELAY_S)
        await trio.sleep(100)
        assert not kept.lost

    run_scenario(story)


def test_lease_is_lost_immediately_when_the_cluster_reports_it_expired() -> None:
    async def story(cluster: Cluster, kept: KeptLease) -> None:
        async def over() -> None:
            raise LeaseEnded(1)

        cluster.answer = over
        told = trio.Event()
        kept.when_lost(told.set)
        await told.wait()
        assert trio.current_time() == cluster.renewals[0]
        late = trio.Event()
        kept.when_lost(late.set)
        assert late.is_set()

    run_scenario(story)


def test_lease_is_lost_during_system_suspend(elapsed: SimpleNamespace) -> None:
    async def story(cluster: Cluster, kept: KeptLease) -> None:
        told = trio.Event()
        kept.when_lost(told.set)
        await trio.sleep(0.5)
        elapsed.seconds = 9.5
        assert kept.lost  # before anything else was done
        await told.wait()
        assert trio.current_time() <= 0.5 + leases.SUSPEND_CHECK_INTERVAL_S
        assert cluster.renewals == []

    run_scenario(story)


def test_suspend_during_an_unanswered_renewal_is_noticed_in_time(elapsed: SimpleNamespace) -> None:
    async def story(cluster: Cluster, kept: KeptLease) -> None:
        told = trio.Event()
        kept.when_lost(told.set)
        cluster.answer = trio.sleep_forever
        await trio.sleep(3.5)
        assert len(cluster.renewals) == 1
        elapsed.seconds = 3600
        await told.wait()
        assert trio.current_time() <= 3.5 + leases.SUSPEND_CHECK_INTERVAL_S

    run_scenario(story)


def test_expired_lease_with_a_recreate_callback_is_replaced() -> None:
    written = []

    async def renewed(_store: Any, lease: int) -> None:
        written.append(lease)

    async def story(cluster: Cluster, kept: KeptLease) -> None:
        async def over() -> None:
            cluster.answer = trio.lowlevel.checkpoint
            raise LeaseEnded(1)

        cluster.answer = over
        await trio.sleep(50)
        assert (written, kept.lease, kept.lost) == ([2], 2, False)

    run_scenario(story, renewed=renewed)


def test_forked_child_neither_holds_nor_revokes_the_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(cluster: Cluster, kept: KeptLease) -> None:
        with monkeypatch.context() as child:
            child.setattr(os, "getpid", lambda: 1)
            assert kept.lost
            kept.drop()
        await trio.sleep(50)
        assert not kept.lost
        assert cluster.ended == []

    run_scenario(story)
