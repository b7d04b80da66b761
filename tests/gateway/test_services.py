"""The KV, Lease and cluster services, and the errors that their clients see."""

from __future__ import annotations

import json
from urllib.parse import urlsplit

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import wait_all_tasks_blocked

from paxos import errors
from paxos.client.client import Client
from paxos.gateway import leader_probe, leases
from paxos.gateway.errors import NO_LEADER, TIMED_OUT, to_rpc_error
from paxos.gateway.wire.rpc import RpcError, StatusCode
from statemachines.edge_config.kv import types
from statemachines.edge_config.kv.client import KvClient
from tests.gateway.gateways import Cluster, gateway_of, running
from tests.waiting import until

HAS_LEADER = {"hasleader": "true"}


async def page(gateway, path):
    url = urlsplit(gateway.url)
    async with await trio.open_tcp_stream(url.hostname, url.port) as stream:
        await stream.send_all(
            f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode()
        )
        head, _, body = b"".join([chunk async for chunk in stream]).partition(b"\r\n\r\n")
    return int(head.split()[1]), json.loads(body) if b"/json" in head else body.decode()


async def test_etcd_and_native_apis_see_the_same_keys_and_revisions():
    async with running() as gateway:
        put = await gateway.call("Put", key=b"a/b", value=b"1")
        native = await gateway.client.config.get("a/b")
        assert native.revision == put.header.revision == 2

        await gateway.client.config.put("a/c", b"2")
        found = await gateway.call("Range", key=b"a/", range_end=b"a0")
        assert [(kv.key, kv.value, kv.mod_revision) for kv in found.kvs] == [
            (b"a/b", b"1", 2),
            (b"a/c", b"2", 3),
        ]


async def test_nested_transaction_returns_a_response_for_each_operation():
    async with running() as gateway:
        await gateway.call("Put", key=b"a", value=b"1")
        nested = {"failure": [{"request_delete_range": {"key": b"a", "prev_kv": True}}]}
        nested["compare"] = [{"key": b"a", "target": "VERSION"}]  # no operand: version == 0
        done = await gateway.call(
            "Txn",
            compare=[{"key": b"a", "target": "VALUE", "value": b"1"}],
            success=[
                {"request_range": {"key": b"a"}},
                {"request_put": {"key": b"b"}},
                {"request_txn": nested},
            ],
        )
        read, put, inner = done.responses
        assert done.succeeded
        assert read.response_range.kvs[0].value == b"1"
        assert put.response_put.header.revision == done.header.revision == 3
        assert not inner.response_txn.succeeded
        assert inner.response_txn.HasField("header") and not inner.response_txn.header.revision
        assert inner.response_txn.responses[0].response_delete_range.prev_kvs[0].key == b"a"


async def test_rejected_requests_get_etcds_code_and_text():
    put = {"request_put": {"key": b"a"}}
    cases = [
        ("Put", {}, 3, "key is not provided"),
        ("Put", {"key": b"b", "ignore_value": True}, 3, "key not found"),
        ("Put", {"key": b"a", "value": b"1", "ignore_value": True}, 3, "value is provided"),
        ("Put", {"key": b"a", "lease": 7, "ignore_lease": True}, 3, "lease is provided"),
        ("Put", {"key": b"a", "lease": 8}, 5, "requested lease not found"),
        ("Put", {"key": b"a", "value": bytes(1600 * 1024)}, 3, "request is too large"),
        ("Range", {"key": b"a", "revision": 9}, 11, "mvcc: required revision is a future revision"),
        ("Range", {"key": b"a", "revision": 2}, 11, "mvcc: required revision has been compacted"),
        ("Txn", {"success": [put, put]}, 3, "duplicate key given in txn request"),
        ("Txn", {"success": [put] * 129}, 3, "too many operations in txn request"),
        ("Txn", {"success": [{}]}, 3, "key not found"),
        ("LeaseGrant", {"ID": 7, "TTL": 60}, 9, "lease already exists"),
        ("LeaseGrant", {"TTL": 2**62}, 11, "too large lease TTL"),
        ("LeaseRevoke", {"ID": 8}, 5, "requested lease not found"),
    ]
    async with running() as gateway:
        await gateway.call("LeaseGrant", ID=7, TTL=60)
        await gateway.call("Put", key=b"a")
        await gateway.call("Put", key=b"a")
        await gateway.call("Compact", revision=3)
        for method, fields, code, text in cases:
            assert await gateway.error(method, **fields) == (code, f"etcdserver: {text}")
        for method, fields in [
            ("Range", {"key": b"a", "sort_target": 9}),
            ("Txn", {"compare": [{"key": b"a", "target": 9}]}),
            ("Txn", {"compare": [{"key": b"a", "result": -1}]}),
        ]:
            assert (await gateway.error(method, **fields))[0] == StatusCode.INVALID_ARGUMENT


