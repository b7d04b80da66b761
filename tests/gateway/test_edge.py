"""The gateway in front of an edge."""

from __future__ import annotations

import pytest

from paxos.client.access import Access
from paxos.core.acl import Grant
from paxos.edge import reporting
from paxos.edge.site import open_edge
from paxos.fleet.reports import EdgeReport
from paxos.gateway.wire.rpc import StatusCode
from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import Put, Range
from tests.edge.loopback import ANY_PORT, Cluster, wait_for_value
from tests.gateway.gateways import gateway_of
from tests.security.clusters import found, node_of

PREFIX = {"key": b"/service/db/", "range_end": b"/service/db0"}


@pytest.mark.slow
async def test_edge_serves_reads_and_watches_after_a_restart_without_its_cluster(tmp_path):
    cluster = Cluster(tmp_path / "cluster")

    def edge():
        return open_edge([cluster.url], tmp_path / "edge", scope=["/service/"], listen=ANY_PORT)

    async with cluster.up() as client:
        kv = KvClient(client)
        _, lease, _ = await kv.grant(600)
        await kv.put(Put(b"/service/db/leader", b"one", lease))
        async with edge() as node, gateway_of([node.url]) as gateway:
            assert node.status()["edge"]["site"] == "/service"
            async with gateway.stream("Watch") as stream:
                await stream.send(create_request=PREFIX)
                await stream.receive()
                revision = (await kv.put(Put(b"/service/db/\xff", b"two"))).revision
                (event,) = (await stream.receive()).events
    assert event.kv.mod_revision == revision

    async with edge() as node, gateway_of([node.url]) as gateway:
        await gateway.client.config.put("/service/db/leader", "pending")
        leader, other = (await gateway.call("Range", **PREFIX)).kvs
        assert (leader.value, leader.lease, other) == (b"one", lease, event.kv)
        assert (await gateway.call("Txn", success=[{"request_range": PREFIX}])).succeeded
        async with gateway.stream("Watch", {"hasleader": "true"}) as stream:
            await stream.send(create_request={**PREFIX, "start_revision": revision})
            await stream.receive()
            assert list((await stream.receive()).events) == [event]
            await stream.send(create_request={"key": b"/", "range_end": b"0"})
            assert "not in the scope of this edge" in (await stream.receive()).cancel_reason
        code, text = await gateway.error("Range", key=b"/service/", range_end=b"\0")
        assert (code, "not in the scope of this edge" in text) == (
            StatusCode.FAILED_PRECONDITION,
            True,
        )
        for method, fields in (
            ("Put", {"key": b"/service/a"}),
            ("DeleteRange", PREFIX),
            ("LeaseGrant", {"TTL": 5}),
            ("Lock", {"name": b"/service/lock", "lease": lease}),
        ):
            code, text = await gateway.error(method, **fields)
            assert (code, "an edge cannot do this" in text) == (
                StatusCode.FAILED_PRECONDITION,
                True,
            )


async def test_edge_with_grants_on_a_slash_prefixed_path_uploads_writes_and_status(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(reporting, "DEBOUNCE_S", 0)
    monkeypatch.setattr(reporting, "JITTER_S", 0)
    secure = found(tmp_path / "cluster")
    async with node_of(secure) as node:
        grants = [Grant("admin", right, "config", "/service") for right in ("read", "write")]
        await Access(node.client).grant(Grant("node 1", "administer"), *grants)
        await KvClient(node.client).put(Put(b"/service//odd", b"1"))
        async with (
            open_edge(secure, tmp_path / "edge", scope=["/service/"], listen=ANY_PORT) as edge,
            gateway_of([edge.url]) as gateway,
        ):
            assert (await gateway.call("Range", key=b"/service//odd")).count == 1
            await edge.client.config.put("/service/fps", 25)
            await wait_for_value(node.client, "/service/fps", 25, "/service/")
            reports = EdgeConfigClient(node.client).watch("/service/.edge/reports/", after=0)
            report = EdgeReport.decode((await anext(reports)).value)
        assert report.covers_all_keys
        assert report.sync_status.revision >= 2
        assert (await KvClient(node.client).range(Range(b"/service/fps"))).count == 1
