"""Routing of follower reads to the client's preferred replica."""

from __future__ import annotations

import math
from typing import Any

import pytest
import trio

import paxos
from paxos.client.follower_reads import FAILBACK_INTERVAL_S
from paxos.core.errors import ConfigurationInvalid

pytestmark = pytest.mark.usefixtures("autojump_clock")


async def follower_of(cluster: Any) -> int:
    leader = await cluster.leader()
    return next(node for node in cluster.nodes if node != leader)


async def test_preferred_follower_serves_reads_with_read_your_writes(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start()
        follower = await follower_of(cluster)
        async with cluster.client(near=follower) as client:
            for count in range(1, 4):
                done = await client.submit(ledger_name, b"x")
                asked: list[dict[str, Any]] = [{}, {"max_age": 60}, {"level": "session"}]
                for fresh in asked:
                    answer = await client.read(ledger_name, b"", **fresh)
                    assert (answer.data, answer.slot) == (b"%d" % count, done.slot)
            assert client.seen_through == done.slot
            assert await client.read_barrier() >= done.slot
            many = await client.read_many(ledger_name, [b"", b""], max_age=60)
            assert [each.data for each in many if isinstance(each, paxos.Done)] == [b"3", b"3"]
            assert (await client.watch_once(ledger_name, b"2")).data == b"3"
            assert cluster.nodes[follower].status()["connections"] == 1


@pytest.mark.slow
async def test_reads_fail_over_from_the_preferred_replica_and_return_to_it(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start()
        follower = await follower_of(cluster)
        url = cluster.file.node(follower).url
        async with cluster.client(near=url) as client:
            await client.submit(ledger_name, b"x")
            await cluster.kill(follower)
            assert (await client.read(ledger_name, b"")).data == b"1"
            await trio.sleep(2 * FAILBACK_INTERVAL_S)
            assert (await client.read(ledger_name, b"")).data == b"1"
            await cluster.start(follower)
            await trio.sleep(2 * FAILBACK_INTERVAL_S)
            assert (await client.read(ledger_name, b"", max_age=60)).data == b"1"
            assert cluster.nodes[follower].status()["connections"] == 1


@pytest.mark.slow
async def test_wrong_preferred_url_is_logged_once(memory_cluster, ledger_name, caplog):
    async with memory_cluster() as cluster:
        await cluster.start()
        typo = cluster.file.node(1).url + "0"
        async with cluster.client(near=typo) as client:
            assert (await client.read(ledger_name, b"")).data == b"0"
            await trio.sleep(10 * FAILBACK_INTERVAL_S)
    assert caplog.text.count(f"reads go to another replica until {typo} is reachable") == 1


async def test_follower_reads_end_on_cancellation_timeout_and_close(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster, cluster.client(near=2) as client:
        told: list[Any] = []
        with trio.move_on_after(1) as scope:
            await client.read_many(ledger_name, [b""] * 3)
        assert scope.cancelled_caught
        with pytest.raises(paxos.NoReplicaReachable):
            await client.read(ledger_name, b"", timeout=1)
        client.read_nowait(ledger_name, [b""], lambda *ended: told.append(ended))
        client.close()
        assert [type(outcome) for _, outcome in told] == [paxos.Unknown]


async def test_invalid_near_or_max_age_argument_raises(
    ledger_name: str,
) -> None:
    cluster = paxos.memory_cluster(3)
    with pytest.raises(ConfigurationInvalid, match="there is no node 9"):
        async with paxos.open_client(cluster, near=9):
            pass
    with pytest.raises(ConfigurationInvalid, match="needs a cluster file"):
        async with paxos.open_client(list(cluster.urls.values()), near=1):
            pass
    async with paxos.open_client(cluster) as client:
        for max_age in (-1, math.nan, math.inf):
            with pytest.raises(ValueError, match="must be from 0 to"):
                await client.read(ledger_name, b"", max_age=max_age)
        with pytest.raises(ValueError, match="not both"):
            await client.config.get("fps", level="local", max_age=1)
