"""Locks under trio's ``MockClock``, where the holder must renew by the cluster's virtual time."""

from __future__ import annotations

import pytest
import trio

from tests.runtime.shaped_cluster import open_shaped_cluster


@pytest.mark.slow
@pytest.mark.parametrize("burst", [0, 6_000])
async def test_lock_outlasts_its_lease_and_a_burst_of_its_holders_writes(autojump_clock, burst):
    async with (
        open_shaped_cluster() as cluster,
        cluster.open_client() as holder,
        cluster.open_client() as rival,
        holder.lock("job"),  # raises if the lock is lost
        trio.open_nursery() as writers,
    ):
        cluster.bytes_per_s = lambda source, target: 125_000  # so that a renewal meets the burst
        for _ in range(burst):
            writers.start_soon(holder.config.put, "key", "x" * 100)
        with trio.move_on_after(25):
            async with rival.lock("job"):
                pytest.fail("two clients hold the lock")


async def test_client_tells_its_leader_probe_whether_it_holds_leases(autojump_clock):
    async with open_shaped_cluster() as cluster, cluster.open_client() as client:
        assert not client._core.holds_leases()
        async with client.lock("job"):
            await trio.sleep(1)
            assert client._core.holds_leases()
        await trio.sleep(1)
        assert not client._core.holds_leases()