async def test_health_key_outside_edge_scope_returns_permission_denied_for_etcdctl(monkeypatch):
    async def out_of_scope(*_, **__):
        raise types.OutOfScope("not in scope")

    monkeypatch.setattr(KvClient, "range", out_of_scope)
    async with running() as gateway:
        assert await gateway.error("Range", key=b"health") == (7, "etcdserver: permission denied")
        assert await gateway.error("Range", key=b"other") == (9, "paxos: not in scope")


def test_no_leader_error_is_returned_only_if_the_request_had_no_effect():
    def status(error):
        found = to_rpc_error(error)
        return found.code, found.message

    assert status(errors.NoQuorum("down")) == (StatusCode.UNAVAILABLE, NO_LEADER)
    assert status(errors.OutcomeUnknown("sent")) == (StatusCode.UNAVAILABLE, TIMED_OUT)
    assert status(errors.ResultTooLarge("applied", 1))[0] == StatusCode.INTERNAL
    assert status(errors.CommandCrashed("applied", 1))[0] == StatusCode.INTERNAL
    assert status(types.ReadOnlyEdge("why")) == (StatusCode.FAILED_PRECONDITION, "paxos: why")
    assert to_rpc_error(KeyError("a bug")) is None


async def test_lease_reports_its_keys_and_revoking_it_deletes_them():
    async with running() as gateway:
        lease = (await gateway.call("LeaseGrant", TTL=600)).ID
        await gateway.call("Put", key=b"a", lease=lease)
        alive = await gateway.call("LeaseTimeToLive", ID=lease, keys=True)
        assert (alive.grantedTTL, alive.keys) == (600, [b"a"])
        assert [each.ID for each in (await gateway.call("LeaseLeases")).leases] == [lease]

        await gateway.call("LeaseRevoke", ID=lease)
        assert (await gateway.call("Range", key=b"a")).count == 0
        assert (await gateway.call("LeaseTimeToLive", ID=lease)).TTL == -1


async def test_keep_alives_of_one_stream_run_concurrently_and_are_answered_in_order(monkeypatch):
    monkeypatch.setattr(leases, "KEEP_ALIVES_MAX", 2)
    keep_alive, second_done = KvClient.keep_alive, trio.Event()

    async def first_is_slow(self, lease):
        if lease == 1:
            await second_done.wait()
        result = await keep_alive(self, lease)
        second_done.set()
        return result

    monkeypatch.setattr(KvClient, "keep_alive", first_is_slow)
    async with running() as gateway, gateway.stream("LeaseKeepAlive") as stream:
        for lease in (1, 2):
            await gateway.call("LeaseGrant", ID=lease, TTL=600 + lease)
        for lease in (1, 2, 3):
            await stream.send(ID=lease)
        await stream.finish()
        answers = [await stream.receive() for _ in range(3)]
        assert [(each.ID, each.TTL) for each in answers] == [(1, 601), (2, 602), (3, 0)]
        assert await stream.receive() is None


async def test_member_list_advertises_the_gateway_address_that_the_caller_dialed():
    async with running() as gateway:
        listed = await gateway.call("MemberList", {":authority": "proxy.example:443"})
        (member,) = listed.members
        assert member.clientURLs == ["http://proxy.example:443", gateway.url]
        label = await gateway.call("MemberList", {":authority": "#initially=[a:1;b:2]"})
        assert label.members[0].clientURLs == [gateway.url]

        status = await gateway.call("Status")
        assert status.leader == status.header.member_id == member.ID
        assert status.header.cluster_id
        assert status.dbSize >= status.dbSizeInUse > 0  # etcdctl divides by the size
        assert (await page(gateway, "/version"))[1]["etcdserver"] == status.version
        assert not (await gateway.call("Alarm")).alarms


async def test_advertised_gateways_have_the_same_ids_in_any_order():
    urls = ["http://a.example:1", "http://b.example:1"]
    async with running(advertise=urls) as a, running(advertise=urls[::-1]) as b:
        lists = [await each.call("MemberList") for each in (a, b)]
    assert list(lists[0].members) == list(lists[1].members)[::-1]
    assert [each.header.member_id for each in lists] == [each.ID for each in lists[0].members]
    assert [each.clientURLs[0] for each in lists[0].members] == urls


