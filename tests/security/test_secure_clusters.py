"""Clients, embedded nodes and edges take their TLS credentials from the cluster file."""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs

import paxos
import transports
from paxos.client.access import Access
from paxos.cluster import ClusterFile
from paxos.cluster.credentials import credentials_of
from paxos.core.acl import Grant
from paxos.core.errors import ConfigurationInvalid
from paxos.edge.site import open_edge
from statemachines.edge_config.client import get_query
from tests.security.clusters import found, node_of
from tests.waiting import until


def client_of(file: ClusterFile, **options: Any) -> Any:
    return paxos.open_client(file, **options)


@pytest.mark.slow
async def test_clients_of_two_clusters_each_present_their_own_certificate(
    tmp_path: Path,
) -> None:
    one, other = found(tmp_path / "one"), found(tmp_path / "other")
    async with node_of(one), node_of(other) as node:
        async with client_of(one) as here, client_of(other) as there:
            await here.config.put("which", "one")
            await there.config.put("which", "other")
            assert (await here.config.get("which")).value == "one"
            assert (await there.config.get("which")).value == "other"
        told = node.status()["certificate"]
        assert (told["name"], told["warning"]) == ("node 1", "")
        # One cluster's certificate gives no access to the other.
        mixed = replace(other, tls=one.tls, path=one.path)
        async with client_of(mixed, timeout=1) as stranger:
            with pytest.raises(
                paxos.RequestRefused, match=r"is signed by (an untrusted CA|a CA that the peer)"
            ):
                await stranger.config.put("which", "stolen")


@pytest.mark.parametrize("by_url", [False, True], ids=["their file", "said once"])
async def test_asyncio_and_blocking_clients_use_file_or_default_credentials(
    by_url: bool, tmp_path: Path
) -> None:
    secure = found(tmp_path / "c")
    target = secure.urls[1] if by_url else secure.path

    async def in_asyncio() -> None:
        async with paxos.open_client(target) as client:
            await client.config.put("from", "asyncio")

    def in_thread() -> object:
        asyncio.run(in_asyncio())
        with paxos.blocking.open_client(target) as client:
            return client.config.get("from").value

    async with node_of(secure):
        if by_url:
            transports.set_default_credentials(credentials_of(secure))
        assert await trio.to_thread.run_sync(in_thread) == "asyncio"


async def test_embedded_node_and_edge_use_the_cluster_file_certificates(tmp_path: Path) -> None:
    secure = found(tmp_path / "c")
    async with node_of(secure) as node:
        await node.client.config.put("site-7/fps", 25)
        site = open_edge(secure, tmp_path / "edge", scope=["site-7/"], listen="tcp://127.0.0.1:0")
        async with site as edge:
            assert (await edge.client.config.get("site-7/fps")).value == 25


async def test_local_reads_enforce_the_acl(tmp_path: Path) -> None:
    secure = found(tmp_path / "c")
    async with node_of(secure) as node, client_of(secure) as admin:
        await admin.config.put("site-7/fps", 25)
        assert (await node.client.config.get("site-7/fps", max_age=600)).value == 25
        await Access(admin).grant(
            Grant("admin", "administer"), Grant("node 1", "read", "config", "site-8")
        )
        assert node.read_nowait("config", get_query("site-8/fps"), 600, 0) is not None
        with pytest.raises(paxos.RequestForbidden, match="node 1"):
            await node.client.config.get("site-7/fps", max_age=600)


async def test_permission_error_for_an_edge_scope_suggests_grant_and_trailing_slash(
    tmp_path: Path,
) -> None:
    secure = found(tmp_path / "c")
    site = open_edge(secure, tmp_path / "edge", scope=["site-7"], listen="tcp://127.0.0.1:0")
    async with node_of(secure) as node:
        await Access(node.client).grant(
            Grant("node 1", "administer"), Grant("admin", "read", "config", "site-7")
        )
        with capture_logs() as logs:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(site.__aenter__)  # it waits for its first copy
                told = await until(
                    lambda: [e["why"] for e in logs if "permission denied" in e["event"]]
                )
                nursery.cancel_scope.cancel()
    assert "paxos access grant admin read" in told[0]
    assert "end the scope with a slash" in told[0]


async def test_missing_certificate_error_includes_its_path(tmp_path: Path) -> None:
    secure = found(tmp_path / "c")
    (tmp_path / "c" / "tls" / "administrator-admin.pem").unlink()
    with pytest.raises(ConfigurationInvalid, match=r"administrator-admin.pem: cannot be read"):
        async with client_of(secure):
            pass


async def test_local_reads_stop_when_the_node_certificate_expires(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with node_of(found(tmp_path / "c")) as node:
        await node.client.config.put("a", 1)
        await node.client.config.get("a", max_age=600)
        assert node.read_nowait("config", get_query("a"), 600, 0) is not None
        in_a_century = time.time() + 100 * 365 * 86_400
        monkeypatch.setattr(time, "time", lambda: in_a_century)
        await until(lambda: not node.read_nowait("config", get_query("a"), 600, 0))
