"""Slow links cause no election, and no transport prevents a needed one. All times are virtual."""

import math

import pytest
import trio

from paxos.client import leases
from paxos.runtime.network.connections import FRAGMENT_TIMEOUT_S
from tests.runtime.shaped_cluster import longest_write_pause, open_shaped_cluster
from transports.memory import MemoryChannel


@pytest.mark.slow
async def test_large_writes_on_uniformly_slow_links_keep_the_leader_and_a_lock(
    autojump_clock, monkeypatch
):
    # Each write takes 7.2 s. Longer timeouts after fruitless elections would lose the lock here.
    monkeypatch.setattr(leases, "read_elapsed_s", trio.current_time)
    async with (
        open_shaped_cluster() as cluster,
        cluster.open_client() as holder,
        cluster.open_client() as writer,
        holder.lock("job"),  # raises if the lock is lost
    ):
        ballot, started_at = cluster.ballot, trio.current_time()
        cluster.bytes_per_s = lambda source, target: 125_000
        for _ in range(5):
            await writer.config.put("large", "x" * 900_000)
        assert trio.current_time() - started_at < 1.25 * 5 * 7.2
        assert cluster.ballot == ballot


async def wake_spuriously(cluster):
    while True:
        await trio.sleep(0.1)
        for direction in cluster.directions:
            direction.wake_receiver()


@pytest.mark.parametrize(
    ("is_amid_frame", "pause_s_max", "step_down_s"),
    [
        pytest.param(None, 3.0, 4.0, id="plain channel"),
        pytest.param(False, 3.0, 4.0, id="cut between frames"),
        pytest.param(
            True, 5.0, FRAGMENT_TIMEOUT_S + 1, id="cut in a frame", marks=pytest.mark.slow
        ),
    ],
)
async def test_spurious_wakeups_do_not_prevent_failover(
    autojump_clock, monkeypatch, is_amid_frame, pause_s_max, step_down_s
):
    if is_amid_frame is not None:
        monkeypatch.setattr(MemoryChannel, "held_bytes", 0, raising=False)
        monkeypatch.setattr(MemoryChannel, "is_amid_frame", is_amid_frame, raising=False)
    async with open_shaped_cluster() as cluster, cluster.open_client() as client:
        await client.config.put("small", 0)
        (leader,) = cluster.leaders
        cluster.nursery.start_soon(wake_spuriously, cluster)
        cluster.bytes_per_s = lambda *link: 0 if leader in link else math.inf
        cluster.cut("client", leader)
        assert await longest_write_pause(client, step_down_s) < pause_s_max
        assert leader not in cluster.leaders


@pytest.mark.slow
@pytest.mark.parametrize("round_trip_s", [0.3, 0.6])
async def test_distant_follower_on_a_fast_link_catches_up_under_load(autojump_clock, round_trip_s):
    async with open_shaped_cluster() as cluster, cluster.open_client() as client:
        (leader,) = cluster.leaders
        near, distant = sorted(set(cluster.nodes) - {leader})
        cluster.delay_s = lambda *link: round_trip_s / 2 * (distant in link)
        for change_link, writes in ((cluster.cut, 40), (cluster.heal, 80)):
            change_link(distant, leader)
            change_link(distant, near)
            for _ in range(writes):
                await client.config.put("large", "x" * 70_000)
                await trio.sleep(0.1)
        slots = {name: node.replica.learner.decided_through for name, node in cluster.nodes.items()}
        assert slots[leader] - slots[distant] <= round_trip_s / 0.1