@pytest.mark.slow
async def test_outage_fails_health_checks_and_ends_only_streams_that_require_a_leader(monkeypatch):
    cluster = Cluster()

    async def is_healthy():
        status, body = await page(gateway, "/health")
        return status == 200 and body["health"] == "true"

    async with (
        gateway_of(cluster.file) as gateway,  # starts before the cluster
        gateway.stream("LeaseKeepAlive", HAS_LEADER) as strict,
        gateway.stream("LeaseKeepAlive") as patient,
    ):
        async with cluster.up():
            await until(is_healthy)
            await gateway.call("LeaseGrant", HAS_LEADER, ID=1, TTL=600)
            for stream in (strict, patient):
                await stream.send(ID=1)
                assert (await stream.receive()).TTL == 600

        with monkeypatch.context() as patch:
            patch.setattr(leader_probe, "PROBE_TIMEOUT_S", 0.05)
            patch.setattr(leader_probe, "RECHECK_TIMEOUT_S", 0.05)
            with pytest.raises(RpcError, match=f"^{NO_LEADER}$"):
                await strict.receive()
            assert await gateway.error("Put", HAS_LEADER, key=b"a") == (14, NO_LEADER)
            assert (await page(gateway, "/health"))[0] == 503
            status = await gateway.call("Status")
            assert (status.leader, status.errors) == (0, [NO_LEADER])
            assert status.dbSize >= status.dbSizeInUse > 0
            assert (await gateway.call("MemberList")).members

        async with cluster.up():
            await patient.send(ID=1)
            assert (await patient.receive()).TTL == 600
            await until(is_healthy)
            assert (await gateway.call("Range", HAS_LEADER, key=b"a")).count == 0


async def test_denied_connection_after_an_outage_is_logged_once_with_a_suggested_fix():
    down, denied = errors.NoQuorum("down"), errors.ConnectionDenied("another cluster")
    outcomes = [down, denied, denied, None, denied]

    class Client:
        async def read_barrier(self, **_):
            if error := outcomes.pop(0):
                raise error

    with capture_logs() as logs:
        probe = leader_probe.LeaderProbe(Client())
        assert [await probe.probe() for _ in range(5)] == [False, False, False, True, False]
    advised = [line for line in logs if line["log_level"] == "error"]
    assert [line["why"] for line in advised] == ["another cluster"] * 2
    assert "restart the gateway" in advised[0]["advice"]


async def test_leader_probe_detects_recovery_immediately_and_ignores_stale_failures():
    outcomes, answers = trio.open_memory_channel(2)
    slow_probe_may_fail = trio.Event()

    class Client:
        async def read_barrier(self, **_):
            outcome = await answers.receive()
            if outcome == "slow":
                await slow_probe_may_fail.wait()
            if outcome != "ok":
                raise errors.NoQuorum("down")

    probe = leader_probe.LeaderProbe(Client())
    outcomes.send_nowait("down")
    assert not await probe.probe()
    async with trio.open_nursery() as nursery:
        outcomes.send_nowait("slow")
        nursery.start_soon(probe.probe)
        await wait_all_tasks_blocked()
        outcomes.send_nowait("ok")
        assert await probe.has_leader()
        slow_probe_may_fail.set()
    assert await probe.has_leader()


async def test_without_a_quorum_liveness_probes_and_serializable_transactions_work(monkeypatch):
    read = Client.read

    async def without_quorum(*arguments, level="linearizable", **options):
        if level == "linearizable":
            raise errors.RequestRefused("no quorum")
        return await read(*arguments, level=level, **options)

    stale, fresh = ({"request_range": {"key": b"a", "serializable": s}} for s in (True, False))
    async with running() as gateway:
        assert await page(gateway, "/readyz") == (200, "ok\n")
        assert "[+]linearizable_read ok" in (await page(gateway, "/readyz?verbose"))[1]
        monkeypatch.setattr(Client, "read", without_quorum)
        for path in ("/livez", "/health?serializable=true", "/readyz?exclude=linearizable_read"):
            assert (await page(gateway, path))[0] == 200
        for path in ("/health", "/readyz", "/readyz/linearizable_read"):
            assert (await page(gateway, path))[0] == 503
        assert "\netcd_server_has_leader 0\n" in (await page(gateway, "/metrics"))[1]
        assert (await gateway.call("Txn", success=[stale])).succeeded
        assert (await gateway.error("Txn", success=[stale], failure=[fresh]))[1] == NO_LEADER


async def test_value_that_violates_a_schema_is_an_invalid_argument():
    async with running() as gateway:
        await gateway.call("Put", key=b"a/fps", value=b"90")
        await gateway.client.schemas.set("*/fps", {"type": "integer", "maximum": 60})
        put = {"key": b"a/fps", "value": b"91"}
        for method, fields in (("Put", put), ("Txn", {"success": [{"request_put": put}]})):
            with pytest.raises(RpcError, match="maximum of 60") as refusal:
                await gateway.call(method, **fields)
            assert refusal.value.code == StatusCode.INVALID_ARGUMENT
        await gateway.call("Put", key=b"a/fps", value=b"50")
        assert (await gateway.client.config.get("a/fps")).value == "50"
