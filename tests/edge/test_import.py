"""An import at an edge adapts to the edge's limits, which are lower than the cluster's."""

from __future__ import annotations

import asyncio
import random

import msgpack
import pytest
import trio
from trio.testing import trio_test

import paxos
from paxos.fleet.schemas import Schemas
from paxos.fleet.validating_store import ValidatingStore
from statemachines.common.client import BatchOutcome
from statemachines.common.snapshot_records import read_records
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config.bulk_import import BulkImport
from statemachines.edge_config.client import JSON, Condition, EdgeConfigClient, Put, VerbatimKey
from statemachines.edge_config.format import DEFAULT_LIMITS, EdgeConfigLimits
from tests.edge import loopback
from tests.edge.upload_fakes import Cluster, Edge
from tests.statemachines.config_copy.replication import follow


def settings(count, value=b"5", key="site-7/{:04}"):
    return [Put(VerbatimKey(key.format(number)), value, JSON) for number in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("entries", "has_schema"),
    [
        (settings(127), False),
        (settings(700), False),
        (settings(126), True),
        (settings(700), True),
        (settings(100, key="site-7/{:04}" + "k" * 20_000), False),
        (settings(120, b'"%s"' % (b"v" * 100_000)), False),
    ],
    ids=["127 keys", "700 keys", "126 keys, schema", "700 keys, schema", "long keys", "12 MB"],
)
@trio_test
async def test_import_beyond_a_limit_of_the_edge_writes_every_key(tmp_path, entries, has_schema):
    cluster, counts = loopback.Cluster(tmp_path / "cluster"), []
    async with cluster.up() as client:
        if has_schema:
            await Schemas(client).set("site-7", {"maximum": 9})
        await client.config.put("site-7/ready", 1)
        scope = ["site-7/", ".schemas"]  # a schema adds a condition to each transaction
        async with loopback.edge_client(cluster.url, tmp_path / "edge", scope) as edge:
            await loopback.wait_for_value(edge, "site-7/ready", 1)
            store = ValidatingStore(edge)
            result = await store.import_entries(entries, counts.append)
            keys = [item.key async for item in store.items("site-7/0")]
    assert keys == [each.key for each in entries]
    assert (result.entries, result.transactions) == (counts[-1], len(counts))
    assert counts[-1] == len(entries)


@pytest.mark.slow
@trio_test
async def test_asyncio_client_waits_for_a_full_edge(tmp_path):
    async def write(url):
        async with paxos.open_client([url]) as client:
            entries = settings(120, b'"%s"' % (b"v" * 100_000))
            return await EdgeConfigClient(client).import_entries(entries)

    cluster = loopback.Cluster(tmp_path / "cluster")
    async with cluster.up() as client:
        await client.config.put("site-7/ready", 1)
        async with loopback.edge_client(cluster.url, tmp_path / "edge") as edge:
            await loopback.wait_for_value(edge, "site-7/ready", 1)
            result = await trio.to_thread.run_sync(asyncio.run, write(edge.urls[0]))
    assert result.entries == 120


class OfflineEdge(Edge):
    waited_s = 0.0

    async def _execute_batch(self, machine, commands):
        outcomes = []
        for command in commands:
            try:
                outcomes.append(await self.execute(machine, command))
            except paxos.CommandFailed as error:
                outcomes.append(error)
        return BatchOutcome(outcomes, 0.01, 10)

    async def _sleep(self, seconds):
        self.waited_s += seconds


@trio_test
async def test_import_at_a_full_edge_without_a_cluster_fails_after_the_timeout(monkeypatch):
    monkeypatch.setattr("statemachines.config_copy.outbox.OUTBOX_WRITES_MAX", 2)
    edge, counts = OfflineEdge(Cluster(random.Random(1))), []
    with pytest.raises(paxos.CommandFailed, match="wait for the cluster") as raised:
        await EdgeConfigClient(edge).import_entries(settings(600, key="a/{:04}"), counts.append)
    assert edge.waited_s == pytest.approx(10)
    assert counts == [64, 128]
    assert raised.value.__notes__[-1] == "not written: 472 keys, a/0128 to a/0599"


@pytest.mark.parametrize("conditions", [[], [Condition("g/guard", "revision", "==", 0)]])
@pytest.mark.parametrize("count", [64, 65, 126, 700])
@trio_test
async def test_import_leaves_a_snapshot_that_release_1_0_can_restore(count, conditions):
    edge = OfflineEdge(Cluster(random.Random(1)))
    bulk = BulkImport(settings(count, key="a/{:04}"), DEFAULT_LIMITS)
    assert await bulk.send(EdgeConfigClient(edge)._caller, lambda _: None, conditions)
    assert bulk.result.entries == count
    for record in read_records(edge.machine.snapshot()):
        msgpack.unpackb(msgpack.packb(record), max_array_len=64)


@trio_test
async def test_import_at_an_edge_with_a_low_key_limit_adapts_to_it():
    edge, counts = OfflineEdge(Cluster(random.Random(1))), []
    edge.machine = ConfigCopy(EdgeConfigLimits(operations_max=42))
    follow(edge.cluster.machine, edge.machine)
    await EdgeConfigClient(edge).import_entries(settings(41, key="a/{:04}"), counts.append)
    assert counts == [40, 41]


@pytest.mark.parametrize("count", [10, 100, 300])
@trio_test
async def test_import_with_a_key_outside_the_scope_writes_nothing(count):
    edge = OfflineEdge(Cluster(random.Random(1)))
    entries = [*settings(count, key="a/{:04}"), Put("b/1", b"5")]
    with pytest.raises(paxos.CommandFailed, match="'b/1' is not in the scope of this edge"):
        await EdgeConfigClient(edge).import_entries(entries)
    assert edge.head() is None
