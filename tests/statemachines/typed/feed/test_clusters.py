"""The change feed through real nodes and each kind of client."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

import pytest
import trio
from trio.testing import MockClock

import paxos
from paxos import typed
from paxos.cli.cluster.status import _describe_feeds
from paxos.monitoring.metrics import PrometheusCollector
from paxos.testing.processes import free_base_port
from tests.statemachines.typed.feed.tenants import Block, PardonSoon, machine, publish, published
from tests.waiting import until, wait_until

MACHINES = {"tenants": machine}


def summary(batch):
    return [(each.kind, each.key, each.value) for each in batch.changes if each.field == "blocked"]


async def next_changes(batches):
    """Skip the batches in which only the cursor advances."""
    async for batch in batches:
        if batch.changes:
            return batch
    raise AssertionError("the feed has ended")


def run_in_trio(scenario):
    trio.run(scenario, clock=MockClock(autojump_threshold=0))


@pytest.mark.slow
@pytest.mark.parametrize("run", [run_in_trio, lambda f: asyncio.run(f())], ids=["trio", "asyncio"])
def test_async_client_gets_the_changes_of_commands_and_timers(run):
    async def scenario():
        async with paxos.open_local(MACHINES) as client:
            tenants = typed.Client(client, "tenants")
            await tenants.submit(Block({"a": "spam"}))
            batches = tenants.changes(machine())
            assert summary(await anext(batches)) == [("reset", None, None), ("copy", "a", "spam")]
            await tenants.submit(PardonSoon())
            assert summary(await next_changes(batches)) == [("delete", "a", None)]

    run(scenario)


def test_blocking_iterator_goes_on_after_a_timeout():
    with paxos.blocking.open_local(MACHINES, replicas=1) as client:
        tenants = typed.BlockingClient(client, "tenants")
        tenants.submit(Block({}))
        batches = tenants.changes(
            machine(), after=next(tenants.changes(machine())).cursor, timeout=0.05
        )
        with pytest.raises(paxos.RequestRefused):
            list(batches)
        tenants.submit(Block({"a": "spam"}))

        def next_summary():
            with suppress(paxos.RequestRefused):  # a busy machine misses the timeout
                return summary(next(batches))

        assert wait_until(next_summary) == [("put", "a", "spam")]


@pytest.mark.slow
def test_change_on_which_the_replicas_disagree_never_leaves():
    async def scenario():
        async with paxos.open_local(MACHINES) as client, trio.open_nursery() as nursery:
            tenants = typed.Client(client, "tenants")
            await tenants.submit(Block({}))
            batches = tenants.changes(machine(), timeout=5)
            await anext(batches)

            async def submit():
                with pytest.raises(paxos.OutcomeUnknown):
                    await tenants.submit(Block({"a": "?"}), timeout=2)

            nursery.start_soon(submit)
            with pytest.raises(paxos.RequestRefused):
                await next_changes(batches)

    run_in_trio(scenario)


def test_replica_without_a_feed_refuses_and_names_the_fix():
    async def scenario():
        async with paxos.open_local({"tenants": partial(machine, ())}, replicas=1) as client:
            with pytest.raises(paxos.RequestRefused, match=r"feed=\[...\]\), and deploy"):
                await anext(typed.Client(client, "tenants").changes(machine()))

    run_in_trio(scenario)


@pytest.fixture
def open_node(tmp_path):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"

    def open_node(data, **options):
        return paxos.open_node(
            data=tmp_path / data,
            url=url,
            peers=[url],
            archive=tmp_path / "archive",
            machines=MACHINES,
            builtins=True,
            **options,
        )

    open_node.url = url
    return open_node


@pytest.mark.slow
def test_status_and_metrics_show_the_buffer_and_a_purge_erases_it(open_node, tmp_path):
    def is_on_disk():
        files = (each for each in (tmp_path / "a").rglob("*") if each.is_file())
        return any(b"ann@example.org" in each.read_bytes() for each in files)

    async def scenario():
        async with open_node("a") as node:
            tenants = typed.Client(node.client, "tenants")
            await tenants.submit_many([Block({"ann@example.org": r}) for r in ("spam", None)])
            status = node.status()
            usage = status["feeds"]["tenants"]
            assert 0 < usage["bytes"] < usage["bytes_max"] == 32 << 20
            assert _describe_feeds([status, {"feeds": None}])[0].startswith(
                "change feed of tenants"
            )
            text = PrometheusCollector(None).text(node.metrics()).decode()
            for name in "bytes", "limit_bytes", "seconds":
                assert f'paxos_feed_{name}{{machine="tenants"}}' in text
            await node.client.take_snapshot(open_node.url)
            assert is_on_disk()
            await node.client.purge()
            assert not is_on_disk()

    trio.run(scenario)


@pytest.mark.slow
def test_consumers_and_a_publisher_run_through_a_restore(open_node):
    async def archived(node):
        slot = node.applied_through
        await until(
            lambda: (node.status()["archive"]["archived_through"] or 0) >= slot, "the archive"
        )

    async def scenario():
        async with paxos.open_client([open_node.url]) as client, trio.open_nursery() as nursery:
            tenants = typed.Client(client, "tenants")
            async with open_node("a") as node:
                await tenants.submit(Block({"a": "kept"}))
                early = await anext(tenants.changes(machine()))
                nursery.start_soon(publish, client)
                await until(partial(published, client))
                await tenants.submit(Block({"b": "kept"}))
                slot = node.applied_through
                await tenants.submit(Block({"c": "lost"}))
                late = await anext(tenants.changes(machine()))
                await until(partial(has, client, {"a": "kept", "b": "kept", "c": "lost"}))
                await archived(node)
            async with open_node("b", restore=str(slot)) as node:
                restored = typed.Client(node.client, "tenants")
                await restored.submit(Block({"d": "new"}))
                batch = await anext(restored.changes(machine(), after=early.cursor))
                assert [(each.field, each.key) for each in batch.changes] == [
                    ("blocked", "b"),
                    ("next_id", None),
                    ("blocked", "d"),
                ]
                with pytest.raises(typed.CursorLost, match="belongs to cluster"):
                    await anext(restored.changes(machine(), after=late.cursor))
                await until(partial(has, node.client, {"a": "kept", "b": "kept", "d": "new"}))
                nursery.cancel_scope.cancel()

    trio.run(scenario)


async def has(client, expected):
    return await published(client) == expected
