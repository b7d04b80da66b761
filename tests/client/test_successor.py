"""Clients and workers whose cluster is replaced by another at the same URL. Time is virtual."""

import secrets
from dataclasses import replace

import pytest
import trio

import paxos
from paxos.cluster.lineage import derive_origin
from paxos.core.serving.policy import POLICY_MACHINE, REVOKED, Policy, Rule, policy_command
from paxos.error_texts import OtherCluster
from paxos.policy.reads import follow_policy
from paxos.support.exception_groups import unwrap_groups
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import node_spec
from statemachines.worker.worker import TaskWorker

pytestmark = pytest.mark.usefixtures("autojump_clock")


@pytest.fixture
def first():
    return paxos.memory_cluster(1)


def unrelated(old):
    nodes = tuple(replace(each, url=old.urls[1]) for each in paxos.memory_cluster(1).nodes)
    return replace(old, cluster=secrets.token_hex(16), nodes=nodes, origin=None)


def restored(old, now_us=1, urls=None):
    """Return the cluster that a restore to before the first write creates."""
    old_urls = old.urls.values()
    origin = derive_origin(
        old.lineage, 0, old_urls=old_urls, new_urls=urls or old_urls, now_us=now_us
    )
    return replace(unrelated(old), origin=origin)


def copied(old):
    return restored(old, urls=["tcp://staging:7001"])


def serve(cluster):
    return paxos.open_node(cluster, 1, machines={}, builtins=True)


@pytest.mark.parametrize("has_follower_reads", [False, True])
async def test_client_reports_each_restore_once_and_then_follows(first, has_follower_reads):
    url = first.urls[1]
    redone = restored(first, now_us=2)
    after_missed_ones = restored(restored(restored(redone)))
    async with paxos.open_client(url, near=url if has_follower_reads else None) as client:
        async with serve(first):
            for number in range(20):
                await client.config.put("key", number)
        for cluster in (restored(first), redone, after_missed_ones):
            async with serve(cluster):
                await trio.sleep(1)
                assert (await client.status())[url]["cluster_id"] == cluster.cluster
                with pytest.raises(paxos.ClusterReplaced, match=cluster.cluster):
                    await client.config.get("key")
                assert (await client.config.get("key", level="session")).value is None
                await client.config.put("key", "new")
                assert client.cluster == cluster.cluster


@pytest.mark.parametrize("case", ["pinned", "copy", "unrelated", "predecessor"])
async def test_client_refuses_a_cluster_that_it_may_not_follow(first, case):
    own = restored(first)
    others = {"pinned": restored(own), "copy": copied(own), "unrelated": unrelated(own)}
    async with paxos.open_client(own if case == "pinned" else own.urls[1]) as client:
        async with serve(own):
            await client.config.put("key", 1)
        async with serve(others.get(case, first)):
            for _ in range(2):
                with pytest.raises(paxos.ConnectionDenied) as denied:
                    await client.config.get("key")
                assert type(denied.value) is OtherCluster
            assert not (await client.status())[own.urls[1]]["reachable"]


async def test_restore_ends_watches_and_locks_before_the_next_renewal(first):
    async def watch():
        with pytest.raises(paxos.ClusterReplaced):
            await anext(client.config.watch("key"))

    async def hold():
        with pytest.raises(paxos.LeaseLost):
            async with client.lock("job", seconds=600):
                await trio.sleep_forever()

    async with paxos.open_client(first.urls[1]) as client, trio.open_nursery() as nursery:
        async with serve(first):
            nursery.start_soon(watch)
            nursery.start_soon(hold)
            await trio.sleep(5)
        async with serve(restored(first)):
            await trio.sleep(10)
            assert not nursery.child_tasks


async def test_block_whose_release_meets_the_successor_has_lost_its_lock(first):
    async with paxos.open_client(first.urls[1]) as client, trio.open_nursery() as nursery:

        async def hold(task_status):
            with pytest.raises(paxos.LeaseLost):
                async with client.lock("job", seconds=600):
                    task_status.started()
                    await trio.sleep(30)

        async with serve(first):
            await nursery.start(hold)
        async with serve(restored(first)):
            await trio.sleep(40)


async def run_worker_through_restore(first, target):
    """Return once the worker has registered with the successor."""
    send, events = trio.open_memory_channel(100)

    async def registered():
        async for event in events:
            if event.what == "registered":
                return

    with unwrap_groups(), trio.fail_after(120):
        async with paxos.open_client(target) as client, trio.open_nursery() as nursery:
            worker = TaskWorker(
                TaskLogClient(client),
                node_spec("w", "cloud", lease=10_000_000),
                {},
                observe=send.send_nowait,
            )
            nursery.start_soon(worker.run)
            for cluster in (first, restored(first)):
                async with serve(cluster):
                    await registered()
            nursery.cancel_scope.cancel()
    return client.cluster


async def test_worker_follows_a_successor(first):
    assert await run_worker_through_restore(first, first.urls[1]) != first.cluster


async def test_pinned_worker_fails_instead_of_idling(first):
    with pytest.raises(paxos.ConnectionDenied, match=first.cluster):
        await run_worker_through_restore(first, first)


async def test_reader_of_the_policy_notices_another_policy_of_the_same_slot(first):
    seen = []
    async with paxos.open_client(first.urls[1]) as client, trio.open_nursery() as nursery:
        nursery.start_soon(follow_policy, client, Policy(), seen.append)
        for cluster, serial in ((first, "1"), (restored(first), "2")):
            async with serve(cluster) as node:
                await node.client.submit(
                    POLICY_MACHINE, policy_command(add=[Rule(REVOKED, serial)])
                )
                await trio.sleep(10)
        nursery.cancel_scope.cancel()
    assert [each.values(REVOKED) for each in seen] == [["1"], ["2"]]
    assert seen[0].slot == seen[1].slot
