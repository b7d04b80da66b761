"""The error for a request that no replica serves: no quorum, denied, or unreachable."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from paxos import cluster as cluster_file
from paxos.client import reachability
from paxos.client.reachability import DENIAL_GRACE_S, ReachabilityTracker, is_permanent_error
from paxos.net.peer_identity import Role
from paxos.security.authority import Authority
from paxos.security.tokens import new_token
from paxos.testing.processes import free_base_port
from tests.statemachines.recipes.waiters import until_waiting
from transports.tls import session


@pytest.mark.slow
@pytest.mark.usefixtures("autojump_clock")
@pytest.mark.parametrize("near", [None, 1])
@pytest.mark.parametrize("timeout_s", [1, 1.3, 2.7, 10])
async def test_no_quorum_error_lists_reachable_and_unreachable_replicas(
    near: int | None, timeout_s: float
) -> None:
    cluster = paxos.memory_cluster(3)
    one, two, three = cluster.urls.values()
    async with (
        paxos.open_node(cluster, 1, machines={}),
        paxos.open_client(cluster, timeout=timeout_s, near=near) as client,
    ):
        for call in (client.submit, client.read):
            with pytest.raises(paxos.NoQuorum) as caught:
                await call("m", b"")
            up, _, down = caught.value.reason.partition("not responding")
            assert up.startswith("no quorum") and one in up and two in down and three in down
            assert "no replica answered" not in down
        async with paxos.open_node(cluster, 2, machines={}):
            await client.read_barrier(timeout=60)
            with pytest.raises(paxos.RequestRefused) as refused:
                await client.read_barrier(timeout=-1)
            assert type(refused.value) is paxos.RequestRefused


@pytest.mark.usefixtures("autojump_clock")
async def test_watch_with_the_wrong_cluster_id_raises_connection_denied() -> None:
    cluster = paxos.memory_cluster(1)
    async with (
        paxos.open_node(cluster, 1, machines={}),
        paxos.open_client(cluster, cluster="0" * 32) as client,
    ):
        with pytest.raises(paxos.ConnectionDenied, match="belongs to cluster"):
            await client.watch_once("m", b"")


@pytest.mark.usefixtures("autojump_clock")
async def test_watch_during_a_long_outage_keeps_waiting() -> None:
    async with paxos.open_client(paxos.memory_cluster(3)) as client:
        with trio.move_on_after(10 * DENIAL_GRACE_S) as scope:
            await client.watch_once("m", b"")
    assert scope.cancelled_caught


@pytest.fixture(params=["tcp", "ws"])
def secure(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> cluster_file.ClusterFile:
    monkeypatch.setattr(reachability, "DENIAL_GRACE_S", 0.0)
    return cluster_file.bootstrap_cluster(
        tmp_path / "c",
        replicas=1,
        machines={"config": "statemachines.edge_config:EdgeConfig"},
        transport=request.param,
        base_port=free_base_port(1),
        secure=True,
    )


@pytest.mark.slow
async def test_revoked_certificate_ends_a_watch_and_a_lock_wait_with_the_reason(
    secure: cluster_file.ClusterFile,
) -> None:
    async def denied(wait: Any) -> None:
        with pytest.raises(paxos.ConnectionDenied, match="its certificate was revoked"):
            await wait()

    async with (
        paxos.open_node(secure, 1) as node,
        node.client.lock("door"),
        paxos.open_client(secure) as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(denied, lambda: anext(client.config.watch("s/", after=0)))
        nursery.start_soon(denied, client.lock("door").acquire)
        await until_waiting(node.client, "", 2)
        await client.read_barrier()
        Authority(secure.path.parent, secure.cluster).revoke(Role.ADMINISTRATOR, "admin")


async def test_token_is_rejected_by_a_cluster_without_tokens(
    secure: cluster_file.ClusterFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAXOS_TOKEN", new_token())
    async with paxos.open_node(secure, 1), paxos.open_client(secure) as client:
        with pytest.raises(paxos.ConnectionDenied, match="invalid token: it was revoked or never"):
            await client.watch_once("config", b"")


def test_only_certificate_tls_errors_count_as_access_denied() -> None:
    texts = [
        *session._SSL_ERROR_MESSAGES.values(),
        *session._VERIFY_ERROR_MESSAGES.values(),
        session._UNTRUSTED_CA_ERROR,
    ]
    assert [is_permanent_error(text) for text in texts] == ["certificate" in text for text in texts]
    for text in ("client eve: its certificate was revoked", "x: its CA 'a' is no longer trusted"):
        assert is_permanent_error(text)
    for text in ("connection timed out", "node 1 has 9 client connections, its limit"):
        assert not is_permanent_error(text)


def test_denial_is_permanent_only_after_grace_period_and_trying_all_replicas() -> None:
    urls, seen = ("a", "b", "c"), ReachabilityTracker()
    seen.record_disconnect("a", "invalid token", 0)
    seen.record_disconnect("b", "invalid token", 1)
    assert not seen.denial_reason(urls, urls, DENIAL_GRACE_S)  # c was not tried
    seen.record_disconnect("c", "nobody listens", 2)
    assert not seen.denial_reason(urls, urls, DENIAL_GRACE_S - 1)
    assert "a: invalid token" in seen.denial_reason(urls, urls, DENIAL_GRACE_S)
    seen.record_disconnect("b", "nobody listens", DENIAL_GRACE_S)
    assert not seen.denial_reason(urls, urls, DENIAL_GRACE_S)  # one denial during an outage
    seen.record_connected("b")
    seen.record_disconnect("b", "invalid token", DENIAL_GRACE_S)
    assert not seen.denial_reason(urls, urls, DENIAL_GRACE_S + 1)  # the time starts again
